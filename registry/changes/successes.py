"""Finds the successes that a watched change has cost. A total outage reports no failures.

A caller that stops looks like an outage. So a loss proves harm only if bad calls have taken the place of the
good ones, or if it began with a change of their listener or the end of their export. Bad calls that come on
top cost no success.
"""

import math
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping
from enum import IntEnum, auto
from functools import cache, partial
from operator import add, sub
from typing import NamedTuple

from weft.kernel.outcomes import OUTSIDE
from weft.kernel.peers import split_qualified

from ..catalog.tables.change_watches import Baseline, Exposure, Profile
from ..measurements.flows import Pair, Steps
from ..measurements.reasons import FAULT, NO_INSTANCE, unpack_reasons
from ..measurements.stop_conditions import REQUESTS_MIN
from ..measurements.tally import Edge, Tally
from ..measurements.window import SPAN_S

SPAN_S_MIN, LONGER_S = 7.5, 4.0  # rates are compared over at least this span; the sliding one is longer
DEVIATIONS = 3  # of a Poisson count
DRIFT, DRIFT_PER_S, DRIFT_MAX = 0.2, 0.001, 0.5  # the share by which a rate may drift, more as time passes
CEASED = 0.1  # of the expected successes
MOVED = 0.25  # lost successes have moved if other edges gain this share of them beyond chance
BAD_CALLS_MIN = 3
SILENT_CALLS_MIN = 5  # chance explains the absence of this many calls once in 150 times
_UNROUTABLE = NO_INSTANCE, FAULT, "connect_failed", "app_unreachable"


class Counts(NamedTuple):
    good: int = 0
    redirected: int = 0
    failed: int = 0
    rejected: int = 0  # 4xx answers, and connections that were refused before any request
    by_proxy: int = 0  # the failed and rejected calls that a proxy answered itself
    unroutable: int = 0  # those among them that no bad request can cause
    outages: int = 0  # the reports in which all calls failed or still waited
    response_bytes: int = 0

    @classmethod
    def from_tally(cls, it: Tally) -> "Counts":
        rejected, reasons = it.refused + it.client_errors, unpack_reasons(it.reasons)
        return cls(
            max(0, it.ended - it.failed - it.unanswered - rejected - it.redirected),
            it.redirected,
            it.failed + it.given_up,
            rejected + it.refused_connections,
            sum(reasons.values()),
            sum(reasons.get(reason, 0) for reason in _UNROUTABLE),
            it.ended == it.failed + it.unanswered and it.ended + it.waiting > 0,
            it.response_bytes,
        )

    def split_successes(self, profile: Profile) -> tuple[int, int]:
        """Returns the successes and the other calls. A TCP connection that gets no byte has no status."""
        calls = self.good + self.redirected + self.failed + self.rejected
        good = self.good + self.redirected * profile.counts_redirects
        if profile.has_bodies and not self.response_bytes:
            good = 0
        return good, calls - good


NONE = Counts()
Sides = Mapping[tuple[str, str, bool], Counts]
"""Counts by source, destination, and whether the called side reports them."""


class Confidence(IntEnum):
    UNUSUAL = auto()  # the traffic differs, as it would with a scanner or with fewer users
    UNCHECKED = auto()  # an outage would look like this, but the figures that could tell are missing
    SUSPECT = auto()  # chance may explain it
    UNPROVEN = auto()  # significant, but the change may not be the cause
    PROVEN = auto()


class Regression(NamedTuple):
    weight: Confidence
    text: str
    pair: Pair

    def at_most(self, weight: Confidence) -> "Regression":
        return self._replace(weight=min(self.weight, weight))


class _Comparison(NamedTuple):
    """One edge's calls in one span, against what its baseline lets one expect."""

    good: int
    expected: float
    deviation: float  # by chance, in this span and in the baseline
    noise: float
    excess: float  # the other calls beyond their usual number and its noise
    confirmed: int  # the successes that the called side reports
    excused: int  # counted as good, because they failed behind a gateway that forwards them as before

    @property
    def lost(self) -> float:
        return self.expected - self.noise - self.good


