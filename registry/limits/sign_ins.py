"""Limits the requests that anonymous callers can make one server send to an identity provider. Sans-IO.

Callers share an agent or a reverse proxy, and may forge `X-Forwarded-For`. So a request is charged to its
source, to the last hop that the source reports, and to the hop before that. Each level gets half the rate of
the one above it. A caller that forges hops can therefore use at most half of what its proxy gets.
"""

from collections.abc import Sequence

from weft.kernel.token_bucket import Bucket, Buckets

from .source import rate_limit_key

RATES_PER_S = (10.0, 1.0, 0.5, 0.25)  # of all callers, of a source, and of its two last hops
BURST_S = 60
BUCKETS_MAX = 4096  # per level


class SignInBudget:
    """Token buckets that limit sign-ins: in total, per source address, and per forwarded hop.

    Times are monotonic seconds. A `route` is the source address, followed by its `X-Forwarded-For` hops from
    the last to the first.
    """

    def __init__(self) -> None:
        self._levels = [Buckets(rate, rate * BURST_S, BUCKETS_MAX) for rate in RATES_PER_S]

    def take(self, route: Sequence[str], now: float) -> bool:
        buckets = self._buckets(route, now)
        if any(bucket.wait_s(now) for bucket in buckets):
            return False
        return all(bucket.take(1, now) for bucket in buckets)

    def refund(self, route: Sequence[str], now: float) -> None:
        """Returns to each of the route's buckets the token that `take` charged for a sign-in.

        Call it once the identity provider has authenticated the caller.
        """
        for bucket, per_s in zip(self._buckets(route, now), RATES_PER_S, strict=True):
            bucket.tokens = min(bucket.tokens + 1, per_s * BURST_S)

    def _buckets(self, route: Sequence[str], now: float) -> list[Bucket]:
        return [level.get(" ".join(route[:depth]), now) for depth, level in enumerate(self._levels)]


def request_route(source: str, forwarded_for: str) -> list[str]:
    hops = forwarded_for.split(",")[::-1][: len(RATES_PER_S) - 2]
    return [source, *(rate_limit_key(hop.strip()[:64]) for hop in hops)]
