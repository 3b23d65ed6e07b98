"""Token buckets. Times are seconds of one monotonic clock. Sans-IO."""


class Bucket:
    """Gains `per_s` tokens a second, up to `burst`. It starts full."""

    __slots__ = ("_burst", "_filled_at", "_per_s", "tokens")

    def __init__(self, per_s: float, burst: float, now: float) -> None:
        self._per_s = per_s
        self.tokens = self._burst = burst
        self._filled_at = now

    def take(self, wanted: int, now: float) -> int:
        """Takes up to `wanted` whole tokens, and returns how many it took."""
        self._refill(now)
        taken = wanted if self.tokens >= wanted else int(self.tokens)
        self.tokens -= taken
        return taken

    def wait_s(self, now: float) -> float:
        self._refill(now)
        return 0.0 if self.tokens >= 1.0 else (1.0 - self.tokens) / self._per_s

    def _refill(self, now: float) -> None:
        if now > self._filled_at:
            self.tokens = min(self._burst, self.tokens + (now - self._filled_at) * self._per_s)
            self._filled_at = now


class Buckets:
    """One bucket per key. A full table drops the least recently used one, which has most likely refilled."""

    def __init__(self, per_s: float, burst: float, buckets_max: int) -> None:
        self._per_s = per_s
        self._burst = burst
        self._buckets_max = buckets_max
        self._buckets: dict[str, Bucket] = {}  # the most recently used one is last

    def get(self, key: str, now: float) -> Bucket:
        bucket = self._buckets.pop(key, None)
        if bucket is None:
            if len(self._buckets) >= self._buckets_max:
                del self._buckets[next(iter(self._buckets))]
            bucket = Bucket(self._per_s, self._burst, now)
        self._buckets[key] = bucket
        return bucket

    def __len__(self) -> int:
        return len(self._buckets)
