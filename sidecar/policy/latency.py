"""Finds the instances of a pool that answer more slowly than the median one. Sans-IO.

An instance is slow while the mean of its good answers, on a logarithmic scale, exceeds the median instance's
by more than chance explains. So equal instances get equal shares, and one that is faster than the median,
perhaps because it does no work, gains nothing. The more the latencies vary, the more answers it takes.

Evidence fades with each answer of the pool. A slow instance gets no calls until chance could explain it
again, and then a few. That holds its share at a few per cent, and finds out when it has recovered.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import exp, inf, log, sqrt
from statistics import median_high, median_low

SAMPLES_PER_S = 100  # a busier pool skips answers, to save time
MEMORY = 60  # an instance with an equal share is judged by about so many answers
FLOOR_S = 0.002  # added to each latency, so that a longer cable makes no difference
SLOWER_MIN = log(1.3)
EXCESS_MAX = log(16)  # one answer counts as at most this much slower or quicker than the median
DEVIATIONS = 2.0
VARIANCE_MIN = 1.0  # also in a pool that seems steady, since its next call may be a long one
PRIOR_ANSWERS = 1.5  # each instance is presumed to have given so many answers like the median one


@dataclass(slots=True)
class Timings:
    """Fading sums over one instance's answers."""

    count: float = 0.0
    total: float = 0.0  # of the logarithms of their latencies
    answered_at: float = -inf

    @property
    def mean(self) -> float:
        return self.total / self.count


class Latencies:
    """The median latency of one pool, against which its instances are measured."""

    def __init__(self) -> None:
        self._median: float | None = None  # None until two instances have answered
        self._variance = VARIANCE_MIN  # of the answers of one instance
        self._count = 0
        self._unfaded = 0  # the answers since `slownesses`
        self._answers = 0  # since the last tick
        self.stride = 1  # one in so many answers is recorded; sampling by time would favour the slow ones

    def tick(self) -> None:
        """Called each second."""
        self.stride = max(1, self._answers // SAMPLES_PER_S)
        self._answers = 0

    def record(self, timings: Timings, started: float, ended: float) -> None:
        """Records a good answer. Calls that overlap count once, since one pause delays them all."""
        self._answers += self.stride
        if started < timings.answered_at:
            return
        timings.answered_at = ended
        value = log(max(ended - started, 0.0) + FLOOR_S)
        if self._median is not None:
            value = _clamp(value, self._median - EXCESS_MAX, self._median + EXCESS_MAX)
        if timings.count:
            self._count = min(self._count + 1, MEMORY)
            self._variance += ((value - timings.mean) ** 2 - self._variance) / self._count
        self._unfaded += 1
        timings.count += 1
        timings.total += value

    def slownesses(self, instances: Sequence[Timings]) -> list[float]:
        """Returns how many times slower than the median each instance is, or 1. Fades their evidence."""
        variance = max(self._variance, VARIANCE_MIN)
        kept = exp(-self._unfaded / (MEMORY * variance * len(instances)))
        self._unfaded = 0
        for timings in instances:
            timings.count *= kept
            timings.total *= kept
        means = [timings.mean for timings in instances if timings.count]
        if len(means) < 2:
            return [1.0] * len(instances)
        # Any value between the two middle instances is a median. The one nearest to the last median tells
        # whether one of two instances has become slower, or the other one faster.
        last = -inf if self._median is None else self._median
        median = self._median = _clamp(last, median_low(means), median_high(means))
        return [_slowness(timings, median, variance) for timings in instances]


def _slowness(timings: Timings, median: float, variance: float) -> float:
    presumed = timings.count + PRIOR_ANSWERS
    excess = (timings.total - timings.count * median) / presumed
    is_slow = excess - DEVIATIONS * sqrt(variance / presumed) > SLOWER_MIN
    return exp(timings.mean - median) if is_slow else 1.0


def _clamp(value: float, low: float, high: float) -> float:
    return min(max(value, low), high)
