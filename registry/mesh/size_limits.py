"""Chooses the upstreams that fit the size limits of a proxy's configuration. Drops the largest first."""

from collections.abc import Mapping
from typing import NamedTuple

from weft.proxy_rules.budget import Cost


class UpstreamCost(NamedTuple):
    """How much one upstream adds to the size of a proxy's configuration.

    A target that several upstreams share counts once.
    """

    routes: Cost
    targets: Mapping[str, int]  # target id -> size in bytes, including endpoints

    def added_cost(self, counted: Mapping[str, int]) -> Cost:
        sizes = [size for name, size in self.targets.items() if name not in counted]
        return self.routes.plus(Cost(sum(sizes), 0, len(sizes)))


def spare_bytes(demands: Mapping[str, UpstreamCost], budget: Cost) -> int:
    """Returns how many bytes of `budget` the upstreams leave unused, or -1 if they do not fit."""
    if not demands:
        return budget.size_bytes
    counted = {name: size for demand in demands.values() for name, size in demand.targets.items()}
    routes = Cost(*map(sum, zip(*(demand.routes for demand in demands.values()), strict=True)))
    total = UpstreamCost(routes, counted).added_cost({})
    return budget.size_bytes - total.size_bytes if total.share_of(budget) <= 1 else -1


def upstreams_over_budget(demands: Mapping[str, UpstreamCost], budget: Cost) -> set[str]:
    if spare_bytes(demands, budget) >= 0:
        return set()
    spent = Cost()
    counted = dict[str, int]()
    left_out = set()
    for name, demand in sorted(
        demands.items(), key=lambda item: (item[1].added_cost({}).share_of(budget), item[0])
    ):
        more = spent.plus(demand.added_cost(counted))
        if more.share_of(budget) > 1:
            left_out.add(name)
        else:
            spent = more
            counted.update(demand.targets)
    return left_out
