"""Estimates when sidecars made the reports that queued while the server stalled, and tracks gaps in reports.

A report carries no time, so a sidecar cannot choose when its calls count. Times are monotonic seconds.
"""

import math
from collections import deque
from typing import NamedTuple

from .history import HOUR_S
from .window import SPAN_S

BACKLOG_S = 5.0  # after a stall, the server reads the waiting reports within this time
BACKLOG_PAUSE = 0.75  # waiting reports follow each other within this share of a period; fresh ones do not
FIRST_MOMENT_S = 0.001  # a span excludes its first moment


class Gap(NamedTuple):
    since_s: float
    until_s: float


class Gaps:
    """The periods of the last hour for which reports may be missing. They never overlap."""

    def __init__(self) -> None:
        self._gaps: deque[Gap] = deque()  # oldest first

    def add(self, since_s: float, until_s: float) -> None:
        while self._gaps and self._gaps[-1].until_s >= since_s:
            last = self._gaps.pop()
            since_s = min(since_s, last.since_s)
            until_s = max(until_s, last.until_s)
        self._gaps.append(Gap(since_s, until_s))
        while self._gaps[0].until_s < until_s - HOUR_S:
            self._gaps.popleft()

    def clear(self) -> None:
        self._gaps.clear()

    def within(self, since_s: float, until_s: float) -> list[Gap]:
        """Returns the gaps that overlap the span, cut to fit it."""
        return [
            Gap(max(since_s, gap.since_s), min(until_s, gap.until_s))
            for gap in self._gaps
            if gap.since_s < until_s and since_s < gap.until_s
        ]


class _LastReport(NamedTuple):
    made_s: float
    read_s: float


class ReportDates:
    """Estimates when each sidecar made a report.

    A busy sidecar reports once a period. So each report that has waited through a stall was made one period
    after the one before it. The estimate is too early if the sidecar was idle for a part of the stall.
    """

    def __init__(self) -> None:
        self._last: dict[int, _LastReport] = {}  # by stream
        self._stall = Gap(-math.inf, -math.inf)

    def on_stall(self, since_s: float, until_s: float) -> None:
        self._stall = Gap(self.settled_s(since_s), until_s)

    def settled_s(self, now_s: float) -> float:
        """Returns the time up to which no report is still waiting."""
        return self._stall.since_s if now_s < self._stall.until_s + BACKLOG_S else now_s

    def date(self, now_s: float, stream: int, period_s: int) -> float:
        made_s = now_s
        if (last := self._last.get(stream)) and self._has_waited(now_s, last, period_s):
            made_s = min(now_s, max(last.made_s + period_s, self._stall.since_s + FIRST_MOMENT_S))
        self._last[stream] = _LastReport(made_s, now_s)
        return made_s

    def _has_waited(self, now_s: float, last: _LastReport, period_s: int) -> bool:
        if self.settled_s(now_s) == now_s or last.made_s < self._stall.since_s - 2 * period_s:
            return False
        return now_s - max(last.read_s, self._stall.until_s) < BACKLOG_PAUSE * period_s

    def expire(self, now_s: float) -> None:
        oldest_s = self.settled_s(now_s) - SPAN_S
        self._last = {stream: last for stream, last in self._last.items() if last.read_s > oldest_s}
