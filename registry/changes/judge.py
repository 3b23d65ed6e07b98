"""Judges a watched change by the canary's rules, with the time before the change as the old version.

Bad calls count if both sides report them, or several callers do. The catalog is a second witness where no
called side can report: it knows that a target has no instance, or that an intention denies a caller.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from ..canary.chance import CERTAIN, LIKELY, over_expected, over_old
from ..canary.checks import CLIENT_ERRORS, ERRORS
from ..canary.decide import WAITING_FACTOR, WAITING_MIN
from ..catalog.state import State
from ..catalog.tables.change_watches import Baseline, ChangeWatch, Outcome, Verdict
from ..config_entries.canary import ERROR_PERCENT
from ..intentions.match import action_for
from ..measurements.evidence import Calls, Trust
from ..measurements.flows import Pair, Steps
from ..measurements.graph import arrives_at
from ..measurements.meter import Meter
from ..measurements.pace import period_s
from ..measurements.reasons import DENIED, unpack_reasons
from ..measurements.reporter import NO_SERVICES, OUTSIDE
from ..measurements.stop_conditions import REQUESTS_MIN
from ..measurements.tally import Edge, Tally
from ..measurements.verdict import is_ruled
from ..mesh.endpoints import endpoints, has_instance, has_sidecars, subset_of
from ..mesh.gateways.links import link_of
from .baseline import EDGES_MAX
from .reach import chain_of

SILENT_S = 12.0  # steady calls have ceased after this long without a report of any
SILENT_SHARE = 0.7  # of a watch that is too short for SILENT_S; in the rest, the change reaches the proxies
REPORT_DELAY_S = 2.0  # a report reaches the leader at most this long after its interval
SETTLE_S = 4.0  # an undo reaches the sidecars, and their reports the leader, within this time
_CATALOG = "catalog"  # the reporter's name for what the catalog confirms
_REJECTED = CLIENT_ERRORS._replace(words="were refused or got a 4xx answer")


class _Finding(NamedTuple):
    """How unlikely an edge's bad calls are: the confirmed ones, the callers' own, and any side's."""

    sure: float
    by_callers: float
    by_any: float
    text: str
    pair: Pair


