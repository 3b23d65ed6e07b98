"""Sans-IO. Local rate limits: token buckets, one for all callers of a limit or one for each."""

import math
from collections.abc import Sequence

from weft.kernel.token_bucket import Buckets
from weft.pb.mesh.v1 import mesh_pb2

from ..config.admission import RateLimit
from .match import http_match

CALLERS_MAX = 4096  # buckets of one limit; callers are proven identities, so there are not more by malice
WAIT_S_MAX = 2**31 - 1  # clients read Retry-After into 32 bits


def limit_of(said: mesh_pb2.RateLimit) -> RateLimit:
    return RateLimit(
        name=said.name,
        per_second=said.requests_per_second,
        burst=float(said.burst or max(1, math.ceil(said.requests_per_second))),
        match=http_match(said.match) if said.HasField("match") else None,
        per_caller=said.per_caller,
    )


class Limiter(Buckets):
    """One limit and its buckets."""

    def __init__(self, limit: RateLimit) -> None:
        super().__init__(limit.per_second, limit.burst, CALLERS_MAX)
        self.limit = limit


def refused_for(limiters: Sequence[Limiter], caller: str, now: float) -> tuple[Limiter, float] | None:
    """All must have a token, or none gives one: the limit in the way, and seconds until it lets one through.

    None: a token was taken from each, and the request may go on.
    """
    buckets = [limiter.of(caller if limiter.limit.per_caller else "", now) for limiter in limiters]
    for limiter, bucket in zip(limiters, buckets, strict=True):
        if wait := bucket.wait_s(now):
            return limiter, min(wait, WAIT_S_MAX)
    for bucket in buckets:
        bucket.tokens -= 1.0
    return None
