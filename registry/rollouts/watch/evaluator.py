"""Decides whether a config change under `weft apply --watch` does harm, compared with the time before it.

`edge.py` has each edge's bad calls judged, and `losses.py` the successes that no longer come. A finding names
what doubt is left that the change is the cause. The least doubtful one decides, by `OUTCOMES`.

The catalog is a second witness where no called side can report: it knows that a target has no instance, or
that an intention denies a caller. Missing figures neither undo a change nor let it pass.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from weft.kernel.outcomes import OUTSIDE
from weft.kernel.steps import Steps
from weft.protocol.automatic_steps import REQUESTS_MIN
from weft.protocol.findings import Doubt, Kind, RolloutFinding
from weft.protocol.peers import split_qualified

from ...catalog.state import State
from ...catalog.tables.change_watches import Baseline, ChangeWatch, Exposure, Outcome, Profile
from ...changes.scope import chain_of
from ...intentions.match import action_for
from ...measurements.calls import FAR_SLOWER, SLOWER
from ...measurements.flows import Pair
from ...measurements.gauges import LATE_S
from ...measurements.graph import routed_service
from ...measurements.operations import UNNAMED, called_operation
from ...measurements.reasons import DENIED, unpack_reasons
from ...measurements.report_interval import period_s
from ...measurements.reporter import is_placeholder
from ...measurements.sample import Trust
from ...measurements.tally import Edge, Tally
from ...measurements.verdict import intentions_apply
from ...mesh.endpoints import endpoints, has_instance, has_sidecars, subset_of
from ...mesh.gateways.egress_links import find_egress_link
from ..judge.compare import Standard, gravity
from .baseline import EDGES_MAX, is_ingress, lacks_baseline, recorded_pairs
from .edge import WatchedEdge
from .losses import Rate, find_losses
from .operation_baseline import EarlierReports, OperationBaseline

PUSH_S = 1.0  # a change reaches the proxies within this time
RATES_S_MIN = 7.5  # rates and latency are compared over at least this span, and at least two reports
STEP_S_MAX = 1.5  # if the last evaluation is older, the leader has stalled, and has unread reports
SUSPECTS_NAMED = 5  # without earlier figures, the leader cannot tell which failing operation is new
_NO_PROFILE = Profile(counts_redirects=True, is_shifted=True)  # for a stored watch without any

OUTCOMES: dict[str, tuple[Outcome, Outcome]] = {  # without and with --strict
    Doubt.NONE: (Outcome.UNDONE, Outcome.UNDONE),
    Doubt.ONE_SIDE: (Outcome.IN_DOUBT, Outcome.UNDONE),
    Doubt.CALLER_STOPPED: (Outcome.IN_DOUBT, Outcome.UNDONE),
    Doubt.CHANCE: (Outcome.IN_DOUBT, Outcome.UNDONE),
    Doubt.FEW_CALLS: (Outcome.IN_DOUBT, Outcome.IN_DOUBT),
    Doubt.TRAFFIC: (Outcome.UNJUDGED, Outcome.UNJUDGED),
}
Rates = dict[Pair, list[Rate]]  # each edge's, one for each window


class Judgement(NamedTuple):
    """How a watch ends, and why. `pair` is the edge that the findings are about."""

    outcome: Outcome
    findings: tuple[RolloutFinding, ...]
    pair: Pair = ("", "")


class ChangeEvaluator:
    """One leader's measurements of a watched change. Times are monotonic seconds."""

    def __init__(
        self,
        watch: ChangeWatch,
        now_s: float,
        complete_since_s: float,
        default_allow: bool,
        earlier: EarlierReports | None,
    ) -> None:
        self.watch = watch
        self.began_s = now_s
        self._complete_since_s = complete_since_s
        self.has_losses = False
        self.resumed_s = -math.inf  # after a stall of the leader, the watch takes its whole time again
        self._default_allow = default_allow
        self._services = frozenset(watch.services)
        self._baselines = {(baseline.source, baseline.destination): baseline for baseline in watch.baselines}
        self._profiles = dict(zip(self._baselines, watch.profiles, strict=False))
        self._called = frozenset(watch.called)
        self._denials = {(denial.source, denial.destination): denial.is_accepted for denial in watch.denials}
        self._denied = Counter[Pair](), Counter[Pair]()  # by the callers, and by the called side
        self._denied_method: dict[Pair, str] = {}  # the first one
        self._operations = earlier and OperationBaseline(watch.number, self._services, earlier)
        self._edges: dict[Pair, WatchedEdge] = {}
        self._named: defaultdict[Pair, set[Pair]] = defaultdict(set)  # the edges whose calls arrive at a pair
        self._unserved: dict[str, bool] = {}  # by target, until the next verdict
        self._ignore_until_s: dict[str, float] = {}  # by service
        self._evaluated_s = now_s

    def reset_services(self, services: set[str], now_s: float) -> None:
        """Forgets the calls to the services, because a later change of them has just been undone."""
        if shared := services & self._services:
            self.began_s = now_s + PUSH_S + LATE_S  # the undo must reach the sidecars, and their reports us
            self._ignore_until_s |= dict.fromkeys(shared, self.began_s)
            self._edges = {pair: edge for pair, edge in self._edges.items() if pair[1] not in shared}

    def add(self, state: State, now_s: float, edge: Edge, tally: Tally) -> None:
        pair = (edge.source, edge.destination)
        arrival = (edge.source, routed_service(edge))
        is_watched = edge.destination in self._services or self._denials
        if not is_watched or now_s < self._ignore_until_s.get(edge.destination, now_s):
            return
        if edge.source != OUTSIDE and (denied := unpack_reasons(tally.reasons).get(DENIED, 0)):
            has_intentions = intentions_apply(state, *arrival)
            is_barred = has_intentions and action_for(state, *arrival, self._default_allow)[0] == "deny"
            if self._denials.get(arrival) is False and (is_barred or edge.inbound):
                self._denied[edge.inbound][arrival] += denied
            if is_barred:
                return
        tally = self._with_refusals(arrival, tally)
        names = self._named.get(pair, set()) | {pair} if edge.inbound else {pair}
        for watched in filter(None, (self._get_edge(state, name) for name in names)):
            watched.add(now_s, edge, tally)
        if not edge.inbound and pair in self._edges:
            if arrival[1] in self._services:
                self._named[arrival].add(pair)
            has_failures = tally.failed or tally.unanswered or tally.waiting
            if has_failures and self._lacks_healthy_instance(state, edge):
                catalog = edge._replace(inbound=True, reporter=f"catalog {edge.reporter}")
                self._edges[pair].add(now_s, catalog, tally)

    def add_method(self, now_s: float, edge: Edge, tally: Tally) -> None:
        """Takes an item of `Report.methods`, after `add` has had the same calls."""
        pair = edge.source, edge.destination
        if edge.route in UNNAMED or now_s < self._ignore_until_s.get(edge.destination, now_s):
            return
        if pair in self._denials and DENIED in unpack_reasons(tally.reasons):
            self._denied_method.setdefault(pair, str(called_operation(edge.route)))
        for named in self._named.get(pair, set()) | {pair}:
            if watched := self._edges.get(named):
                watched.meter.add_method(now_s, edge, self._with_refusals(pair, tally))

    def _with_refusals(self, arrival: Pair, tally: Tally) -> Tally:
        """Counts refusals as 4xx answers, as the baseline does, unless they were accepted."""
        if (tally.refused or tally.refused_connections) and not self._denials.get(arrival):
            tally = Tally.merge((tally,))
            tally.ended += tally.refused_connections
            tally.refused += tally.refused_connections
            tally.count_as_refused(0)
        return tally

    def _get_edge(self, state: State, pair: Pair) -> WatchedEdge | None:
        has_room = pair[1] in self._called and len(self._edges) < len(self._baselines) + EDGES_MAX
        if pair not in self._edges and (pair in self._baselines or (has_room and pair[0] != OUTSIDE)):
            profile = self._profiles.get(pair, _NO_PROFILE if pair in self._baselines else Profile())
            if is_ingress(state, pair[0]):
                profile = profile._replace(exposure=Exposure.DIRECT)
            old = self._baselines.get(pair, Baseline(*pair))
            settled_s = self.began_s + PUSH_S + period_s(state)
            self._edges[pair] = WatchedEdge(old, profile, self.began_s, settled_s)
        return self._edges.get(pair)

    def _lacks_healthy_instance(self, state: State, edge: Edge) -> bool:
        """Whether the routes really lead to the edge's target, and that has no healthy instance."""
        target = chain_of(state, edge.destination).targets.get(edge.target)
        if target is None or target.leg.peer or find_egress_link(state, target.leg.service):
            return False
        if edge.target not in self._unserved:
            rows = endpoints(state, target.leg.service, subset_of(target)).endpoints
            self._unserved[edge.target] = not any(row.healthy for row in rows)
        return self._unserved[edge.target]

    def evaluate(self, state: State, now_s: float) -> Steps[Judgement | None]:
        """Call this about once a second. Returns None while the watch goes on. UNDONE asks for the undo."""
        self._unserved = {}
        for pair, calls in (self._denied[0] | self._denied[1]).most_common(1):
            denied = RolloutFinding(Kind.DENIED, calls, operation=self._denied_method.get(pair, ""))
            return Judgement(Outcome.UNDONE, (denied,), pair)
        rates = yield from self._measure_rates(state, now_s)
        worst = self._judge((yield from self._find(state, now_s, rates)))
        if worst and worst.outcome == Outcome.UNDONE and worst.findings[0].doubt != Doubt.CHANCE:
            return worst
        watched_s = now_s - max(self.began_s, self._complete_since_s, self.resumed_s)
        is_steady = any(baseline.per_minute for baseline in self.watch.baselines)
        if watched_s < self.watch.duration_ms / 1000 or (is_steady and not any(rates.values())):
            return None
        if worst and worst.outcome != Outcome.UNJUDGED:
            return worst
        if lacks_baseline(self.watch):
            return Judgement(Outcome.IN_DOUBT, (RolloutFinding(Kind.NO_BASELINE),))
        if self.has_losses:
            return Judgement(Outcome.IN_DOUBT, (RolloutFinding(Kind.REPORTS_LOST),))
        summary = yield from self._summarise(state, now_s)
        return worst if worst and summary.outcome != Outcome.IN_DOUBT else summary

    def _measure_rates(self, state: State, now_s: float) -> Steps[Rates]:
        """Returns each edge's calls in the windows that are long enough."""
        period = period_s(state)
        unread_s = max(0, now_s - self._evaluated_s - STEP_S_MAX)
        self._evaluated_s = now_s
        rates = {}
        for pair in (*self._baselines, *(self._edges.keys() - self._baselines.keys())):
            if edge := self._get_edge(state, pair):
                if not edge.obeyed and now_s >= max(self.began_s + PUSH_S, self._complete_since_s):
                    edge.obeyed = edge.meter.mark(now_s)
                rates[pair] = [
                    Rate(edge.old, edge.profile, new, new.span_s - unread_s - period / 2)
                    for new in edge.windows(now_s, _trust_level(state, pair))
                    if new.span_s - unread_s >= max(RATES_S_MIN, 2 * period)
                ]
            yield
        return rates

    def _find(self, state: State, now_s: float, rates: Rates) -> Steps[list[tuple[Pair, RolloutFinding]]]:
        if self._operations:
            yield from self._operations.load(state)
        found = list(self._find_losses(rates, now_s))
        standard = Standard(slowdown=SLOWER if self.watch.undoes_doubt else FAR_SLOWER, tests=len(rates))
        for pair, own in rates.items():
            if not (edge := self._edges.get(pair)):
                continue
            whole = edge.whole(now_s, _trust_level(state, pair))
            timed = standard._replace(quantiles=(0.5, 0.9) if own and self.watch.undoes_slower else ())
            earlier = self._operations.of_edge(state, pair) if self._operations else None
            findings = [
                *edge.judge_operations(now_s, whole, earlier, timed),
                *edge.judge_calls(whole, timed),
                *(edge.judge_abandoned(whole, earlier.whole, standard) if earlier else ()),
            ]
            for rate in own[1:]:
                findings += edge.judge_calls(rate.new, standard)
            found += ((pair, finding) for finding in findings)
            yield
        return list(_corroborate(found))

    def _find_losses(self, rates: Rates, now_s: float) -> Iterator[tuple[Pair, RolloutFinding]]:
        by_proxy = defaultdict[tuple[str, int], list[Rate]](list)  # that takes the calls first, and by window
        for (source, destination), own in rates.items():
            for at, rate in enumerate(own):
                by_proxy[destination if source == OUTSIDE else source, at].append(rate)
        watched_s = now_s - max(self.began_s, self._complete_since_s)
        for (_, window), group in by_proxy.items():
            for pair, loss in find_losses(group, watched_s, is_recent=window > 0):
                if not self._denials.get(pair):
                    # The missing successes may be in the missing reports.
                    yield pair, loss._replace(doubt=Doubt.FEW_CALLS) if self.has_losses else loss

    def _judge(self, found: list[tuple[Pair, RolloutFinding]]) -> Judgement | None:
        if not found:
            return None
        pair, worst = min(found, key=lambda item: gravity(item[1]))
        outcome = OUTCOMES[worst.doubt][self.watch.undoes_doubt]
        named = {worst.operation: worst}
        for other_pair, other in found if outcome != Outcome.UNDONE else ():
            if other.operation and (other_pair, other.doubt) == (pair, worst.doubt):
                named.setdefault(other.operation, other)
        return Judgement(outcome, tuple(named.values())[:SUSPECTS_NAMED], pair)

    def _summarise(self, state: State, now_s: float) -> Steps[Judgement]:
        """Says how many calls have shown that the change is harmless."""
        judged = []
        quiet = 0
        most_successes = 0
        for pair, edge in list(self._edges.items()):
            new = edge.whole(now_s, _trust_level(state, pair))
            is_from_peer = bool(split_qualified(pair[0])[1])  # then only the called side reports here
            calls = new.by_callers.ended if is_from_peer else new.confirmed
            most_successes = max(most_successes, new.by_callers.successes, new.by_called.successes)
            if pair[0] == OUTSIDE:
                continue
            if min(calls, edge.old.calls) >= REQUESTS_MIN:
                judged.append(calls)
            elif (edge.old.calls or edge.profile.was_open) and not self._denials.get(pair):
                quiet += 1
            yield
        lacks_successes = most_successes < REQUESTS_MIN and (quiet or judged or self._was_used(state))
        if lacks_successes and self.watch.undoes_doubt and not self.watch.blind:
            return Judgement(Outcome.IN_DOUBT, (RolloutFinding(Kind.TOO_LITTLE_TRAFFIC),))
        if not judged:
            return Judgement(Outcome.UNJUDGED, (RolloutFinding(Kind.TOO_LITTLE_TRAFFIC),))
        findings = [RolloutFinding(Kind.NO_WORSE, calls=sum(judged), edges=len(judged))]
        if quiet:
            findings.append(RolloutFinding(Kind.QUIET, edges=quiet))
        return Judgement(Outcome.UNJUDGED if self.watch.blind else Outcome.GOOD, tuple(findings))

    def _was_used(self, state: State) -> bool:
        """Whether the log knows of calls on the touched edges."""
        recorded = (pair for pair in recorded_pairs(state, self._services) if not self._denials.get(pair))
        return any(pair in self._baselines or pair[1] in self._called for pair in recorded)


def _trust_level(state: State, pair: Pair) -> Trust:
    if split_qualified(pair[0])[1]:  # only the called side reports, and must not be left out
        return Trust.BOTH_SIDES
    services = (
        service for service in chain_of(state, pair[1]).services if not is_placeholder(state, service)
    )
    can_confirm = any(
        has_sidecars(state, service) or not (has_instance(state, service) or find_egress_link(state, service))
        for service in services
    )
    return Trust.BOTH_SIDES if can_confirm else Trust.SEVERAL_CALLERS


def _corroborate(found: list[tuple[Pair, RolloutFinding]]) -> Iterator[tuple[Pair, RolloutFinding]]:
    """Two calling services that report the same harm at one destination confirm each other."""
    alleged = {(pair, finding.kind) for pair, finding in found if finding.doubt == Doubt.ONE_SIDE}
    callers = Counter((destination, kind) for (_, destination), kind in alleged)
    for pair, finding in found:
        is_confirmed = finding.doubt == Doubt.ONE_SIDE and callers[pair[1], finding.kind] > 1
        yield pair, finding._replace(doubt=Doubt.NONE) if is_confirmed else finding
