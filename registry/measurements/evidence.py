"""Calls of a version on trial: what callers' sidecars report of them, held against what its own sidecars saw.

Either side may be wrong, on purpose too. So a call went well where both sides say so, and badly where both
do. What only one side complains of counts without the instance that complains most.
"""

from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from enum import Enum, auto
from functools import cached_property
from itertools import pairwise
from operator import add, sub
from typing import NamedTuple

from weft.kernel.histogram import BOUNDS_S, FINE_BOUNDS_S

from .tally import COARSE, FINE, Edge, Tally

ROWS_MAX = 20_000  # each some 700 bytes; the called side may name as many callers as it likes
_FINE_SUM = (1 << FINE.bits) - 1  # the remainder of packed counters by this is their sum
_FINE_MIDDLES_S = [(low * high) ** 0.5 for low, high in pairwise(FINE_BOUNDS_S)]


class Row(NamedTuple):
    """What one reporter counted. Refused calls never reached the version, so they are left out."""

    calls: int = 0
    failed: int = 0  # or given up
    cancelled: int = 0  # before any answer, and too soon to count as given up
    client_errors: int = 0
    fine: int = 0
    coarse: int = 0
    waiting: int = 0

    @classmethod
    def of(cls, it: Tally) -> "Row":
        failed, cancelled = it.failed + it.given_up, it.unanswered - it.given_up
        return cls(it.ended - it.refused, failed, cancelled, it.client_errors, it.fine, it.coarse)

    def quantiles_s(self, *shares: float) -> list[float]:
        tally = Tally()
        tally.fine, tally.coarse = self.fine, self.coarse
        return tally.quantiles_s(*shares)


NONE = Row()

Axis = Callable[[Row], tuple[int, int]]
"""One way to be bad: how many calls were good by it, and how many bad."""


def failures(row: Row) -> tuple[int, int]:
    return row.calls - row.cancelled - row.failed, row.failed


def client_errors(row: Row) -> tuple[int, int]:
    return row.calls - row.cancelled - row.client_errors, row.client_errors


def cancellations(row: Row) -> tuple[int, int]:
    return row.calls - row.cancelled, row.cancelled


def waiting(row: Row) -> tuple[int, int]:
    return 0, row.waiting


def slower_than(limit_s: float) -> Axis:
    """Takes the nearest fine bound for the limit, which is within 5 % of it."""
    shift = (bisect_left(_FINE_MIDDLES_S, limit_s) + 1) * FINE.bits

    def axis(row: Row) -> tuple[int, int]:
        slow = (row.fine >> shift) % _FINE_SUM + (row.coarse and _coarsely_slower(row.coarse, limit_s))
        return (row.calls - slow, slow) if slow < row.calls else (0, row.calls)

    return axis


def _coarsely_slower(coarse: int, limit_s: float) -> int:
    """Older sidecars have only wide buckets. Calls are taken to lie evenly within theirs."""
    at = min(bisect_left(BOUNDS_S, limit_s), len(BOUNDS_S) - 1)
    low, high = (0.0, *BOUNDS_S)[at : at + 2]
    within, *above = COARSE.unpack(coarse)[at:] or (0,)
    return sum(above) + round(within * max(0.0, high - limit_s) / (high - low))


class Count(NamedTuple):
    """Calls along one axis. Three figures say how many were bad."""

    good: int = 0  # both sides say so
    sure: int = 0  # both sides say so, or several callers
    told: int = 0  # also by the word of the only caller
    seen: int = 0  # by the word of the called side


class Trust(Enum):
    """Whose word counts."""

    BOTH_SIDES = auto()
    ONE_CALLER = auto()  # both sides, but the only caller's complaints are sure
    SEVERAL_CALLERS = auto()  # the called side has no sidecars
    ANY_CALLER = auto()  # a server of an earlier version does not pass on what the called side saw


class _Key(NamedTuple):
    inbound: bool
    source: str  # service that calls
    reporter: str  # instance that reports; "" where its word does not count


class Evidence:
    """Of one version, added up."""

    def __init__(self, rows: Mapping[_Key, Row] | None = None) -> None:
        self._rows = dict(rows or {})

    def add(self, edge: Edge, row: Row) -> bool:
        """Of calls to the version. Returns whether they fitted."""
        key = _Key(edge.inbound, edge.source, edge.reporter)
        if len(self._rows) >= ROWS_MAX and key not in self._rows:
            return False
        self._rows[key] = Row(*map(add, self._rows.get(key, NONE), row))
        return True

    def copy(self) -> "Evidence":
        return Evidence(self._rows)

    def since(self, before: "Evidence") -> "Evidence":
        """What came after `before` was copied."""
        old = before._rows
        moved = {key: row for key, row in self._rows.items() if row is not old.get(key)}
        return Evidence({key: Row(*map(sub, row, old.get(key, NONE))) for key, row in moved.items()})

    def weighed(self, trust: Trust = Trust.BOTH_SIDES) -> "Calls":
        return Calls(self._rows, trust)


