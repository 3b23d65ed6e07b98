"""Sums each watched edge's calls, and has them judged over two spans.

The span since the change has the most calls, so it finds small losses. The recent span finds a loss that
begins late, which the earlier successes would hide.
"""

from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from weft.kernel.outcomes import OUTSIDE
from weft.protocol.findings import Finding

from ....catalog.tables.change_watches import Baseline, Profile
from ....measurements.flows import Pair, Steps
from ....measurements.tally import Edge, Tally
from .counts import NO_CALLS, Counts, EdgeCounts
from .losses import ProxyLosses
from .rates import Rates, Span, compare_rates

SPAN_S_MIN = 7.5  # rates are compared over at least this span, and at least two reports
RECENT_EXTRA_S = 4.0  # the recent span is this much longer
STEP_S_MAX = 1.5  # if the last evaluation is older, the leader has stalled, and has unread reports


class _Snapshot(NamedTuple):
    at_s: float
    totals: Mapping[Pair, EdgeCounts]


class SuccessTracker:
    """Counts from `began_s`, by which time the proxies should obey the change."""

    def __init__(self, edges: Iterable[tuple[Baseline, Profile]], began_s: float) -> None:
        self._edges = {(old.source, old.destination): (old, profile) for old, profile in edges}
        self._by_proxy = defaultdict[str, list[Pair]](list)  # the service whose proxy takes the calls first
        for source, destination in self._edges:
            self._by_proxy[destination if source == OUTSIDE else source].append((source, destination))
        self._began_s = began_s
        self._totals: dict[Pair, EdgeCounts] = {}
        self._first: _Snapshot | None = None
        self._recent = deque[_Snapshot]()  # one for each evaluation in the recent span
        self._lost_since_change: set[Pair] = set()
        self.is_ready = False  # two evaluations have had a long enough span
        self.short: set[Pair] = set()  # the edges that lacked successes at the last evaluation

    def add(self, edge: Edge, tally: Tally) -> None:
        pair = edge.source, edge.destination
        if pair in self._edges:
            total = self._totals.get(pair, NO_CALLS)
            self._totals[pair] = total.plus(Counts.from_tally(tally), is_inbound=edge.inbound)

    def total(self, pair: Pair) -> Counts:
        """As the callers report it."""
        return self._totals.get(pair, NO_CALLS).by_callers

    def most_successes(self) -> int:
        """Those of the busiest edge, as either side reports them."""
        return max((side.good for sides in self._totals.values() for side in sides), default=0)

    def find_losses(self, now_s: float, period_s: float) -> Steps[list[tuple[Pair, Finding]]]:
        if now_s < self._began_s:
            return []
        span_s_min = max(SPAN_S_MIN, 2 * period_s)
        now = _Snapshot(now_s, dict(self._totals))
        previous = self._recent[-1] if self._recent else now
        first = self._first = self._first or now
        recent = self._slide_recent_span(now, span_s_min + RECENT_EXTRA_S)
        self.is_ready = previous.at_s - first.at_s >= span_s_min
        self.short = set()

        read_until_s = min(now_s, previous.at_s + STEP_S_MAX)
        found: list[tuple[Pair, Finding]] = []
        starts = [first] if recent is first else [first, recent]
        for start in starts:
            span = Span(
                read_until_s - start.at_s, period_s, now_s - self._began_s, begins_with_change=start is first
            )
            if span.length_s < span_s_min:
                continue
            for pairs in self._by_proxy.values():
                edges = [self._compare(pair, start, now, span) for pair in pairs]
                found += self._judge_proxy(edges, span, is_early=recent is first)
                yield
        return found

    def _slide_recent_span(self, now: _Snapshot, length_s: float) -> _Snapshot:
        """Returns its start: the newest snapshot that is `length_s` old, or else the first."""
        self._recent.append(now)
        while len(self._recent) > 1 and now.at_s - self._recent[1].at_s >= length_s:
            self._recent.popleft()
        return self._recent[0]

    def _compare(self, pair: Pair, start: _Snapshot, end: _Snapshot, span: Span) -> Rates:
        baseline, profile = self._edges[pair]
        counts = end.totals.get(pair, NO_CALLS).since(start.totals.get(pair, NO_CALLS))
        return compare_rates(baseline, profile, counts, span)

    def _judge_proxy(
        self, edges: list[Rates], span: Span, *, is_early: bool
    ) -> Iterator[tuple[Pair, Finding]]:
        """A loss dates from the change if it shows early, or if no call has succeeded since."""
        losses = ProxyLosses(edges, span)
        for edge in edges:
            if span.begins_with_change and losses.has_loss(edge) and (is_early or not edge.good):
                self._lost_since_change.add(edge.pair)
            if losses.is_short(edge):
                self.short.add(edge.pair)
            began_with_change = span.begins_with_change and edge.pair in self._lost_since_change
            for finding in losses.judge(edge, began_with_change=began_with_change):
                yield edge.pair, finding