class Judge:
    """One leader's measurements of a watched change. Times are monotonic seconds."""

    def __init__(self, watch: ChangeWatch, now_s: float, default_allow: bool) -> None:
        self.watch = watch
        self.began_s = now_s
        self.has_losses = False
        self._default_allow = default_allow
        self._services = frozenset(watch.services)
        self._baselines = {(it.source, it.destination): it for it in watch.baselines}
        self._denials = {(it.source, it.destination): it.is_accepted for it in watch.denials}
        self._denied = Counter[Pair](), Counter[Pair]()  # by the callers, and by the called side
        self._meters: dict[Pair, Meter] = {}
        self._named: defaultdict[Pair, set[Pair]] = defaultdict(set)  # the edges whose calls arrive at a pair
        self._unserved: dict[str, bool] = {}  # by target, until the next verdict
        self._heard_s: dict[Pair, float] = {}  # the last report of calls
        self._deaf_until_s: dict[str, float] = {}  # by service

    def pardon(self, services: set[str], now_s: float) -> None:
        """Forgets the calls to the services, because a later change of them has just been undone."""
        if shared := services & self._services:
            self.began_s = now_s + SETTLE_S
            self._deaf_until_s |= dict.fromkeys(shared, self.began_s)
            self._meters = {pair: it for pair, it in self._meters.items() if pair[1] not in shared}

    def add(self, state: State, now_s: float, edge: Edge, tally: Tally) -> None:
        """Takes one sidecar's report of one edge."""
        is_watched = edge.destination in self._services or self._denials
        if not is_watched or now_s < self._deaf_until_s.get(edge.destination, now_s):
            return
        pair, arrival = (edge.source, edge.destination), (edge.source, arrives_at(edge))
        if tally.has_news and pair in self._baselines:
            self._heard_s[pair] = now_s
        if denied := unpack_reasons(tally.reasons).get(DENIED, 0):
            is_barred = is_ruled(*arrival) and action_for(state, *arrival, self._default_allow)[0] == "deny"
            if self._denials.get(arrival) is False and (is_barred or edge.inbound):
                self._denied[edge.inbound][arrival] += denied
            if is_barred:
                return
        if not self._denials.get(arrival):
            tally = Tally.of((tally,))
            tally.count_as_refused(0)  # unlike a canary's version, a change may well cause refusals
        for named, reported, counted in self._reports(state, edge, tally, pair, arrival):
            if meter := self._meter(named):
                meter.add(now_s, reported, counted)

    def _reports(
        self, state: State, edge: Edge, tally: Tally, pair: Pair, arrival: Pair
    ) -> Iterator[tuple[Pair, Edge, Tally]]:
        """Yields each watched edge that the report is evidence for."""
        if edge.source == OUTSIDE:
            if pair in self._baselines:
                yield pair, edge._replace(inbound=False), tally
        elif edge.inbound:
            yield from ((named, edge, tally) for named in self._named.get(pair, set()) | {pair})
        else:
            yield pair, edge, tally
            if pair in self._meters and arrival[1] in self._services:
                self._named[arrival].add(pair)
            if (tally.failed or tally.unanswered or tally.waiting) and self._is_unserved(state, edge):
                yield pair, edge._replace(inbound=True, reporter=f"{_CATALOG} {edge.reporter}"), tally
            if (OUTSIDE, edge.source) in self._baselines:
                yield (OUTSIDE, edge.source), edge, Tally(tally.ended)

    def _meter(self, pair: Pair) -> Meter | None:
        has_room = pair[1] in self._services and len(self._meters) < len(self._baselines) + EDGES_MAX
        if pair not in self._meters and (pair in self._baselines or has_room):
            self._meters[pair] = Meter("", self.began_s)
        return self._meters.get(pair)

    def _is_unserved(self, state: State, edge: Edge) -> bool:
        """Whether the routes really lead to the edge's target, and that has no healthy instance."""
        target = chain_of(state, edge.destination).targets.get(edge.target)
        if target is None or target.leg.peer or link_of(state, target.leg.service):
            return False
        if edge.target not in self._unserved:
            rows = endpoints(state, target.leg.service, subset_of(target)).endpoints
            self._unserved[edge.target] = not any(it.healthy for it in rows)
        return self._unserved[edge.target]

    def verdict(self, state: State, now_s: float) -> Steps[Verdict]:
        """Call this about once a second. UNDONE asks for the undo."""
        self._unserved = {}
        for pair, calls in (self._denied[0] | self._denied[1]).most_common(1):
            were = "1 call was" if calls == 1 else f"{calls:,} calls were"
            return Verdict(Outcome.UNDONE, f"{were} denied, and such calls flowed before", *pair)
        findings: list[_Finding] = []
        for pair, meter in list(self._meters.items()):
            findings += self._findings(state, now_s, pair, meter)
            yield
        if harm := _harm(findings):
            return Verdict(Outcome.UNDONE, harm.text, *harm.pair)
        stopped = sorted(self._stopped(state, now_s), key=lambda it: it.outcome != Outcome.UNDONE)
        if stopped and stopped[0].outcome == Outcome.UNDONE:
            return stopped[0]
        if now_s - self.began_s < self.watch.duration_ms / 1000:
            return Verdict()
        worst = max(findings, key=lambda it: it.by_any, default=None)
        if worst and worst.by_any > LIKELY + math.log(len(self._meters)):  # Bonferroni's correction
            return Verdict(Outcome.IN_DOUBT, worst.text, *worst.pair)
        return stopped[0] if stopped else (yield from self._acquittal(state))

    def _stopped(self, state: State, now_s: float) -> Iterator[Verdict]:
        """Finds steady calls that have ceased. No sidecar sees the calls that fail at a closed port."""
        least_s = min(SILENT_S, self.watch.duration_ms / 1000 * SILENT_SHARE)
        least_s = max(least_s, period_s(state) + REPORT_DELAY_S)
        for pair, old in self._baselines.items():
            silent_s = now_s - max(self.began_s, self._heard_s.get(pair, self.began_s))
            missing = old.per_minute / 60 * silent_s
            if silent_s >= least_s and missing >= REQUESTS_MIN and not self._denials.get(pair):
                text = f"no call for {silent_s:.0f} s, against {old.per_minute:,} a minute before"
                if old.may_close:
                    yield Verdict(Outcome.UNDONE, f"{text} the change closed a port", *pair)
                else:
                    yield Verdict(Outcome.IN_DOUBT, text, *pair)

    def _findings(self, state: State, now_s: float, pair: Pair, meter: Meter) -> Iterator[_Finding]:
        old, trust = self._baselines.get(pair) or Baseline(*pair), _trust(state, pair)
        is_known = pair in self._baselines
        for evidence in meter.whole, meter.recent(now_s):
            calls = evidence.weighed(trust)
            if is_known or calls.by_callers.calls:
                yield from _compared(calls, old)
        *_, stalled = meter.open_calls(now_s, trust)
        if is_known and max(stalled):
            normal = max(WAITING_MIN, old.waiting * WAITING_FACTOR)
            sure, by_callers, by_called = (over_expected(it, normal).surprise for it in stalled[1:])
            text = f"calls wait unanswered: {max(stalled)} now, {old.waiting} before"
            yield _Finding(sure, by_callers, max(by_callers, by_called), text, pair)

    def _acquittal(self, state: State) -> Steps[Verdict]:
        judged, quiet = [], 0
        for pair, old in self._baselines.items():
            meter = self._meters.get(pair)
            calls = meter.whole.weighed(_trust(state, pair)).confirmed if meter else 0
            if pair[0] == OUTSIDE:
                continue
            if min(calls, old.calls) >= REQUESTS_MIN:
                judged.append(calls)
            elif not self._denials.get(pair):
                quiet += 1
            yield
        if self.has_losses:
            return Verdict(Outcome.UNJUDGED, "measurements were lost")
        if not judged:
            needed = f"no touched edge had {REQUESTS_MIN} confirmed calls both before and after the change"
            return Verdict(Outcome.UNJUDGED, f"too little traffic to judge: {needed}")
        good = f"{sum(judged):,} calls on {_edges(len(judged))} failed no more often than before"
        return Verdict(
            Outcome.GOOD, f"{good}; {_edges(quiet)} had too little traffic to judge" if quiet else good
        )


