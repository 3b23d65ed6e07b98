"""Judges a watched change by the canary's comparison, with the time before the change as the old version.

`edge_checks.py` finds the bad calls of each edge, and `successes/` the calls that no longer come. A finding
names what doubt is left that the change is the cause. The least doubtful one decides, by `OUTCOMES`.

The catalog is a second witness where no called side can report: it knows that a target has no instance, or
that an intention denies a caller. Missing figures neither undo a change nor let it pass.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from weft.kernel.outcomes import OUTSIDE
from weft.protocol.findings import Doubt, Finding, Kind
from weft.protocol.peers import split_qualified
from weft.protocol.stop_conditions import REQUESTS_MIN

from ...catalog.state import State
from ...catalog.tables.change_watches import Baseline, ChangeWatch, Exposure, Outcome, Profile
from ...changes.scope import chain_of
from ...intentions.match import action_for
from ...measurements.evidence import Evidence, Trust
from ...measurements.flows import Pair, Steps
from ...measurements.graph import routed_service
from ...measurements.harm import FAR_SLOWER, SLOWER
from ...measurements.meter import Meter
from ...measurements.operations import UNNAMED, called_operation
from ...measurements.reasons import DENIED, unpack_reasons
from ...measurements.report_interval import period_s
from ...measurements.reporter import is_placeholder
from ...measurements.tally import Edge, Tally
from ...measurements.verdict import intentions_apply
from ...mesh.endpoints import endpoints, has_instance, has_sidecars, subset_of
from ...mesh.gateways.egress_links import find_egress_link
from ..judge.comparison import LIKELY
from .baseline import EDGES_MAX, is_ingress, lacks_baseline, recorded_pairs
from .edge_checks import EdgeChecks, compare_edge, old_shares
from .operation_baseline import EarlierReports, OperationBaseline
from .successes.tracker import SuccessTracker

PUSH_S = 1.0  # a change reaches the proxies within this time
SETTLE_S = 4.0  # an undo reaches the sidecars, and their reports the leader, within this time
SUSPECTS_NAMED = 5  # without earlier figures, the leader cannot tell which failing operation is new
_NO_PROFILE = Profile(counts_redirects=True, is_shifted=True, port_bits=1)  # for a stored watch without any
_CATALOG = "catalog"  # the reporter's name for what the catalog confirms

OUTCOMES: dict[str, tuple[Outcome, Outcome]] = {  # without and with --strict
    Doubt.NONE: (Outcome.UNDONE, Outcome.UNDONE),
    Doubt.ONE_SIDE: (Outcome.IN_DOUBT, Outcome.UNDONE),
    Doubt.UPSTREAM: (Outcome.IN_DOUBT, Outcome.UNDONE),
    Doubt.CALLER_STOPPED: (Outcome.IN_DOUBT, Outcome.UNDONE),
    Doubt.CHANCE: (Outcome.IN_DOUBT, Outcome.UNDONE),
    Doubt.FIGURES_LOST: (Outcome.IN_DOUBT, Outcome.IN_DOUBT),
    Doubt.FEW_CALLS: (Outcome.UNJUDGED, Outcome.IN_DOUBT),
    Doubt.NEW_CALLS: (Outcome.UNJUDGED, Outcome.IN_DOUBT),
    Doubt.FAILED_BEFORE: (Outcome.UNJUDGED, Outcome.UNJUDGED),
    Doubt.FEWER_CALLS: (Outcome.UNJUDGED, Outcome.UNJUDGED),
    Doubt.OUTSIDE: (Outcome.UNJUDGED, Outcome.UNJUDGED),
}


class Judgement(NamedTuple):
    """How a watch ends, and why. `pair` is the edge that the findings are about."""

    outcome: Outcome
    findings: tuple[Finding, ...]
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
        self._default_allow = default_allow
        self._services = frozenset(watch.services)
        self._baselines = {(baseline.source, baseline.destination): baseline for baseline in watch.baselines}
        self._profiles = defaultdict(lambda: _NO_PROFILE, zip(self._baselines, watch.profiles, strict=False))
        self._shifted_rates = Counter[str]()  # by caller: the successes a minute that may take another edge
        for pair, baseline in self._baselines.items():
            self._shifted_rates[baseline.source] += baseline.per_minute * self._profiles[pair].is_shifted
        self.callers = frozenset(baseline.source for baseline in watch.baselines if baseline.calls)
        self._called = frozenset(watch.called)
        self._denials = {(denial.source, denial.destination): denial.is_accepted for denial in watch.denials}
        self._denied = Counter[Pair](), Counter[Pair]()  # by the callers, and by the called side
        self._denied_method: dict[Pair, str] = {}  # the first one
        self._operations = OperationBaseline(watch.number, self._services, earlier)
        self._meters: dict[Pair, Meter] = {}
        self._named: defaultdict[Pair, set[Pair]] = defaultdict(set)  # the edges whose calls arrive at a pair
        self._unserved: dict[str, bool] = {}  # by target, until the next verdict
        self._failed_behind = Counter[str]()  # by service: its failed calls on edges that are not changed
        self._ignore_until_s: dict[str, float] = {}  # by service
        self._successes = self._new_success_tracker(max(now_s + PUSH_S, complete_since_s))

    def _new_success_tracker(self, began_s: float) -> SuccessTracker:
        edges = ((baseline, self._profiles[pair]) for pair, baseline in self._baselines.items())
        return SuccessTracker(edges, began_s)

    def reset_services(self, services: set[str], now_s: float) -> None:
        """Forgets the calls to the services, because a later change of them has just been undone."""
        if shared := services & self._services:
            self.began_s = now_s + SETTLE_S
            self._ignore_until_s |= dict.fromkeys(shared, self.began_s)
            self._meters = {pair: meter for pair, meter in self._meters.items() if pair[1] not in shared}
            self._successes = self._new_success_tracker(self.began_s)

    def add(self, state: State, now_s: float, edge: Edge, tally: Tally) -> None:
        pair = (edge.source, edge.destination)
        arrival = (edge.source, routed_service(edge))
        if not edge.inbound and edge.source in self._services and pair not in self._baselines:
            self._failed_behind[edge.source] += tally.failed + tally.unanswered
        is_watched = edge.destination in self._services or self._denials
        if not is_watched or now_s < self._ignore_until_s.get(edge.destination, now_s):
            return
        self._successes.add(edge, _without_denials(tally) if self._denials.get(arrival) else tally)
        if edge.source == OUTSIDE:
            return
        if denied := unpack_reasons(tally.reasons).get(DENIED, 0):
            has_intentions = intentions_apply(state, *arrival)
            is_barred = has_intentions and action_for(state, *arrival, self._default_allow)[0] == "deny"
            if self._denials.get(arrival) is False and (is_barred or edge.inbound):
                self._denied[edge.inbound][arrival] += denied
            if is_barred:
                return
        tally = self._with_refusals(arrival, tally)
        for named, reported, counted in self._attribute_report(state, edge, tally, pair, arrival):
            if meter := self._get_meter(state, named):
                meter.add(now_s, reported, counted)

    def add_method(self, now_s: float, edge: Edge, tally: Tally) -> None:
        """Takes an item of `Report.methods`, after `add` has had the same calls."""
        pair = edge.source, edge.destination
        if edge.route in UNNAMED or now_s < self._ignore_until_s.get(edge.destination, now_s):
            return
        if pair in self._denials and DENIED in unpack_reasons(tally.reasons):
            self._denied_method.setdefault(pair, str(called_operation(edge.route)))
        for named in self._named.get(pair, set()) | {pair}:
            if meter := self._meters.get(named):
                meter.add_method(now_s, edge, self._with_refusals(pair, tally))

    def _with_refusals(self, arrival: Pair, tally: Tally) -> Tally:
        """Counts refusals as bad calls. Unlike a canary's version, a change may well cause them."""
        if tally.refused and not self._denials.get(arrival):
            tally = Tally.merge((tally,))
            tally.count_as_refused(0)
        return tally

    def _attribute_report(
        self, state: State, edge: Edge, tally: Tally, pair: Pair, arrival: Pair
    ) -> Iterator[tuple[Pair, Edge, Tally]]:
        """Yields each watched edge that the report is evidence for."""
        if edge.inbound:
            yield from ((named, edge, tally) for named in self._named.get(pair, set()) | {pair})
        else:
            yield pair, edge, tally
            if pair in self._meters and arrival[1] in self._services:
                self._named[arrival].add(pair)
            has_failures = tally.failed or tally.unanswered or tally.waiting
            if has_failures and self._lacks_healthy_instance(state, edge):
                yield pair, edge._replace(inbound=True, reporter=f"{_CATALOG} {edge.reporter}"), tally

    def _get_meter(self, state: State, pair: Pair) -> Meter | None:
        has_room = pair[1] in self._called and len(self._meters) < len(self._baselines) + EDGES_MAX
        if pair not in self._meters and (pair in self._baselines or has_room):
            settled_s = self.began_s + PUSH_S + period_s(state)
            self._meters[pair] = Meter("", self.began_s, settled_s, counts_peers=True)
        return self._meters.get(pair)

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
            denied = Finding(Kind.DENIED, calls, operation=self._denied_method.get(pair, ""))
            return Judgement(Outcome.UNDONE, (denied,), pair)
        worst = self._judge((yield from self._find(state, now_s)))
        if worst and worst.outcome == Outcome.UNDONE and worst.findings[0].doubt != Doubt.CHANCE:
            return worst
        watched_s = now_s - max(self.began_s, self._complete_since_s)
        is_steady = any(baseline.per_minute for baseline in self.watch.baselines)
        if watched_s < self.watch.duration_ms / 1000 or (is_steady and not self._successes.is_ready):
            return None
        if worst and worst.outcome != Outcome.UNJUDGED:
            return worst
        if lacks_baseline(self.watch):
            return Judgement(Outcome.IN_DOUBT, (Finding(Kind.NO_BASELINE),))
        if self.has_losses:
            return Judgement(Outcome.IN_DOUBT, (Finding(Kind.REPORTS_LOST),))
        summary = yield from self._summarise(state)
        return worst if worst and summary.outcome != Outcome.IN_DOUBT else summary

    def _find(self, state: State, now_s: float) -> Steps[list[tuple[Pair, Finding]]]:
        yield from self._operations.load(state)
        losses = yield from self._successes.find_losses(now_s, period_s(state))
        found: list[tuple[Pair, Finding]] = []
        for pair, meter in list(self._meters.items()):
            found += ((pair, finding) for finding in self._check_edge(state, now_s, pair, meter))
            yield
        for pair, loss in losses:
            if not self._denials.get(pair):
                # The missing successes may be in the missing reports.
                found.append((pair, loss._replace(doubt=Doubt.FIGURES_LOST) if self.has_losses else loss))
        return [(pair, self._doubt_upstream(state, pair, finding)) for pair, finding in _corroborate(found)]

    def _check_edge(self, state: State, now_s: float, pair: Pair, meter: Meter) -> Iterator[Finding]:
        profile = self._profiles[pair]
        if profile.only_admitted:
            return
        if is_ingress(state, pair[0]):  # also an edge that is new since the change
            profile = profile._replace(exposure=Exposure.DIRECT)
        old = self._baselines.get(pair)
        checks = EdgeChecks(
            old or Baseline(*pair),
            profile,
            meter,
            _trust_level(state, pair),
            now_s,
            self._successes.total(pair),
            lacks_successes=pair in self._successes.short,
            edges=len(self._meters),
        )
        if old is None:
            if meter.whole.reconcile().by_callers.calls:  # else the called side counts another edge's calls
                yield from checks.bad_calls()
            return
        judges_latency = self._successes.is_ready and self.watch.undoes_slower
        if meter.operations.ended:
            earlier = self._operations.of_edge(state, pair, now_s - self.began_s + PUSH_S)
            yield from checks.operations(earlier, judges_latency=judges_latency)
        yield from checks.bad_calls()
        yield from checks.waiting_calls()
        if judges_latency:
            slowdown = SLOWER if self.watch.undoes_doubt else FAR_SLOWER
            yield from checks.slow_calls(slowdown, self._expected_calls(old, now_s))

    def _doubt_upstream(self, state: State, pair: Pair, finding: Finding) -> Finding:
        """An application fails when a service behind it does, which the change may not have touched."""
        total = self._successes.total(pair)
        if not finding.doubt and total.failed > max(total.rejected, total.by_proxy * 2):
            behind = sum(self._failed_behind[service] for service in chain_of(state, pair[1]).services)
            if behind * 2 >= total.failed:
                return finding._replace(doubt=Doubt.UPSTREAM)
        return finding

    def _judge(self, found: list[tuple[Pair, Finding]]) -> Judgement | None:
        if not found:
            return None
        pair, worst = min(found, key=lambda item: Doubt.rank(item[1].doubt))
        plain, strict = OUTCOMES[worst.doubt]
        outcome = strict if self.watch.undoes_doubt else plain
        named = {worst.operation: worst}
        for other_pair, other in found:
            if (
                outcome != Outcome.UNDONE
                and other.operation
                and (other_pair, other.doubt) == (pair, worst.doubt)
            ):
                named.setdefault(other.operation, other)
        return Judgement(outcome, tuple(named.values())[:SUSPECTS_NAMED], pair)

    def _expected_calls(self, old: Baseline, now_s: float) -> int:
        is_shifted = self._profiles[old.source, old.destination].is_shifted
        per_minute = self._shifted_rates[old.source] if is_shifted else old.per_minute
        return round(per_minute / 60 * (now_s - self.began_s))

    def _summarise(self, state: State) -> Steps[Judgement]:
        """Says how many calls have shown that the change is harmless."""
        judged = []
        quiet = 0
        for pair, old in self._baselines.items():
            meter = self._meters.get(pair)
            new = (meter.whole if meter else Evidence()).reconcile(_trust_level(state, pair))
            is_from_peer = bool(split_qualified(pair[0])[1])  # then only the called side reports here
            calls = new.by_called.calls if is_from_peer else new.confirmed
            is_worse = any(compare_edge(new, *shares).surprise > LIKELY for shares in old_shares(old))
            if pair[0] == OUTSIDE or (is_worse and self._profiles[pair].only_admitted):
                continue
            if min(calls, old.calls) >= REQUESTS_MIN:
                judged.append(calls)
            elif (old.calls or self._profiles[pair].was_open) and not self._denials.get(pair):
                quiet += 1
            yield
        if not judged:
            is_unchecked = self.watch.undoes_doubt and self._misses_successes(state, quiet)
            outcome = Outcome.IN_DOUBT if is_unchecked else Outcome.UNJUDGED
            return Judgement(outcome, (Finding(Kind.TOO_LITTLE_TRAFFIC),))
        findings = [Finding(Kind.NO_WORSE, calls=sum(judged), edges=len(judged))]
        if quiet:
            findings.append(Finding(Kind.QUIET, edges=quiet))
        return Judgement(Outcome.UNJUDGED if self.watch.blind else Outcome.GOOD, tuple(findings))

    def _misses_successes(self, state: State, quiet_edges: int) -> bool:
        """Whether the touched edges were in use, and none has been seen to work since."""
        recorded = (pair for pair in recorded_pairs(state, self._services) if not self._denials.get(pair))
        was_used = quiet_edges > 0 or any(
            pair in self._baselines or pair[1] in self._called for pair in recorded
        )
        return was_used and not self.watch.blind and self._successes.most_successes() < REQUESTS_MIN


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


def _corroborate(found: list[tuple[Pair, Finding]]) -> Iterator[tuple[Pair, Finding]]:
    """Two calling services that report the same harm at one destination confirm each other."""
    alleged = {(pair, finding.kind) for pair, finding in found if finding.doubt == Doubt.ONE_SIDE}
    callers = Counter((destination, kind) for (_, destination), kind in alleged)
    for pair, finding in found:
        is_confirmed = finding.doubt == Doubt.ONE_SIDE and callers[pair[1], finding.kind] > 1
        yield pair, finding._replace(doubt=Doubt.NONE) if is_confirmed else finding


def _without_denials(tally: Tally) -> Tally:
    """Counts accepted denials as successes."""
    accepted = Tally.merge((tally,))
    accepted.response_bytes += accepted.refused
    accepted.refused = 0
    return accepted
