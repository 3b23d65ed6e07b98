"""When to renew a certificate, and how long to wait after a failure. Sans-IO."""

from ..kernel.backoff import exponential_delay, with_jitter
from ..kernel.limits import CLOCK_SKEW_S

# The renewal window, as fractions of the lifetime left at receipt.
RENEW_FROM = 1 / 3
RENEW_BEFORE = 1 / 2


ROTATION_SPREAD_S = 60.0  # after a root rotation, the sidecars spread their renewals over this time
ROTATION_SPREAD_SHARE = 1 / 4  # caps that spread at this share of the certificate's remaining life

BACKOFF_BASE_S = 0.2  # the first retry delay; a restarted registry is back within a second or two
BACKOFF_MAX_S = 10.0  # after a longer outage, all sidecars reconnect within this time
URGENT_BACKOFF_S = 0.5
URGENT_BACKOFF_SHARE = 1 / 5  # caps the back-off at this share of the time until or since expiry

# An attempt times out after this share of the certificate's remaining life, so that five servers get a turn.
TIMEOUT_SHARE = 1 / 5
TIMEOUT_MIN_S = 1.0  # the shortest time-out of an attempt: enough for a handshake and a signature

SKEW_PAUSE_MIN_S = 5.0
# The longest pause between renewals under clock skew. At this pace, an instance takes two weeks to reach the
# 4,096 certificates that the CA records for it.
SKEW_PAUSE_MAX_S = 300.0


def renewal_at(received_at: float, not_after: float, random: float) -> float:
    """Returns when to renew: after a third to a half of the lifetime left at receipt. `random` in [0, 1)
    spreads instances that started together. The lifetime does not count from notBefore, which is backdated
    against clock skew: half of a one-minute lifetime could be over on arrival."""
    life = max(0.0, not_after - received_at)
    return received_at + life * (RENEW_FROM + (RENEW_BEFORE - RENEW_FROM) * random)


def renewal_after_rotation(now: float, not_after: float, random: float) -> float:
    """Returns the renewal time after a new root has begun to sign. `random` in [0, 1) spreads the sidecars.

    The old root stays trusted until our leaf expires, but an early renewal leaves less that depends on it.
    """
    left = max(0.0, not_after - now)
    return now + random * min(ROTATION_SPREAD_S, left * ROTATION_SPREAD_SHARE)


def renewal_for_peers(now: float, issued_at: float, age_max_s: float, random: float) -> float:
    """Returns the renewal time if peers refuse leaves older than `age_max_s`.

    A new peering makes many leaves overdue at once. Their renewals spread over their remaining time.
    """
    refused_at = issued_at + age_max_s
    return max(renewal_at(issued_at, refused_at, random), renewal_after_rotation(now, refused_at, random))


def attempt_timeout_s(now: float, not_after: float) -> float | None:
    """Returns the time-out of one renewal attempt. An expired certificate gets no time-out (None)."""
    return max(TIMEOUT_MIN_S, (not_after - now) * TIMEOUT_SHARE) if now < not_after else None


def backoff_s(failures: int, random: float, longest_s: float = BACKOFF_MAX_S) -> float:
    """Returns the pause after `failures` failures in a row, counted from 1."""
    return with_jitter(exponential_delay(BACKOFF_BASE_S, longest_s, failures - 1), random)


def renewal_backoff_s(failures: int, now: float, not_after: float, random: float) -> float:
    """The wait after a failed renewal. It is short near the certificate's end, where a delay fails calls."""
    longest_s = max(URGENT_BACKOFF_S, abs(not_after - now) * URGENT_BACKOFF_SHARE)
    return backoff_s(failures, random, min(BACKOFF_MAX_S, longest_s))


def is_valid_at(not_before: float, not_after: float, now: float) -> bool:
    return not_before <= now < not_after


def clock_ahead_s(not_before: float, not_after: float, now: float) -> float:
    """Estimates how far our clock is ahead of the CA's, from a certificate that the CA has just signed. The
    CA backdates notBefore by a tenth of the TTL (an eleventh of the validity), at most CLOCK_SKEW_S."""
    return now - not_before - min(CLOCK_SKEW_S, (not_after - not_before) / 11)


def skew_pause_s(skewed_for_s: float, life_s: float) -> float:
    """The least time between renewals while our clock differs from the CA's. It starts small, so that a
    quickly corrected clock is noticed."""
    return min(max(SKEW_PAUSE_MIN_S, skewed_for_s / 4), SKEW_PAUSE_MAX_S, life_s / 4)
