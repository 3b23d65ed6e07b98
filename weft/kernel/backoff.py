"""Exponential back-off. The caller supplies the limits and the random number. Sans-IO."""

_DOUBLINGS_MAX = 32  # keeps the power from overflowing in a long outage


def exponential_delay(pause_s: float, longest_s: float, times: int = 1) -> float:
    return min(longest_s, pause_s * 2.0 ** min(times, _DOUBLINGS_MAX))


def opening_timeout_s(first_s: float, longest_s: float, failures: int, servers: int) -> float:
    """Returns the time-out for connecting to a server, after `failures` failed attempts.

    It starts short, to get past a dead server, and doubles each time that all servers have failed.

    A starting server gets a whole fleet's connections at once. If clients gave up before their turn and
    dialled again, it would spend all its time on abandoned ones, and never finish any.
    """
    return exponential_delay(first_s, longest_s, failures // servers)


def with_jitter(pause_s: float, random: float) -> float:
    """Returns 50 to 100 % of the pause, so that clients do not retry together. `random` is in [0, 1)."""
    return pause_s * (0.5 + 0.5 * random)
