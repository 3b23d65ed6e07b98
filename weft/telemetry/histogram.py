"""Latency histograms. Sidecars fill them, and the registry adds them bucket by bucket.

Bucket i counts the calls of up to BOUNDS_S[i] seconds. The last bucket counts all longer calls.
Sidecars count by FINE_BOUNDS_S, which subdivide BOUNDS_S. Prometheus gets the coarse form.
"""

import math
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import accumulate, pairwise

# Upper bounds in seconds. A local hop takes well under 1 ms, and a slow call takes seconds.
BOUNDS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
_GROWTH_MAX = 1.1  # the largest ratio of adjacent fine bounds; it limits a quantile's error to 5 %


def _subdivide(bounds: Sequence[float]) -> Iterator[float]:
    for low, high in pairwise(bounds):
        steps = math.ceil(math.log(high / low, _GROWTH_MAX))
        yield from (low * (high / low) ** (step / steps) for step in range(steps))
    yield bounds[-1]


# Reports refer to these bounds by position, so the bounds must never change.
FINE_BOUNDS_S = tuple(_subdivide((0.0001, 0.00025, *BOUNDS_S, 25.0, 50.0, 100.0)))
FINE_BUCKETS = len(FINE_BOUNDS_S) + 1
_CUTS = (0, *(FINE_BOUNDS_S.index(bound) + 1 for bound in BOUNDS_S), FINE_BUCKETS)
# The value that represents each fine bucket: its harmonic mean, whose relative error is equal at both ends.
_MIDDLES_S = (
    FINE_BOUNDS_S[0],
    *(2 * low * high / (low + high) for low, high in pairwise(FINE_BOUNDS_S)),
    FINE_BOUNDS_S[-1],
)


def to_coarse_buckets(fine: Sequence[int]) -> list[int]:
    return [sum(fine[start:end]) for start, end in pairwise(_CUTS)]


def fine_quantiles_s(first: int, fine: Sequence[int], shares: Sequence[float]) -> list[float]:
    """Returns the quantiles `shares` (0 to 1) of the counts `fine`, which begin at bucket number `first`. The
    error is at most 5 % between 0.1 ms and 100 s."""
    ranks = list(accumulate(fine))
    return [_MIDDLES_S[first + bisect_left(ranks, share * ranks[-1])] for share in shares]
