"""Chooses the upstreams that fit a proxy's budget. The largest ones lose their place first."""

from collections.abc import Mapping
from typing import NamedTuple

from weft.proxy_rules.budget import Cost


class Demand(NamedTuple):
    """What one upstream needs. Upstreams share their targets."""

    routes: Cost
    targets: Mapping[str, int]  # by id, the bytes with its endpoints

    def beyond(self, held: Mapping[str, int]) -> Cost:
        sizes = [size for name, size in self.targets.items() if name not in held]
        return self.routes.plus(Cost(sum(sizes), 0, len(sizes)))


def misfits(demands: Mapping[str, Demand], budget: Cost) -> set[str]:
    """The names of those that must be left out."""
    held = {name: size for it in demands.values() for name, size in it.targets.items()}
    routes = Cost(*map(sum, zip(*(it.routes for it in demands.values()), strict=True)))
    if Demand(routes, held).beyond({}).share_of(budget) <= 1:
        return set()
    spent, held, left_out = Cost(), {}, set()
    for name, it in sorted(demands.items(), key=lambda it: (it[1].beyond({}).share_of(budget), it[0])):
        more = spent.plus(it.beyond(held))
        if more.share_of(budget) > 1:
            left_out.add(name)
        else:
            spent = more
            held.update(it.targets)
    return left_out
