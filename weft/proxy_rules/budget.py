"""Size limits for the routing configuration of one proxy and of one upstream."""

from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from weft.pb.mesh.v1 import mesh_pb2 as pb

from ..formats.regex import InvalidPattern, compile_pattern
from .routes import patterns_of
from .targets import RING_POINTS_MAX, RING_SIZE_DEFAULT
from .values import Unusable

_MIB = 1024 * 1024


class Cost(NamedTuple):
    """The size of a routing configuration. `routes` counts a route once per split and per mirror."""

    size_bytes: int = 0
    routes: int = 0
    targets: int = 0

    def plus(self, other: Cost) -> Cost:
        return Cost(self[0] + other[0], self[1] + other[1], self[2] + other[2])

    def share_of(self, budget: Cost) -> float:
        """Returns the largest fraction of `budget` that any field uses. Above 1 means over budget."""
        return max(self[0] / budget[0], self[1] / budget[1], self[2] / budget[2])

    def __str__(self) -> str:
        return f"{self.size_bytes // 1024:,} KiB, {self.routes:,} routes and {self.targets:,} targets"


PROXY_BUDGET = Cost(12 * _MIB, 32_768, 4096)
"""The limit for one proxy's routes, targets and endpoints."""

IMPORTS_BUDGET = Cost(*(limit // 2 for limit in PROXY_BUDGET))
"""The limit for all upstreams that lead to peers, so that peers cannot crowd out our own services."""

UPSTREAM_BUDGET = Cost(2 * _MIB, 4096, 512)
"""The limit for the routes and targets of one service, without its instances."""


def check_cost(cost: Cost, budget: Cost) -> None:
    if cost.share_of(budget) > 1:
        raise Unusable(f"exceeds the limit of {budget}; use fewer routes, nested splitters or header edits")


def check_rings(targets: Iterable[pb.Target]) -> None:
    """Raises Unusable if a service's hash rings are too large. A calling proxy blocks to build them."""
    maximum = UPSTREAM_BUDGET.targets * RING_SIZE_DEFAULT
    if sum(min(target.ring_size_min, RING_POINTS_MAX) for target in targets) > maximum:
        raise Unusable(
            f"its hash rings have over {maximum:,} points; lower MinimumRingSize, or use fewer subsets"
        )


def cost_of(routes: Iterable[pb.Route]) -> Cost:
    """Returns the routes' cost, including their compiled regexes. May stop early if over PROXY_BUDGET."""
    total = Cost()
    patterns = set[str]()
    for route in routes:
        total = total.plus(Cost(route.ByteSize(), len(route.splits) + len(route.mirrors)))
        for pattern in set(patterns_of(route.match)) - patterns:
            if total.share_of(PROXY_BUDGET) > 1:
                return total
            patterns.add(pattern)
            with suppress(InvalidPattern):
                total = total.plus(Cost(compile_pattern(pattern).size_bytes))
    return total
