"""Collects the sidecars' reports of the calls to one target, for a canary or `weft apply --watch`.

It has all calls since the start, the recent ones, and those open now.
"""

import math
from collections.abc import Mapping
from typing import NamedTuple

from weft.protocol.peers import split_qualified

from . import gauges
from .calls import NO_CALLS, Calls
from .operations import OperationMeter
from .report_interval import PERIODS_S
from .sample import WITNESSES_MAX, Sample, Trust, Witness
from .tally import Edge, Key, Tally

RECENT_S = 30  # the length of the recent window


class Mark(NamedTuple):
    at_s: float
    reports: Mapping[Witness, Calls]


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
        self.operations = OperationMeter(settled_s)
        self.statuses = 0  # as in `Tally.statuses`
        self._since_s = since_s
        self._reports: dict[Witness, Calls] = {}
        self._marks = [Mark(since_s, {})] * 2  # RECENT_S / 2 apart
        self._gauges = gauges.Gauges()  # holds one sample per edge, so that each reporter counts separately

    def add(self, now_s: float, edge: Edge, tally: Tally) -> None:
        if not self._counts_peers and split_qualified(edge.source)[1]:
            self.peer_calls += tally.ended
            return
        self.statuses |= tally.statuses
        if not edge.inbound:
            self.operations.add(now_s, edge, tally)
        witness = _witness_of(edge)
        if len(self._reports) >= WITNESSES_MAX and witness not in self._reports:
            self.has_losses = True
            return
        self._reports[witness] = self._reports.get(witness, NO_CALLS).plus(Calls.from_tally(tally))
        if (open_calls := max(tally.open, tally.waiting)) or self._gauges.changes:
            levels: dict[Key, tuple[int, int]] = {edge: (open_calls, tally.waiting)} if open_calls else {}
            self._gauges.record_responses(now_s, ((edge, tally),))
            self._gauges.put(now_s, gauges.Sample(hash(edge), PERIODS_S[0], levels))

    def add_method(self, now_s: float, edge: Edge, tally: Tally) -> None:
        """Counts a tally only under its method, the edge's route, because `add` has had the same calls."""
        if self._counts_peers or not split_qualified(edge.source)[1]:
            self.operations.add(now_s, edge, tally)

    def whole(self, now_s: float, trust: Trust) -> Sample:
        """Returns all calls that have ended, and those that are open now."""
        reports = dict(self._reports)
        if self._gauges.changes:
            self._gauges.expire(now_s)
            for edge, (open_calls, waiting, hung) in self._gauges.open_counts()[0].items():
                witness = _witness_of(edge)
                reports[witness] = reports[witness].plus(Calls(open=open_calls, waiting=waiting, hung=hung))
        return Sample(reports, trust, now_s - self._since_s)

    def mark(self, now_s: float) -> Mark:
        return Mark(now_s, dict(self._reports))

    def since(self, mark: Mark, now_s: float, trust: Trust) -> Sample:
        old = mark.reports
        reports = {
            witness: calls.without(old.get(witness, NO_CALLS)) for witness, calls in self._reports.items()
        }
        return Sample(reports, trust, now_s - mark.at_s)

    def recent(self, now_s: float, trust: Trust) -> Sample:
        """Returns the calls of the last RECENT_S / 2 to RECENT_S. Call it every second, to move the start."""
        if now_s - self._marks[1].at_s >= RECENT_S / 2:
            self._marks = [self._marks[1], self.mark(now_s)]
        return self.since(self._marks[0], now_s, trust)


def _witness_of(edge: Edge) -> Witness:
    return Witness(edge.inbound, edge.source, edge.reporter)
