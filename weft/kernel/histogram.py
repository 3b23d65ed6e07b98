"""Latency as sidecars count it and the registry adds it up: calls by how long they took.

Entry i of a histogram counts calls of up to BOUNDS_S[i] seconds, the last entry those that took longer. Both
sides hold the same bounds: two histograms are added entry by entry.

Sidecars count by FINE_BOUNDS_S, which subdivide BOUNDS_S. Prometheus and older versions get the coarse form.
"""

import math
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import accumulate, pairwise

# Upper bounds, seconds: a local hop is well under 1 ms, a slow call seconds.
BOUNDS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
_GROWTH_MAX = 1.1  # from one fine bound to the next, so the middle is within 5 % of both


def _subdivided(bounds: Sequence[float]) -> Iterator[float]:
    for low, high in pairwise(bounds):
        steps = math.ceil(math.log(high / low, _GROWTH_MAX))
        yield from (low * (high / low) ** (step / steps) for step in range(steps))
    yield bounds[-1]


# Reports name these by position, so they never change.
FINE_BOUNDS_S = tuple(_subdivided((0.0001, 0.00025, *BOUNDS_S, 25.0, 50.0, 100.0)))
FINE_BUCKETS = len(FINE_BOUNDS_S) + 1
_CUTS = (0, *(FINE_BOUNDS_S.index(bound) + 1 for bound in BOUNDS_S), FINE_BUCKETS)
# The harmonic mean has the same relative error at both ends of a bucket.
_MIDDLES_S = (
    FINE_BOUNDS_S[0],
    *(2 * low * high / (low + high) for low, high in pairwise(FINE_BOUNDS_S)),
    FINE_BOUNDS_S[-1],
)


def coarsened(fine: Sequence[int]) -> list[int]:
    """The same calls by BOUNDS_S."""
    return [sum(fine[start:end]) for start, end in pairwise(_CUTS)]


def fine_quantiles_s(first: int, fine: Sequence[int], shares: Sequence[float]) -> list[float]:
    """Quantiles of the fine buckets from `first` on, in seconds: within 5 % from 0.1 ms to 100 s."""
    ranks = list(accumulate(fine))
    return [_MIDDLES_S[first + bisect_left(ranks, share * ranks[-1])] for share in shares]


def quantile_s(buckets: Sequence[int], share: float) -> float:
    """How long at most the fastest `share` (0 to 1) of the calls took, in seconds; 0.0 where there are none.

    Calls are taken to lie evenly within their entry, as Prometheus does. Of those beyond the last bound no
    more is known than the bound.
    """
    rank = share * sum(buckets)
    if not rank:
        return 0.0
    below = 0
    for upto, count, low, high in zip(
        accumulate(buckets), buckets, (0.0, *BOUNDS_S), (*BOUNDS_S, BOUNDS_S[-1]), strict=False
    ):
        if upto >= rank:
            return low + (high - low) * (rank - below) / count
        below = upto
    return BOUNDS_S[-1]
