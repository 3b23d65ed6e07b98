"""Merges the counters of several sidecar reports for `window.py`, and divides them by time again. Sans-IO.

The latency histogram is most of a row, so the reports share one. Their other counters keep their time.
"""

from collections.abc import Iterator, Sequence
from itertools import accumulate, batched, pairwise, zip_longest
from typing import Any

from .tally import FINE, Row

Merged = tuple[Any, ...]
"""The sum of the rows, and then the four fields of each `Mark`, oldest first.

It is a flat and plain tuple, because that takes the least memory, and the garbage collector skips it.
"""

Mark = tuple[Any, ...]
"""The reports of one moment: when they arrived, when they were made, their ended calls, and the counters that
follow the histogram in a Row."""

ARRIVED = 0
MADE = 1
_MARK_FIELDS = 4


def merge(old: Merged | None, row: Row, at_s: float, made_s: float, joins_since_s: float) -> Merged:
    """Adds a report's row. It joins the newest mark, if that has arrived at `joins_since_s` or later."""
    ended = row[0]
    rare = row[3:]
    if old is None:
        return row, at_s, made_s, ended, rare
    total = old[0]
    if rare or len(total) > len(row):
        total = _add(total, row)
    else:  # nearly all rows
        total = total[0] + ended, total[1] + row[1], total[2] + row[2]
    if old[-_MARK_FIELDS] < joins_since_s:
        return total, *old[1:], at_s, made_s, ended, rare
    rare = _add(old[-1], rare) if rare else old[-1]
    return total, *old[1:-_MARK_FIELDS], at_s, made_s, old[-2] + ended, rare


def marks_of(merged: Merged) -> list[Mark]:
    return list(batched(merged[1:], _MARK_FIELDS, strict=True))


def row_within(merged: Merged, clock: int, since_s: float, until_s: float) -> Row | None:
    """Returns the sum of the reports whose time on `clock`, ARRIVED or MADE, is in (since_s, until_s]."""
    total: Row = merged[0]
    marks = marks_of(merged)
    inside = [mark for mark in marks if since_s < mark[clock] <= until_s]
    if len(inside) == len(marks):
        return total
    if not inside:
        return None
    _, _, counts, rares = zip(*inside, strict=True)
    ended = sum(counts)
    return ended, *_share_of_latency(total, ended), *_add(*rares)


def rows_by_mark(merged: Merged) -> Iterator[tuple[Mark, Row]]:
    """Yields each mark with its row, the newest first. The rows add up to the sum."""
    rest: Row = merged[0][:3]
    for mark in reversed(marks_of(merged)):
        _, _, ended, rare = mark
        sum_s, fine = _share_of_latency(rest, ended)
        yield mark, (ended, sum_s, fine, *rare)
        rest = rest[0] - ended, rest[1] - sum_s, rest[2] - fine


def _add(*rows: Sequence[Any]) -> Row:
    return tuple(map(sum, zip_longest(*rows, fillvalue=0)))


def _share_of_latency(total: Row, calls: int) -> tuple[float, int]:
    """Returns the latency sum and the histogram of so many of the row's calls, drawn evenly from all."""
    ended, sum_s, fine = total[:3]
    if calls == ended:
        return sum_s, fine
    if not (fine and calls):
        return sum_s * calls / ended, 0
    first, trimmed = FINE.trim(fine)
    ranks = [(rank * calls + ended // 2) // ended for rank in accumulate(FINE.unpack(trimmed), initial=0)]
    buckets = [high - low for low, high in pairwise(ranks)]
    return sum_s * calls / ended, FINE.pack(buckets) << first * FINE.bits
