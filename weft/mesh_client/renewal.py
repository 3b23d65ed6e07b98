"""Sans-IO. When to renew a certificate, and how long to wait after a failure."""

from ..kernel.backoff import doubled, jittered
from ..kernel.limits import CLOCK_SKEW_S

RENEW_FROM, RENEW_BEFORE = 1 / 3, 1 / 2  # share of the certificate's remaining life at its receipt

ROTATION_SPREAD_S = 60.0  # after a change of the root all sidecars renew within this, not all at once
ROTATION_SPREAD_SHARE = 1 / 4  # of what is left of a short-lived certificate, if that is less

BACKOFF_BASE_S = 0.2  # a restarted registry is back within a second or two
BACKOFF_MAX_S = 10.0  # and after a longer outage all sidecars are back within this
URGENT_BACKOFF_S = 0.5
URGENT_BACKOFF_SHARE = 1 / 5  # of the time until a certificate's end, or since it

PATIENCE_SHARE = 1 / 5  # of what is left of a certificate: each of five servers gets its turn
PATIENCE_MIN_S = 1.0  # a handshake and a signature

SKEW_PAUSE_MIN_S = 5.0
SKEW_PAUSE_MAX_S = 300.0  # the CA records 4,096 certificates of one instance: enough for two weeks of these


def renewal_at(received_at: float, not_after: float, draw: float) -> float:
    """When to ask for the next certificate: after a third and before half of what was left of this one
    when it came. `draw` in [0, 1) spreads instances that started together.

    Counted from the receipt, not from notBefore, which is backdated against clock skew: with a life of a
    minute, half of the written life may be over on arrival.
    """
    life = max(0.0, not_after - received_at)
    return received_at + life * (RENEW_FROM + (RENEW_BEFORE - RENEW_FROM) * draw)


def renewal_after_rotation(now: float, not_after: float, draw: float) -> float:
    """When to ask for the next certificate once another root signs than the one that signed ours.

    Ours stays good until it expires: the old root is trusted that long. But the sooner all are renewed, the
    less depends on the old one. `draw` in [0, 1) spreads them.
    """
    left = max(0.0, not_after - now)
    return now + draw * min(ROTATION_SPREAD_S, left * ROTATION_SPREAD_SHARE)


def renewal_for_peers(now: float, issued_at: float, age_max_s: float, draw: float) -> float:
    """When to ask for the next certificate where peers refuse one that is older than `age_max_s`.

    A new peering finds many leaves overdue. These spread over the time that they have left.
    """
    refused_at = issued_at + age_max_s
    return max(renewal_at(issued_at, refused_at, draw), renewal_after_rotation(now, refused_at, draw))


def patience_s(now: float, not_after: float) -> float | None:
    """How long one server may take to renew a certificate. None once it has expired: haste is of no use."""
    return max(PATIENCE_MIN_S, (not_after - now) * PATIENCE_SHARE) if now < not_after else None


def backoff_s(failures: int, draw: float, longest_s: float = BACKOFF_MAX_S) -> float:
    """How long to wait after `failures` in a row (1, 2, ...): doubling, and between half and all of it."""
    return jittered(doubled(BACKOFF_BASE_S, longest_s, failures - 1), draw)


def renewal_backoff_s(failures: int, now: float, not_after: float, draw: float) -> float:
    """The wait after a failed renewal. It is short near the certificate's end, where a delay fails calls."""
    longest_s = max(URGENT_BACKOFF_S, abs(not_after - now) * URGENT_BACKOFF_SHARE)
    return backoff_s(failures, draw, min(BACKOFF_MAX_S, longest_s))


def is_valid_at(not_before: float, not_after: float, now: float) -> bool:
    return not_before <= now < not_after


def clock_ahead_s(not_before: float, not_after: float, now: float) -> float:
    """How far `now` is ahead of the CA that has just signed. The CA backdates by a tenth of the TTL."""
    return now - not_before - min(CLOCK_SKEW_S, (not_after - not_before) / 11)


def skew_pause_s(skewed_for_s: float, life_s: float) -> float:
    """The least time between two renewals while the clocks differ. A short fault is noticed to end soon."""
    return min(max(SKEW_PAUSE_MIN_S, skewed_for_s / 4), SKEW_PAUSE_MAX_S, life_s / 4)
