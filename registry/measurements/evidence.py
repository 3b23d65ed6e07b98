"""Checks the callers' reports about a version or an edge against those of the called sidecars.

Either side may be wrong or lie, so a call counts as good or bad if both sides agree. Bad calls that only one
side reports count too, except those from the single instance that reports the most. A plaintext caller
has no sidecar, so the called side speaks for both.
"""

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from functools import cached_property
from operator import add, sub
from typing import NamedTuple

from weft.protocol.plaintext import is_plaintext_caller

from .harm import NONE, Axis, Row, confirmed_bad, failures
from .tally import Edge

ROWS_MAX = 20_000  # caps Evidence, at 700 bytes a row, since a lying sidecar can invent any number of callers


class Share(NamedTuple):
    bad: int = 0
    calls: int = 0

    @property
    def value(self) -> float:
        return self.bad / max(1, self.calls)

    def without(self, part: "Share") -> "Share":
        calls = max(0, self.calls - part.calls)
        return Share(min(calls, max(0, self.bad - part.bad)), calls)


class Count(NamedTuple):
    """The number of good calls by one criterion, such as errors or latency, and three counts of bad ones.

    The three differ in whose reports they believe.
    """

    good: int = 0  # both sides report these calls as good
    sure: int = 0  # both sides, or several callers, report these calls as bad
    by_callers: int = 0  # `sure`, plus the caller's unconfirmed bad calls if there is only one caller
    by_called: int = 0  # the bad calls that the called side reports

    @property
    def confirmed(self) -> Share:
        return Share(self.sure, self.good + self.sure)

    @property
    def shares(self) -> list[Share]:
        """One for each count of bad calls, the confirmed ones first."""
        return [Share(bad, self.good + bad) for bad in self[1:]]


class Trust(Enum):
    """Selects whose reports about a canary version are believed: its callers', its own sidecars', or both."""

    BOTH_SIDES = auto()
    ONE_CALLER = auto()  # like BOTH_SIDES, but a sole caller's bad calls need no confirmation
    SEVERAL_CALLERS = auto()  # only callers' reports count, because the called side has no sidecars


class _Key(NamedTuple):
    inbound: bool
    source: str  # the calling service
    reporter: str  # the reporting instance, or "" if its report must not count as evidence


class Evidence:
    """The summed call reports about one version of a service."""

    def __init__(self, rows: Mapping[_Key, Row] | None = None) -> None:
        self._rows = dict(rows or {})

    def add(self, edge: Edge, row: Row) -> bool:
        """Adds a sidecar's counts. Returns False if they were dropped because ROWS_MAX is reached."""
        key = _Key(edge.inbound, edge.source, edge.reporter)
        if len(self._rows) >= ROWS_MAX and key not in self._rows:
            return False
        self._rows[key] = Row(*map(add, self._rows.get(key, NONE), row))
        return True

    def copy(self) -> "Evidence":
        return Evidence(self._rows)

    def since(self, before: "Evidence") -> "Evidence":
        """Returns the reports that were added after `before` was copied."""
        old = before._rows
        moved = {key: row for key, row in self._rows.items() if row is not old.get(key)}
        return Evidence({key: Row(*map(sub, row, old.get(key, NONE))) for key, row in moved.items()})

    def reconcile(self, trust: Trust = Trust.BOTH_SIDES) -> "Calls":
        return Calls(self._rows, trust)


