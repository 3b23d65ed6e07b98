"""Local rate limits. A limit has one shared token bucket, or one bucket per caller. Sans-IO."""

import math
from collections.abc import Sequence

from weft.kernel.token_bucket import Buckets
from weft.pb.mesh.v1 import mesh_pb2

from ..config.admission import RateLimit
from .match import match_of

CALLERS_MAX = 4096  # the most per-caller buckets of one limit; mesh callers cannot invent new names
WAIT_S_MAX = 2**31 - 1  # the largest Retry-After, since clients parse it as a 32-bit integer


def parse_limit(limit: mesh_pb2.RateLimit) -> RateLimit:
    return RateLimit(
        name=limit.name,
        per_second=limit.requests_per_second,
        burst=float(limit.burst or max(1, math.ceil(limit.requests_per_second))),
        match=match_of(limit),
        per_caller=limit.per_caller,
    )


class Limiter(Buckets):
    def __init__(self, limit: RateLimit) -> None:
        super().__init__(limit.per_second, limit.burst, CALLERS_MAX)
        self.limit = limit


def check_limits(limiters: Sequence[Limiter], caller: str, now: float) -> tuple[Limiter, float] | None:
    """Takes a token from every limiter and returns None. If any limiter is empty, takes no token, and returns
    that limiter with the seconds to wait."""
    buckets = [limiter.get(caller if limiter.limit.per_caller else "", now) for limiter in limiters]
    for limiter, bucket in zip(limiters, buckets, strict=True):
        if wait := bucket.wait_s(now):
            return limiter, min(wait, WAIT_S_MAX)
    for bucket in buckets:
        bucket.tokens -= 1.0
    return None