class SuccessTracker:
    """Counts from `began_s`, by which time the proxies should obey the change."""

    def __init__(self, edges: Iterable[tuple[Baseline, Profile]], began_s: float) -> None:
        self._edges = {(old.source, old.destination): (old, profile) for old, profile in edges}
        self._by_proxy = defaultdict[str, list[Pair]](list)  # the service whose proxy takes the calls first
        for source, destination in self._edges:
            self._by_proxy[destination if source == OUTSIDE else source].append((source, destination))
        self._began_s = began_s
        self._totals: dict[tuple[str, str, bool], Counts] = {}
        self._marks = deque[tuple[float, Sides]]()
        self._onset: tuple[float, Sides] | None = None
        self._found: set[tuple[Confidence, Pair]] = set()
        self._early: set[Pair] = set()  # their loss began with the change
        self.is_ready = False
        self.short: set[Pair] = set()  # the edges that lacked successes at the last evaluation

    def add(self, edge: Edge, tally: Tally) -> None:
        if (edge.source, edge.destination) in self._edges:
            key = edge.source, edge.destination, edge.inbound
            self._totals[key] = Counts(*map(add, self._totals.get(key, NONE), Counts.from_tally(tally)))

    def total(self, pair: Pair) -> Counts:
        """As the callers report it."""
        return self._totals.get((*pair, False), NONE)

    def most_successes(self) -> int:
        """Those of the busiest edge, as either side reports them."""
        return max((it.good for it in self._totals.values()), default=0)

    def find_regressions(self, now_s: float, period_s: float) -> Steps[list[Regression]]:
        """A loss counts only if seen twice in a row: after a stall, the leader has unread reports."""
        if now_s < self._began_s:
            return []
        last_s = self._marks[-1][0] if self._marks else now_s
        self._marks.append((now_s, totals := dict(self._totals)))
        self._onset = onset = self._onset or self._marks[0]
        while now_s - self._marks[min(1, len(self._marks) - 1)][0] >= _min_span_s(period_s) + LONGER_S:
            self._marks.popleft()
        self.is_ready = last_s - onset[0] >= _min_span_s(period_s)
        harms, self.short = list[Regression](), set()
        drift = min(DRIFT_MAX, DRIFT + DRIFT_PER_S * (now_s - self._began_s))
        for since_s, before in dict((onset, self._marks[0])).items():
            span_s = now_s - since_s - period_s / 2  # the reports may cover a period more or less
            for pairs in self._by_proxy.values() if now_s - since_s >= _min_span_s(period_s) else ():
                balances = {
                    it: self._compare_edge(it, totals, before, span_s, period_s, drift) for it in pairs
                }
                harms += self._evaluate_proxy(balances, span_s, since_change=since_s == onset[0])
                yield
        last, self._found = self._found, {(it.weight, it.pair) for it in harms}
        return [it if (it.weight, it.pair) in last else it.at_most(Confidence.UNCHECKED) for it in harms]

    def _compare_edge(
        self, pair: Pair, now: Sides, before: Sides, span_s: float, period_s: float, drift: float
    ) -> _Comparison:
        old, profile = self._edges[pair]
        keys = (*pair, False), (*pair, True)
        sides = [Counts(*map(sub, now.get(it, NONE), before.get(it, NONE))) for it in keys]
        counts = sides[profile.by_called] if profile.measured_s else max(sides)
        good, others = counts.split_successes(profile)
        excused = counts.failed * profile.only_admitted
        good, others = good + excused, others - excused
        expected, usual = old.per_minute / 60 * span_s, profile.others_per_minute / 60 * (span_s + period_s)
        if profile.only_admitted and counts.outages > 1:  # clients that wait for answers send fewer calls
            expected = min(expected, good)
        spread = 1 + span_s / (profile.measured_s or SPAN_S)
        excess = max(0, others - usual - _noise_margin(usual, drift, spread))
        chance = math.sqrt(expected * spread), _noise_margin(expected, drift, spread)
        return _Comparison(good, expected, *chance, excess, sides[True].split_successes(profile)[0], excused)

    def _evaluate_proxy(
        self, balances: Mapping[Pair, _Comparison], span_s: float, *, since_change: bool
    ) -> Iterator[Regression]:
        """A proxy's own refusals name no service, and a gateway's rules move calls between its edges."""
        own = sum(it.excess for (source, _), it in balances.items() if source == OUTSIDE)
        of_all = sum(it.excess for it in balances.values())
        elsewhere = cache(partial(self._gains_on_other_edges, balances))
        for pair, it in balances.items():
            old, profile = self._edges[pair]
            is_outside = profile.exposure == Exposure.DIRECT
            is_shut = old.may_close and (old.calls or profile.was_open) and not it.good
            if it.lost > 0 and (since_change or it.expected >= REQUESTS_MIN):
                if since_change and (self._marks[0] is self._onset or not it.good):
                    self._early.add(pair)
                gain, variance = elsewhere(profile.is_shifted, profile.port_bits)
                if gain < (it.expected - it.good) * MOVED:
                    self.short.add(pair)
                    excess = of_all if is_outside else it.excess + own
                    is_onset = since_change and pair in self._early
                    hidden = math.sqrt(max(0, variance - it.noise**2 * profile.is_shifted))
                    weight = _confidence(it._replace(excess=excess), hidden, old.may_close, is_onset)
                    yield Regression(weight, _describe_loss(it, span_s, old, excess), pair)
            elif since_change and is_outside and it.excess >= BAD_CALLS_MIN:
                text = f"about {it.excess:,.0f} more calls than usual failed, or were refused or redirected"
                yield Regression(Confidence.UNUSUAL, f"{text}, but no good calls are missing", pair)
            elif since_change and not is_outside and is_shut and own >= BAD_CALLS_MIN:
                text = f"no new call succeeded, and the sidecar could not parse {own:,.0f} connections"
                yield Regression(Confidence.PROVEN, text, pair)
            is_silent = since_change and not it.good and it.expected >= SILENT_CALLS_MIN
            if is_silent and not elsewhere(profile.is_shifted, profile.port_bits)[0]:
                yield Regression(Confidence.UNCHECKED, _describe_loss(it, span_s, old, 0), pair)

    def _gains_on_other_edges(
        self, balances: Mapping[Pair, _Comparison], is_shifted: bool, port_bits: int
    ) -> tuple[float, float]:
        """Sums the gains and the squared noise of the edges to which the calls of such an edge may move."""
        gain = variance = 0.0
        for pair, it in balances.items():
            _, profile = self._edges[pair]
            if (is_shifted or profile.is_shifted) and port_bits & profile.port_bits:
                gain += max(0, it.good - it.excused - it.expected - it.deviation)
                variance += it.noise**2
        return gain, variance