class Calls:
    """Evidence at one moment. `told` is the sum of all that callers report, confirmed or not."""

    def __init__(self, rows: Mapping[_Key, Row], trust: Trust) -> None:
        self._trust = trust
        self._callers: dict[str, list[Row]] = {}  # by the service that calls
        self._called: dict[str, list[Row]] = {}  # likewise
        self._instances: dict[str, list[Row]] = {}  # the rows of `_called`, by the instance that reports
        told = []
        for (inbound, source, reporter), row in rows.items():
            if not inbound:
                told.append(row)
                if reporter:
                    self._callers.setdefault(source, []).append(row)
            elif reporter:
                self._called.setdefault(source, []).append(row)
                self._instances.setdefault(reporter, []).append(row)
        self.told = _sum(told)
        self._has_one_caller = sum(map(len, self._callers.values())) < 2

    @cached_property
    def seen(self) -> Row:
        """The sum of all that the called side reports."""
        return _sum([row for rows in self._called.values() for row in rows])

    @cached_property
    def failures(self) -> Count:
        return self.count(failures)

    @property
    def confirmed(self) -> int:
        """Calls that surely succeeded or failed."""
        return self.failures.good + self.failures.sure

    @cached_property
    def _sides(self) -> list[tuple[list[Row], Row, Row]]:
        """For each calling service: its instances' rows, their sum, and what the called side saw."""
        sources = self._callers.keys() | self._called.keys()
        callers = ((self._callers.get(it, []), self._called.get(it, [])) for it in sources)
        return [(rows, _sum(rows), _sum(called)) for rows, called in callers]

    def count(self, axis: Axis, *, is_baseline: bool = False) -> Count:
        """In a baseline, `told` and `seen` have the whole word of their side.

        Leaving an instance out there would make the new version look worse than the old one.
        """
        if self._trust in (Trust.SEVERAL_CALLERS, Trust.ANY_CALLER):
            return self._count_of_callers(axis)
        good = agreed = alleged = most = seen_alone = 0
        for rows, all_told, all_seen in self._sides:
            (told_good, told), (seen_good, seen) = axis(all_told), axis(all_seen)
            # A call that ran out of time is a failure to its caller; the called side saw it cancelled.
            timed_out = max(0, all_seen.cancelled - all_told.cancelled) if axis is failures else 0
            both = min(told, seen + timed_out)
            good += max(0, min(told_good, seen_good))
            agreed += both
            seen_alone += max(0, seen - both)
            if told > both:
                alleged += told - both
                most = max(most, min(told - both, max([axis(it)[1] for it in rows])))
        if seen_alone and len(self._instances) > 1 and not is_baseline:
            seen_alone -= min(seen_alone, max(axis(_sum(it))[1] for it in self._instances.values()))
        sure = agreed + alleged - most
        told = sure + most if self._has_one_caller or is_baseline else sure
        return Count(good, told if self._trust is Trust.ONE_CALLER else sure, told, agreed + seen_alone)

    def _count_of_callers(self, axis: Axis) -> Count:
        """Of several callers, without the one that reports most good calls, and the one with most bad."""
        if self._has_one_caller or self._trust is Trust.ANY_CALLER:
            good, bad = axis(self.told)
        else:
            counts = (axis(row) for rows in self._callers.values() for row in rows)
            good, bad = (sum(it) - max(it) for it in zip(*counts, strict=True))
        return Count(good, bad, bad, bad)

    @property
    def worst_instance(self) -> tuple[int, int]:
        """The good and bad calls of the instance with most failures, of those that fail over half.

        Its word counts only if callers report as many failures.
        """
        counts = (failures(_sum(rows)) for rows in self._instances.values())
        broken = ((good, bad) for good, bad in counts if good < bad <= self.told.failed)
        return max(broken, key=lambda it: it[1], default=(0, 0))

    @property
    def unseen(self) -> int:
        """Calls that callers sent to the version and that it did not get, as after a fail-over."""
        if self._trust in (Trust.SEVERAL_CALLERS, Trust.ANY_CALLER):
            return 0
        unseen = most = 0
        for rows, told, seen in self._sides:
            if (missing := told.calls - seen.calls) > 0:
                unseen += missing
                most = max(most, min(missing, max([it.calls for it in rows])))
        return unseen if self._has_one_caller else unseen - most


def _sum(rows: Sequence[Row]) -> Row:
    first, *rest = rows or (NONE,)
    return Row(*map(sum, zip(first, *rest, strict=True))) if rest else first
