"""The registry's rate limits. Sans-IO."""

from weft.kernel.token_bucket import Buckets

BUCKETS_MAX = 65_536  # keys in one table, at some 200 bytes each


class RateLimit(Buckets):
    """One token bucket per key. Times are monotonic seconds."""

    def __init__(self, per_s: float, burst: float, buckets_max: int = BUCKETS_MAX) -> None:
        super().__init__(per_s, burst, buckets_max)

    def take(self, key: str, now: float) -> bool:
        return self.get(key, now).take(1, now) == 1
