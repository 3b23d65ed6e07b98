"""Sans-IO. The one measure of harm: which calls are bad, and when the called side confirms its callers.

Canaries and watches apply it to the reports of each instance (`evidence.py`). Stop conditions and the check
of an automatic step apply it to those of each service (`callers.py`). The graph and doctor show its counts
(`flows.py`).
"""

from bisect import bisect_left
from collections.abc import Callable
from functools import lru_cache
from itertools import pairwise
from typing import NamedTuple

from weft.kernel.outcomes import UNANSWERED_SHARE_MAX
from weft.protocol.findings import Kind
from weft.telemetry.histogram import FINE_BOUNDS_S

from .tally import FINE, Tally

UNANSWERED_MIN = 5  # quick cancellations count as given up only if there are at least this many
_FINE_SUM = (1 << FINE.bits) - 1  # a histogram packed into one int, modulo this, is the sum of its buckets
_FINE_MIDDLES_S = [(low * high) ** 0.5 for low, high in pairwise(FINE_BOUNDS_S)]


class Row(NamedTuple):
    """The call counts from one sidecar. Refused calls are left out: they never reached the application."""

    calls: int = 0
    failed: int = 0  # includes calls that the caller gave up
    cancelled: int = 0  # cancelled before any response, but too early to count as given up
    client_errors: int = 0
    fine: int = 0
    waiting: int = 0
    retries: int = 0

    @classmethod
    def from_tally(cls, tally: Tally) -> "Row":
        calls = tally.ended - tally.refused
        counts = calls, tally.bad, tally.cancelled, tally.client_errors
        return cls(*counts, tally.fine, retries=tally.retries)

    @classmethod
    def of_histogram(cls, fine: int) -> "Row":
        return cls(fine % _FINE_SUM, fine=fine)

    def quantiles_s(self, *shares: float) -> list[float]:
        return Tally(fine=self.fine).quantiles_s(*shares)


NONE = Row()

Axis = Callable[[Row], tuple[int, int]]
"""Splits a row's calls into (good, bad) by one criterion."""


def failures(row: Row) -> tuple[int, int]:
    return row.calls - row.cancelled - row.failed, row.failed


def client_errors(row: Row) -> tuple[int, int]:
    return row.calls - row.cancelled - row.client_errors, row.client_errors


def cancellations(row: Row) -> tuple[int, int]:
    return row.calls - row.cancelled, row.cancelled


def waiting(row: Row) -> tuple[int, int]:
    return 0, row.waiting


def slower_than(limit_s: float) -> Axis:
    """Returns a function that splits calls into (fast, slow) at the histogram bound nearest to `limit_s`.
    That bound is at most 5 % away."""
    shift = (bisect_left(_FINE_MIDDLES_S, limit_s) + 1) * FINE.bits

    def axis(row: Row) -> tuple[int, int]:
        slow = (row.fine >> shift) % _FINE_SUM
        return (row.calls - slow, slow) if slow < row.calls else (0, row.calls)

    return axis


def confirmed_bad(axis: Axis, sent: Row, received: Row) -> int:
    """Returns how many of the bad calls that callers report the called side reports too."""
    # A call that ran out of time is a failure to its caller; the called side saw it cancelled.
    timed_out = max(0, received.cancelled - sent.cancelled) if axis is failures else 0
    return min(axis(sent)[1], axis(received)[1] + timed_out)


def given_up(tally: Tally) -> int:
    """Counts the calls that their callers gave up, where there is no earlier share to compare with.

    A quick cancellation is then harmless, unless nearly all calls end so.
    """
    delivered = tally.ended - tally.refused - tally.injected
    is_nearly_all = tally.unanswered >= UNANSWERED_MIN and tally.unanswered > delivered * UNANSWERED_SHARE_MAX
    return tally.unanswered if is_nearly_all else tally.given_up


class Measure(NamedTuple):
    """A kind of bad call. Its share may grow by `margin` without harm. A stored baseline goes by `name`."""

    name: str
    kind: Kind
    axis: Axis
    margin: float
    slow_above_s: float = 0.0


ERRORS = Measure("errors", Kind.FAILED, failures, 0.005)
CLIENT_ERRORS = Measure("4xx", Kind.REJECTED, client_errors, 0.02)
CANCELLED = Measure("cancelled", Kind.UNANSWERED, cancellations, 0.01)


@lru_cache(maxsize=1024)
def latency_measure(name: str, slow_above_s: float) -> Measure:
    return Measure(name, Kind.SLOW, slower_than(slow_above_s), 0.01, slow_above_s)


class Slowdown(NamedTuple):
    """A call counts as slower if it takes both `factor` times as long as before, and `margin_s` longer."""

    factor: float
    margin_s: float

    def above_s(self, old_s: float) -> float:
        return max(old_s * self.factor, old_s + self.margin_s)


SLOWER = Slowdown(1.5, 0.005)  # for canaries and strict watches
FAR_SLOWER = Slowdown(3, 0.25)  # for the graph and other watches