def _trust(state: State, pair: Pair) -> Trust:
    if pair[0] == OUTSIDE:
        return Trust.ANY_CALLER
    services = chain_of(state, pair[1]).services - NO_SERVICES
    can_confirm = any(
        has_sidecars(state, it) or not (has_instance(state, it) or link_of(state, it)) for it in services
    )
    return Trust.BOTH_SIDES if can_confirm else Trust.SEVERAL_CALLERS


def _compared(new: Calls, old: Baseline) -> Iterator[_Finding]:
    pair = old.source, old.destination
    for measure, old_calls, old_bad in (
        (ERRORS, old.calls, old.failed),
        (_REJECTED, old.answered, old.rejected),
    ):
        count = new.count(measure.axis)
        # The called side also counts each retry, so its figure stands in only for callers that do not report.
        calls, bad = new.by_callers.calls, measure.axis(new.by_callers)[1]
        if not calls:
            calls, bad = new.by_called.calls, count.by_called
        if not bad:
            continue
        text = f"{bad:,} of {calls:,} calls {measure.words} ({bad / calls:.1%})"
        if old_calls:
            sure, by_callers, by_any = (
                over_old(it, calls, old_bad, old_calls, measure.margin).surprise
                for it in (count.sure, count.by_callers, bad)
            )
            yield _Finding(
                sure, by_callers, by_any, f"{text}, against {old_bad / old_calls:.1%} before", pair
            )
        if old_calls < REQUESTS_MIN and not old_bad and (measure is ERRORS or not count.good):
            surprise = over_expected(bad, calls * ERROR_PERCENT / 100).surprise
            yield _Finding(0, 0, surprise, f"{text}, with too few calls before to compare", pair)


def _harm(findings: list[_Finding]) -> _Finding | None:
    """Returns the finding that proves harm: a confirmed one, or one that a second calling service shares."""
    alleged = [it for it in findings if it.by_callers > CERTAIN]
    callers = Counter(destination for _, destination in {it.pair for it in alleged})
    return max((it for it in alleged if it.sure > CERTAIN or callers[it.pair[1]] > 1), default=None)


def _edges(count: int) -> str:
    return f"{count:,} edge{'s' * (count != 1)}"
