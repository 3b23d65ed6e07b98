"""Picks the target of a request by the weights of its route's traffic split. Sans-IO."""

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate


class SplitWeights:
    """Divides the interval [0, 1) among the splits, in proportion to their weights."""

    __slots__ = ("_bounds",)

    def __init__(self, weights: Sequence[int]) -> None:
        """Requires at least one weight above 0."""
        total = sum(weights)
        self._bounds = [bound / total for bound in accumulate(weights)]

    def pick(self, point: float) -> int:
        """Returns the split that contains `point`, which is a random number or a sticky hash.

        If the weights shift gradually, most points keep their split.
        """
        return min(bisect_right(self._bounds, point), len(self._bounds) - 1)
