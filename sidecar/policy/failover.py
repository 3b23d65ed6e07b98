"""Proportional fail-over: each target's share of the load, and when a retry changes targets. Sans-IO.

A target's share of the requests is its usable weight divided by its whole weight. If one instance of three
returns, it therefore gets a third of the load. All of the load might kill it again.
"""

from collections.abc import Sequence

from ..config.traffic import RetryPolicy
from .failures import FailureKind, can_retry
from .local_replies import UNAVAILABLE
from .retry import ATTEMPTS_MAX, NO_POLICY

OUTAGE_S = 30.0  # instances lost within this time of each other belong to one outage
# How long a target's weight from before an outage still counts as its full weight, once an instance is back.
RETURN_S = 300.0
BUDGET_WAIT_S = 5.0  # the longest that a retry waits for room in the retry budget
BUDGET_POLL_INTERVAL_S = 0.025  # the longest pause between two checks of the budget
_GONE_STATUSES = (502, 503)


def load_shares(healths: Sequence[float]) -> list[float]:
    """Returns each target's share of the requests, in fail-over order. A health is between 0 and 1.

    The remainder after the last target is spread over all. If nothing is healthy, all shares are 0.
    """
    taken = []
    left = 1.0
    for health in healths:
        taken.append(left * health)
        left -= taken[-1]
    total = sum(taken)
    return [share / total for share in taken] if total else taken


def pick_target(healths: Sequence[float], point: float) -> int | None:
    """Returns the target whose share contains `point`, in [0, 1), or None if nothing is healthy."""
    chosen = None
    for index, share in enumerate(load_shares(healths)):
        if share:
            chosen = index
            point = point - share
            if point < 0:
                break
    return chosen


class Capacity:
    """Tracks a target's full weight, against which its health is measured. Times are monotonic seconds.
    Dead instances are often deregistered, so the first to return would look like the whole target. The
    earlier weight therefore still counts after a total outage. Plain scaling down causes no fail-over."""

    __slots__ = ("_expected", "_expected_until", "_peak", "_peak_until", "_usable")

    def __init__(self) -> None:
        self._usable = 0
        self._peak = 0
        self._expected = 0
        self._peak_until = self._expected_until = float("-inf")

    def health(self, usable: int, registered: int, now: float) -> float:
        """Returns the share (0 to 1) of its load that the target can bear. `usable` and `registered` are
        total instance weights."""
        before, self._usable = self._usable, usable
        if usable < before:
            self._peak = max(before, self._peak if now < self._peak_until else 0)
            self._peak_until = now + OUTAGE_S
        if not usable:
            self._expected = max(self._expected, self._peak)
            return 0.0
        if not before:
            self._expected_until = now + RETURN_S
        if usable >= self._expected or now >= self._expected_until:
            self._expected = 0
        return usable / max(registered, self._expected)


def can_retry_same_target(number: int, policy: RetryPolicy | None) -> bool:
    """Whether attempt `number` may go to the same target as the failed attempt, instead of failing over. Only
    the first retry may, and only if another retry can follow: a target's instances often die together."""
    kinds = FailureKind.CONNECT_FAILED, FailureKind.REFUSED_STREAM
    return number <= ATTEMPTS_MAX and all(
        can_retry(number, kind, True, policy=policy or NO_POLICY) for kind in kinds
    )


def is_unavailable_status(http_status: int, grpc_status: int) -> bool:
    """Whether this is a status that a sidecar sends if its application dies during a request."""
    return grpc_status == UNAVAILABLE or http_status in _GONE_STATUSES
