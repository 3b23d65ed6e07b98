"""A sliding window of the sidecars' call reports of the last minute: a row for each key and step of time.

A row keeps the time of its counters to a tenth of a step, and that of its latencies to the step. Times are
monotonic seconds.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import batched, islice
from typing import NamedTuple

from .merged_rows import ARRIVED, MADE, Merged, marks_of, merge, row_within, rows_by_mark
from .tally import Edge, Part, Row, Tally

SPAN_S = 60
SPAN_MIN_S = 20  # even a full window keeps this much, so that the history can record a whole 10 s interval
TALLIES_MAX = 300_000  # the window's capacity in rows; each takes about 1 kB
MOMENTS_PER_STEP = 10
BATCH_ROWS = 100  # a reader gets so many rows at a time: up to a few milliseconds of work


def match_all(_: object) -> bool:
    return True


class Batch[K: (Edge, Part)](NamedTuple):
    edges: Sequence[K]
    rows: Sequence[Row]


class Moment[K: (Edge, Part)](NamedTuple):
    """The reports about one key at one time. Its latencies are a sample of all up to `latencies_until_s`."""

    key: K
    at_s: float
    row: Row
    latencies_until_s: float


@dataclass(slots=True)
class _Step[K: (Edge, Part)]:
    first_s: float  # when its earliest report was made
    last_s: float  # when its latest report arrived
    moment: int | None = None  # the number of the newest moment
    moment_since_s: float = 0.0
    rows: dict[K, Merged] = field(default_factory=dict)
    is_lent: bool = False  # a Span has `rows`, so they must be copied before a change


class Span[K: (Edge, Part)]:
    """The reports in (since_s, until_s], in no order. Later reports do not change it.

    `clock` says whether a report counts when it has ARRIVED, or when it was MADE.
    """

    def __init__(self, steps: Iterable[_Step[K]], clock: int, since_s: float, until_s: float) -> None:
        self._bounds = clock, since_s, until_s
        self._steps: list[tuple[dict[K, Merged], bool]] = []  # with whether all of the step is in the span
        for step in steps:
            if since_s < step.last_s and step.first_s <= until_s:
                step.is_lent = True
                self._steps.append((step.rows, since_s < step.first_s and step.last_s <= until_s))

    def __iter__(self) -> Iterator[Batch[K]]:
        for rows, is_whole in self._steps:
            for some in batched(rows.items(), BATCH_ROWS, strict=False):
                inside = dict(self._rows(some, is_whole))
                yield Batch(list(inside), list(inside.values()))

    def totals(self, wanted: Callable[[K], bool]) -> dict[K, Tally]:
        by_key: dict[K, list[Row]] = {}
        for rows, is_whole in self._steps:
            for key, row in self._rows([(key, rows[key]) for key in filter(wanted, rows)], is_whole):
                by_key.setdefault(key, []).append(row)
        return {key: Tally.from_rows(rows) for key, rows in by_key.items()}

    def _rows(self, items: Iterable[tuple[K, Merged]], is_whole: bool) -> list[tuple[K, Row]]:
        if is_whole:
            return [(key, merged[0]) for key, merged in items]
        return [(key, row) for key, merged in items if (row := row_within(merged, *self._bounds))]

    def moments(self, wanted: Callable[[K], bool], newest: int | None = None) -> Iterator[list[Moment[K]]]:
        """Yields the moments of the wanted keys, a few at a time. Of each step, only the `newest` so many."""
        for rows, _ in self._steps:
            for keys in batched(rows, BATCH_ROWS, strict=False):
                yield [
                    moment
                    for key in filter(wanted, keys)
                    for moment in islice(self._moments_of(key, rows[key]), newest)
                ]

    def _moments_of(self, key: K, merged: Merged) -> Iterator[Moment[K]]:
        clock, since_s, until_s = self._bounds
        last_s = max(mark[clock] for mark in marks_of(merged))
        for mark, row in rows_by_mark(merged):
            if since_s < mark[clock] <= until_s:
                yield Moment(key, mark[clock], row, last_s)


class Window[K: (Edge, Part)]:
    """A sliding window of the sidecars' recent call reports, with a bounded size.

    Its steps count from `origin_s`. When it is full, it drops the oldest steps, so that the rest has no gaps.
    It holds all reports after `complete_since_s`. If even SPAN_MIN_S does not fit, it drops new rows.
    """

    def __init__(self, origin_s: float = 0.0) -> None:
        self.origin_s = origin_s
        # By origin and length, and by the step's number for the arrival and for the making of its reports.
        self._steps: dict[tuple[float, int, int, int], _Step[K]] = {}
        self.held = 0
        self.changes = 0
        self.complete_since_s = -math.inf

    def add(self, now_s: float, edge: K, tally: Tally) -> bool:
        """Returns False if the window is full."""
        return not self.add_rows(now_s, ((edge, tally.row),))

    def add_rows(
        self, now_s: float, rows: Iterable[tuple[K, Row]], step_s: int = 1, late_s: float = 0.0
    ) -> list[Row]:
        """Adds a report that arrives `late_s` after it was made. Returns the rows that do not fit."""
        made_s = now_s - late_s if late_s else now_s
        step = self._step_for(now_s, made_s, step_s)
        merged = step.rows
        joins_since_s = step.moment_since_s
        dropped: list[Row] = []
        for key, row in rows:
            old = merged.get(key)
            if old is None:
                if self.held >= TALLIES_MAX and (dropped or not self._make_room(now_s)):
                    dropped.append(row)
                    continue
                self.held += 1
            merged[key] = merge(old, row, now_s, made_s, joins_since_s)
        self.changes += 1
        return dropped

    def _step_for(self, now_s: float, made_s: float, step_s: int) -> _Step[K]:
        position = (now_s - self.origin_s) / step_s
        name = self.origin_s, step_s, math.ceil(position), math.ceil((made_s - self.origin_s) / step_s)
        step = self._steps.get(name)
        if step is None:
            self.expire(now_s)
            step = self._steps[name] = _Step(made_s, now_s)
        if step.is_lent:
            step.rows = step.rows.copy()
            step.is_lent = False
        step.first_s = min(step.first_s, made_s)
        step.last_s = now_s
        if (moment := math.ceil(position * MOMENTS_PER_STEP)) != step.moment:
            step.moment = moment
            step.moment_since_s = now_s
        return step

    def _make_room(self, now_s: float) -> bool:
        while self.held >= TALLIES_MAX:
            oldest_s = min(step.last_s for step in self._steps.values())
            if oldest_s > now_s - SPAN_MIN_S:
                return False
            self._evict(oldest_s)
        return True

    def expire(self, now_s: float) -> None:
        self._evict(now_s - SPAN_S)

    def _evict(self, until_s: float) -> None:
        for name in [name for name, step in self._steps.items() if step.last_s <= until_s]:
            step = self._steps.pop(name)
            self.held -= len(step.rows)
            self.complete_since_s = max(self.complete_since_s, step.last_s)

    def span(self, since_s: float, until_s: float, *, is_dated: bool = False) -> Span[K]:
        """Its reports count when they were made if `is_dated`, and otherwise when they arrived."""
        return Span(self._steps.values(), MADE if is_dated else ARRIVED, since_s, until_s)

    def edges(
        self, now_s: float, span_s: float = SPAN_S, wanted: Callable[[K], bool] = match_all
    ) -> dict[K, Tally]:
        return self.span(now_s - min(span_s, SPAN_S), now_s).totals(wanted)
