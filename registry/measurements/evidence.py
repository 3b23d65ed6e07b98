"""Calls of a version on trial: what callers' sidecars tell of them, held against what its own sidecars saw.

Either side may be wrong, on purpose too. So a call went well where both sides say so, and badly where both
do. What only one side complains of counts without the instance that complains most.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate
from operator import add, sub
from typing import NamedTuple

from .tally import BUCKETS, Edge, Tally

Row = Sequence[int]
"""Calls that failed or were answered, those that were neither, and how many were bad along each axis."""

ROWS_MAX = 20_000  # each some 300 bytes; the called side may name as many callers as it likes
_AXES = BUCKETS  # failed, and slower than each bound of the histogram
_NONE = (0,) * (2 + _AXES)


class ConfirmedCalls(NamedTuple):
    """What is sure, by both sides' word or that of several callers; and the worst that it may be: also by
    that of the only caller, or of the called side."""

    sure: Tally
    worst: Tally


class _Key(NamedTuple):
    inbound: bool
    source: str  # service that calls
    reporter: str  # instance that tells; "" where its word does not count


class Evidence:
    """Of one version, added up."""

    def __init__(self, rows: Mapping[_Key, Row] | None = None) -> None:
        self._rows = dict(rows or {})  # each is replaced, never changed: copies share them

    def add(self, edge: Edge, tally: Tally) -> bool:
        """Of calls to the version. Returns whether they fitted."""
        key = _Key(edge.inbound, edge.source, edge.reporter)
        if len(self._rows) >= ROWS_MAX and key not in self._rows:
            return False
        self._rows[key] = [*map(add, self._rows.get(key, _NONE), _row(tally))]
        return True

    def copy(self) -> "Evidence":
        return Evidence(self._rows)

    def since(self, before: "Evidence") -> "Evidence":
        """What came after `before` was copied."""
        old = before._rows
        moved = {key: row for key, row in self._rows.items() if row is not old.get(key)}
        return Evidence({key: [*map(sub, row, old.get(key, _NONE))] for key, row in moved.items()})

    @property
    def told(self) -> Tally:
        """The callers' word alone, all of it."""
        ended, unanswered, *bad = _sum(row for key, row in self._rows.items() if not key.inbound)
        return _tally(ended + unanswered - bad[0], bad)

    @property
    def told_by_several(self) -> Tally:
        """The callers' word, but for what the instance with most good calls tells of these, and the one with
        most bad calls of those. All of it where there is only one."""
        rows = [row for key, row in self._rows.items() if key.reporter and not key.inbound]
        if len(rows) < 2:
            return self.told
        good = [ended - failed for ended, _, failed, *_ in rows]
        bad = [sum(told) - max(told) for told in [*zip(*rows, strict=True)][2:]]
        return _tally(sum(good) - max(good), bad)

    def weighed(self) -> ConfirmedCalls:
        claims, seen = self._sides()
        matched = [_matched(rows, _sum(seen.get(source, ()))) for source, rows in claims.items()]
        by_axis = [[axes[axis] for axes in matched] for axis in range(_AXES)]
        good = sum(it.good for it in by_axis[0])
        is_only_caller = sum(map(len, claims.values())) == 1
        sure, worst = [], []
        for axis, most_seen in zip(by_axis, self._most_seen(), strict=True):
            most = max((it.most for it in axis), default=0)
            sure.append(sum(it.agreed + it.alleged for it in axis) - most)
            seen_alone = sum(it.seen_alone for it in axis)
            worst.append(sure[-1] + most * is_only_caller + max(0, seen_alone - most_seen))
        return ConfirmedCalls(_tally(good, sure), _tally(good, worst))

    def _sides(self) -> tuple[dict[str, list[Row]], dict[str, list[Row]]]:
        """What callers tell and what the version saw, by the service that calls."""
        sides: tuple[dict[str, list[Row]], dict[str, list[Row]]] = {}, {}
        for key, row in self._rows.items():
            if key.reporter:
                sides[key.inbound].setdefault(key.source, []).append(row)
        return sides

    def _most_seen(self) -> list[int]:
        """The bad calls of the instance that saw most of them; none where it is the only one."""
        instances: dict[str, list[Row]] = {}
        for key, row in self._rows.items():
            if key.inbound:
                instances.setdefault(key.reporter, []).append(row)
        if len(instances) < 2:
            return [0] * _AXES
        return [*map(max, *map(_sum, instances.values()))][2:]


class _Matched(NamedTuple):
    """Calls of one service along one axis."""

    good: int  # both sides say so
    agreed: int  # bad, and both sides say so
    alleged: int  # bad, as callers alone say
    most: int  # of those, what one of the callers may have told
    seen_alone: int  # bad, as the called side alone says


def _matched(claims: Sequence[Row], seen: Row) -> list[_Matched]:
    ended, unanswered, *bad = _sum(claims)
    most = [*map(max, *claims, _NONE)][2:]
    seen_ended, seen_unanswered, *seen_bad = seen
    # A call that ran out of time is a failure to its caller; the called side saw it given up.
    timed_out = [max(0, seen_unanswered - unanswered), *_NONE[3:]]
    made = []
    for told, top, saw, more in zip(bad, most, seen_bad, timed_out, strict=True):
        agreed = min(told, saw + more)
        good = min(ended - told, max(0, seen_ended - saw))
        made.append(_Matched(good, agreed, told - agreed, min(top, told - agreed), max(0, saw - agreed)))
    return made


def _sum(rows: Iterable[Row]) -> list[int]:
    return [*map(sum, zip(_NONE, *rows, strict=True))]


def _row(tally: Tally) -> Row:
    """Refused calls never reached the version, so they say nothing about it."""
    slower = [*accumulate(reversed(tally.buckets))][-2::-1]
    reached = tally.ended - tally.refused
    return [reached - tally.unanswered, tally.unanswered, tally.failed, *(min(it, reached) for it in slower)]


def _tally(good: int, bad: Row) -> Tally:
    failed, *slower = bad
    ended = good + failed
    tails = [*accumulate((ended, *slower), min), 0]
    return Tally(ended, failed, [max(0, it) for it in map(sub, tails, tails[1:])])