class Calls:
    """A snapshot of the call counts that sidecars have reported about one version of a service.

    `by_callers` sums all that callers report, unverified.
    """

    def __init__(self, rows: Mapping[_Key, Row], trust: Trust) -> None:
        self._trust = trust
        self._callers: dict[str, list[Row]] = {}  # outbound reports, by calling service
        self._called: dict[str, list[Row]] = {}  # inbound reports, by calling service
        self._instances: dict[str, list[Row]] = {}  # inbound reports, by reporting instance
        outbound = []
        for (inbound, source, reporter), row in rows.items():
            if not inbound:
                outbound.append(row)
                if reporter:
                    self._callers.setdefault(source, []).append(row)
            elif reporter:
                self._called.setdefault(source, []).append(row)
                self._instances.setdefault(reporter, []).append(row)
        self._has_one_caller = sum(map(len, self._callers.values())) < 2
        for source in filter(is_plaintext_caller, self._called):
            self._callers[source] = self._called[source]
            outbound += self._called[source]
        self.by_callers = _sum(outbound)

    @cached_property
    def by_called(self) -> Row:
        return _sum([row for rows in self._called.values() for row in rows])

    @cached_property
    def failures(self) -> Count:
        return self.count(failures)

    @property
    def confirmed(self) -> int:
        return self.failures.good + self.failures.sure

    @cached_property
    def _by_source(self) -> list[tuple[list[Row], Row, Row]]:
        """For each calling service: (its instances' reports, their sum, the sum of the callees' reports)."""
        sources = self._callers.keys() | self._called.keys()
        callers = ((self._callers.get(source, []), self._called.get(source, [])) for source in sources)
        return [(rows, _sum(rows), _sum(called)) for rows, called in callers]

    def count(self, axis: Axis, *, is_baseline: bool = False) -> Count:
        """Counts good and bad calls, ignoring the instance that reports the most unconfirmed bad calls.

        For the old version (`is_baseline`), `by_callers` and `by_called` ignore no instance. Otherwise the
        new version would look worse by comparison.
        """
        if self._trust is Trust.SEVERAL_CALLERS:
            return self._count_from_callers(axis)
        good = 0
        agreed = 0
        alleged = 0
        largest = 0
        called_only = 0
        for rows, caller_sum, called_sum in self._by_source:
            (caller_good, caller_bad) = axis(caller_sum)
            (called_good, called_bad) = axis(called_sum)
            both = confirmed_bad(axis, caller_sum, called_sum)
            good += max(0, min(caller_good, called_good))
            agreed += both
            called_only += max(0, called_bad - both)
            if caller_bad > both:
                alleged += caller_bad - both
                largest = max(largest, min(caller_bad - both, max([axis(row)[1] for row in rows])))
        if called_only and len(self._instances) > 1 and not is_baseline:
            # The callers' retries bear out as many failures that they did not pass on.
            unconfirmed = max(0, called_only - self.by_callers.retries) if axis is failures else called_only
            called_only -= min(unconfirmed, max(axis(_sum(rows))[1] for rows in self._instances.values()))
        sure = agreed + alleged - largest
        caller_bad = sure + largest if self._has_one_caller or is_baseline else sure
        trusted = caller_bad if self._trust is Trust.ONE_CALLER else sure
        return Count(good, trusted, caller_bad, agreed + called_only)

    def _count_from_callers(self, axis: Axis) -> Count:
        """Counts calls using only the callers' reports. With several callers, drops the largest good count
        and the largest bad count, so that one caller cannot decide alone."""
        if self._has_one_caller:
            good, bad = axis(self.by_callers)
        else:
            counts = (axis(row) for rows in self._callers.values() for row in rows)
            good, bad = (sum(column) - max(column) for column in zip(*counts, strict=True))
        return Count(good, bad, bad, bad)

    @property
    def worst_instance(self) -> tuple[int, int]:
        """Returns (good, bad) for the worst of the instances that fail over half of their calls.

        An instance's report counts only if callers report at least as many failures.
        """
        counts = (failures(_sum(rows)) for rows in self._instances.values())
        broken = ((good, bad) for good, bad in counts if good < bad <= self.by_callers.failed)
        return max(broken, key=lambda outcomes: outcomes[1], default=(0, 0))

    @property
    def undelivered(self) -> int:
        """Calls that callers sent to the version and that it did not get, as after a fail-over."""
        if self._trust is Trust.SEVERAL_CALLERS:
            return 0
        unseen = 0
        largest = 0
        for rows, sent, received in self._by_source:
            if (missing := sent.calls - received.calls) > 0:
                unseen += missing
                largest = max(largest, min(missing, max([row.calls for row in rows])))
        return unseen if self._has_one_caller else unseen - largest


def _sum(rows: Sequence[Row]) -> Row:
    first, *rest = rows or (NONE,)
    return Row(*map(sum, zip(first, *rest, strict=True))) if rest else first
