"""Computes retry back-off, server pushback and budgets. `failures` decides whether to retry. Sans-IO."""

import re
from typing import Final, Protocol

from weft.kernel.backoff import exponential_delay

from ..config.traffic import RetryPolicy
from ..h2.block import Block

ATTEMPTS_MAX = 2
# The most attempts for a request that GOAWAYs keep turning away. nginx ends a connection after a number of
# requests, so a busy caller can meet several GOAWAYs in a row.
GOAWAY_ATTEMPTS_MAX = 10
NO_RETRY = 1 << 30  # an attempt number that rules out retries and waiting for an instance
NO_POLICY = RetryPolicy(attempts_max=ATTEMPTS_MAX)


def backoff_s(policy: RetryPolicy, retry: int, jitter: float) -> float:
    """How long to wait before the `retry`-th retry (1, 2, ...): full jitter, with `jitter` in [0, 1)."""
    return jitter * exponential_delay(policy.backoff_base_s, policy.backoff_max_s, retry - 1)


PREVIOUS_ATTEMPTS: Final = b"grpc-previous-rpc-attempts"


def is_repetition(request: Block) -> bool:
    """Whether a gRPC request is marked as a retry or a hedge."""
    return (request.extra.value(PREVIOUS_ATTEMPTS) or request.head.value(PREVIOUS_ATTEMPTS) or b"0") != b"0"


def with_previous_attempts(request: Block, count: int) -> Block:
    extra = request.extra.without(PREVIOUS_ATTEMPTS.__eq__)
    return Block(request.head, extra.with_never_indexed([(PREVIOUS_ATTEMPTS, b"%d" % count)]))


PUSHBACK = b"grpc-retry-pushback-ms"
PUSHBACK_S_MAX = 300.0  # the longest pushback to honour, as in Envoy; the request stays buffered meanwhile
_MILLISECONDS = re.compile(rb"0|[1-9][0-9]{0,9}").fullmatch


def pushback_s(value: bytes) -> float | None:
    """Returns the wait that a gRPC server requests, or None for no retry. A negative, malformed or repeated
    value means no retry (gRFC A6). A wait above PUSHBACK_S_MAX is left to the client."""
    wait_s = int(value) / 1000 if _MILLISECONDS(value) else PUSHBACK_S_MAX + 1
    return wait_s if wait_s <= PUSHBACK_S_MAX else None


SAVED_MIN = 10.0  # a budget may always save up this many retries, even if few requests are active
MIN_PERIOD_S = 10.0  # a budget gains `budget_min` retries in this time, even without requests


class RequestCounts(Protocol):
    """Counters of one split of a route: requests ever begun, and those under way, retries included."""

    requests: int
    active: int


class RetryBudget:
    """Limits a route's total and concurrent retries, so that an outage does not double the load.

    Both limits are shares of the original requests, so 20 percent adds about a fifth. A limit on concurrency
    alone would not do, because retries often end sooner than originals. `budget_min` keeps retries possible
    on a quiet route: so many may run at once, and are added to the total every MIN_PERIOD_S. Unused retries
    are saved for a burst, up to the concurrency limit.
    """

    __slots__ = ("_checked_at", "_minimum", "_percent", "_saved", "_seen", "running")

    def __init__(self, policy: RetryPolicy = NO_POLICY) -> None:
        self._percent = policy.budget_percent
        self._minimum = policy.budget_min
        self._saved = max(SAVED_MIN, self._minimum) if self._minimum else 0.0  # the retries that are left
        self._seen: dict[RequestCounts, int] = {}  # each split's `requests` at the last check
        self._checked_at: float | None = None
        self.running = 0  # requests that are being retried

    def has_room(self, counted: RequestCounts, now: float, *, retrying: bool) -> bool:
        """Whether one more retry fits. Set `retrying` if `running` already counts the request."""
        allowed = max(self._minimum, (counted.active - self.running) * self._percent / 100)
        begun = counted.requests - self._seen.get(counted, 0)
        passed_s = 0.0 if self._checked_at is None else now - self._checked_at
        self._seen[counted] = counted.requests
        self._checked_at = now
        gained = begun * self._percent / 100 + self._minimum * passed_s / MIN_PERIOD_S
        self._saved = min(max(SAVED_MIN, allowed), self._saved + gained)
        return self._saved >= 1.0 and (retrying or self.running < int(allowed))

    def refund(self) -> None:
        """Returns one retry to the budget.

        It is for a retry that an instance without recent failures has served, which did not amplify the load.
        """
        self._saved += bool(self._minimum)

    def spend(self) -> None:
        self._saved = max(0.0, self._saved - 1.0)