def _confidence(it: _Comparison, hidden: float, may_close: bool, is_onset: bool) -> Confidence:
    """`hidden` calls may have moved to other edges, within the noise of those."""
    has_ceased, has_halved = it.good <= it.expected * CEASED, it.good <= it.expected / 2
    is_replaced = it.excess >= (BAD_CALLS_MIN if is_onset and has_ceased else max(BAD_CALLS_MIN, it.lost / 2))
    if is_replaced or (is_onset and may_close and has_halved):
        return Confidence.PROVEN if it.confirmed < it.expected - it.noise else Confidence.UNPROVEN
    if (has_ceased or (is_onset and has_halved)) and it.expected - it.good > hidden:
        return Confidence.UNPROVEN
    return Confidence.SUSPECT if may_close else Confidence.UNUSUAL


def _describe_loss(it: _Comparison, span_s: float, old: Baseline, excess: float) -> str:
    text = f"successes fell from {old.per_minute:,} to {it.good / span_s * 60:,.0f} a minute"
    if excess >= BAD_CALLS_MIN:
        return f"{text}, while more calls failed, or were refused or redirected"
    cause = "export ended" if split_qualified(old.source)[1] else "listener changed"
    return f"{text}, after their {cause}" if old.may_close else text


def _min_span_s(period_s: float) -> float:
    return max(SPAN_S_MIN, 2 * period_s)


def _noise_margin(calls: float, drift: float, spread: float) -> float:
    return math.hypot(calls * drift, DEVIATIONS * math.sqrt(calls * spread))
