"""When to refetch a remote key set, and when it expires. Times are monotonic seconds. Sans-IO."""

import math

from weft.mesh_client.renewal import backoff_s

PAUSE_S_MIN = 1.0  # the shortest refresh interval, whatever the configuration says
# The minimum pause between two fetches that tokens with unknown keys trigger, since anybody can make such a
# token. It is short, because tokens with a provider's new key are refused during the pause.
MISSED_PAUSE_S = 10.0
SPREAD_SHARE = 0.1  # jitter, as a share of the cache duration, to spread the sidecars' fetches
# Keys stay valid this long after the last successful fetch. A provider issues no tokens while it is down, and
# its earlier tokens live for hours at most.
STALE_S_MAX = 24 * 3600.0


class RefreshSchedule:
    """Decides when to fetch one remote JWKS again. The first fetch is due at once."""

    def __init__(self) -> None:
        self.due = -math.inf
        self.failures = 0
        self._is_missed = False  # an unknown key has asked for the next fetch
        self._paused_until = -math.inf
        self._fetched_at = math.inf

    def on_success(self, now: float, cache_s: float, jitter: float) -> None:
        """Schedules the next refresh after a successful fetch. `jitter` is a random number in [0, 1)."""
        self.failures = 0
        self._fetched_at = now
        if self._is_missed:
            self._pause(now)
        self.due = now + max(PAUSE_S_MIN, cache_s * (1.0 - SPREAD_SHARE * jitter))

    def on_failure(self, now: float, retries: int, cache_s: float, jitter: float) -> None:
        """Schedules the next fetch with back-off. After `retries` failures, a minimum pause applies too."""
        self.failures += 1
        self._pause(now)
        wait_s = backoff_s(self.failures, jitter)
        if self.failures > retries:
            wait_s = max(wait_s, PAUSE_S_MIN, min(cache_s, MISSED_PAUSE_S))
        self.due = now + wait_s

    def _pause(self, now: float) -> None:
        self._is_missed = False
        self._paused_until = now + MISSED_PAUSE_S

    def on_unknown_key(self, now: float) -> bool:
        """Brings the next fetch forward, because a token names an unknown key that may be new.

        Returns False if a fetch is already due or was already brought forward.
        """
        if self._is_missed or self.due <= now:
            return False
        self._is_missed = True
        self.due = min(self.due, self._paused_until)
        return True

    def expects_keys(self, now: float) -> bool:
        """Whether a fetch is due or under way, and the last one has not failed."""
        return self.due <= now and not self.failures

    def is_stale(self, now: float) -> bool:
        return now - self._fetched_at > STALE_S_MAX
