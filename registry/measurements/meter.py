"""Measures the calls to one target: all since the start, the recent ones, and those open now."""

import math

from weft.protocol.peers import split_qualified

from .evidence import Count, Evidence, Trust
from .gauges import Gauges, Level, Sample
from .harm import Row, waiting
from .operations import OperationMeter
from .report_interval import PERIODS_S
from .tally import Edge, Key, Tally

RECENT_S = 30  # the length of the recent window


class Meter:
    """Collects the reports about one target. Times are monotonic seconds.

    `has_losses` is set if reports were lost, which may have held the bad calls. Callers in other clusters
    report to their own servers, so their calls cannot be confirmed here. They count only in `peer_calls`,
    unless `counts_peers` is set.
    """

    def __init__(
        self, target: str, since_s: float, settled_s: float = -math.inf, *, counts_peers: bool = False
    ) -> None:
        self.target = target
        self._counts_peers = counts_peers
        self.has_losses = False
        self.peer_calls = 0
        self.whole = Evidence()
        self.operations = OperationMeter(settled_s)
        self.statuses = 0  # as in `Tally.statuses`
        self._marks = [(since_s, Evidence())] * 2  # two earlier copies of `whole`, RECENT_S / 2 apart
        self._gauges = Gauges()  # holds one sample per edge, so that each reporter is counted separately

    def add(self, now_s: float, edge: Edge, tally: Tally) -> None:
        if not self._counts_peers and split_qualified(edge.source)[1]:
            self.peer_calls += tally.ended
            return
        self.statuses |= tally.statuses
        if not edge.inbound:
            self.operations.add(now_s, edge, tally)
        if not self.whole.add(edge, Row.from_tally(tally)):
            self.has_losses = True
        elif (open_calls := max(tally.open, tally.waiting)) or self._gauges.changes:
            gauges: dict[Key, tuple[int, int]] = {edge: (open_calls, tally.waiting)} if open_calls else {}
            self._gauges.record_responses(now_s, ((edge, tally),))
            self._gauges.put(now_s, Sample(hash(edge), PERIODS_S[0], gauges))

    def add_method(self, now_s: float, edge: Edge, tally: Tally) -> None:
        """Adds a tally to the counts per gRPC method; the edge's route is the method.

        It does not add to the total, because `add` counts the same calls there.
        """
        if self._counts_peers or not split_qualified(edge.source)[1]:
            self.operations.add(now_s, edge, tally)

    def recent(self, now_s: float) -> Evidence:
        """Returns the reports of the last few seconds: between RECENT_S / 2 and RECENT_S.

        Call it every second, because each call also moves the start of that window.
        """
        if now_s - self._marks[1][0] >= RECENT_S / 2:
            self._marks = [self._marks[1], (now_s, self.whole.copy())]
        return self.whole.since(self._marks[0][1])

    def open_counts(self, now_s: float, trust: Trust) -> Level:
        opens, waits, stalls = map(max, self.open_calls(now_s, trust))
        return opens, waits, stalls

    def open_calls(self, now_s: float, trust: Trust) -> list[Count]:
        if not self._gauges.changes:
            return [Count()] * 3
        self._gauges.expire(now_s)
        levels, _ = self._gauges.open_counts()
        return [
            self._reconcile({edge: level[at] for edge, level in levels.items() if level[at]}, trust)
            for at in range(3)
        ]

    def _reconcile(self, counts: dict[Edge, int], trust: Trust) -> Count:
        if not counts:
            return Count()
        evidence = self.whole.copy()  # start from `whole`, so that sidecars without waiting calls count too
        for edge, count in counts.items():
            evidence.add(edge, Row(waiting=count))
        return evidence.reconcile(trust).count(waiting)
