"""Likelihood-ratio tests of how surprising a count of calls is, so that noise causes no rollback. Sans-IO.

A surprise of s means that chance gives such a result with a probability of about exp(-s) at most. That holds
for few calls too, unlike standard deviations. A result on the good side is no surprise.
"""

import math

from ...measurements.calls import Share

FAINT = 0.15  # about half a standard deviation
LIKELY = math.log(100)  # enough for a test that runs once
CERTAIN = math.log(1_000_000)  # enough for a test that runs every second


def surprise_of_count(count: float, expected: float) -> float:
    return _deviance(count, expected) if count > expected else 0.0


def surprise_of_share(new: Share, limit: float) -> float:
    """Compares a share of bad calls with one that is known exactly."""
    if new.value <= limit:
        return 0.0
    return _deviance(new.bad, new.calls * limit) + _deviance(new.good, new.calls * (1 - limit))


def surprise_of_shares(bad: float, calls: int, old: Share) -> float:
    """Compares two shares of bad calls, both of which vary by chance."""
    if not (calls and old.calls) or bad / calls <= old.value:
        return 0.0
    share = (bad + old.bad) / (calls + old.calls)
    samples = (bad, calls), old
    return sum(
        _deviance(own, total * share) + _deviance(total - own, total * (1 - share)) for own, total in samples
    )


def surprise_of_loss(count: float, span_s: float, old_count: float, old_span_s: float) -> float:
    """Compares two rates, both of which vary by chance."""
    rate = (count + old_count) / (span_s + old_span_s)
    if count >= rate * span_s:
        return 0.0
    return _deviance(count, rate * span_s) + _deviance(old_count, rate * old_span_s)


def _deviance(count: float, expected: float) -> float:
    if count <= 0:
        return expected
    return count * math.log(count / expected) - count + expected if expected > 0 else math.inf
