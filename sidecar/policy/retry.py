"""Sans-IO. The numbers of retries: back-off, a server's pushback, the budget. `failures` decides."""

import re
from typing import Protocol

from weft.kernel.backoff import doubled

from ..config.traffic import RetryPolicy

ATTEMPTS_MAX = 2
# nginx ends a connection after a number of requests, so a busy caller can meet several GOAWAYs in a row.
GOAWAY_ATTEMPTS_MAX = 10
NEVER_AGAIN = 1 << 30  # attempts made, so that none follows, and none waits for an instance to return
NO_POLICY = RetryPolicy(attempts_max=ATTEMPTS_MAX)


def backoff_s(policy: RetryPolicy, retry: int, draw: float) -> float:
    """How long to wait before the `retry`-th retry (1, 2, ...): full jitter, `draw` in [0, 1)."""
    return draw * doubled(policy.backoff_base_s, policy.backoff_max_s, retry - 1)


PUSHBACK = b"grpc-retry-pushback-ms"
PUSHBACK_S_MAX = 300.0  # the request is held meanwhile; Envoy's bound for waits that servers ask for
_MILLISECONDS = re.compile(rb"0|[1-9][0-9]{0,9}").fullmatch


def pushback_s(said: bytes) -> float | None:
    """How long a gRPC server wants the next attempt to wait; None where it wants none (gRFC A6): what is
    negative, unparsable or there twice says so. A longer wait is for the caller to decide about."""
    wait_s = int(said) / 1000 if _MILLISECONDS(said) else PUSHBACK_S_MAX + 1
    return wait_s if wait_s <= PUSHBACK_S_MAX else None


SAVED_MIN = 10.0  # a burst, also where few requests are under way


class RequestCounts(Protocol):
    """Counters of one split of a route: requests ever begun, and those under way, retries included."""

    requests: int
    active: int


class RetryBudget:
    """Retries of one route, in number as well as under way: a total outage must not double the load.

    Both shares are of requests that are not retries, so that with 20 percent the load grows by a fifth at
    most. What is under way would not be enough: retries are often quicker than what they repeat. Shares that
    were not used are kept for a burst: as many as may be under way at once.
    """

    __slots__ = ("_least", "_percent", "_saved", "_seen", "running")

    def __init__(self, policy: RetryPolicy = NO_POLICY) -> None:
        self._percent = policy.budget_percent
        self._least = policy.budget_min
        self._saved = 0.0  # retries that may be made
        self._seen: dict[RequestCounts, int] = {}  # requests begun, at the last look; one for each split
        self.running = 0  # requests that are being retried

    def has_room(self, counted: RequestCounts, *, retrying: bool) -> bool:
        """For one more attempt, of a request that is being retried already or not."""
        allowed = (counted.active - self.running) * self._percent / 100
        begun = counted.requests - self._seen.get(counted, 0)
        self._seen[counted] = counted.requests
        self._saved = min(max(SAVED_MIN, allowed), self._saved + begun * self._percent / 100)
        if self.running - retrying < self._least:
            return True
        return self._saved >= 1.0 and (retrying or self.running < int(allowed))

    def spend(self) -> None:
        """An attempt more is made."""
        self._saved = max(0.0, self._saved - 1.0)
