"""Allowing and denying calls: docs/guides/intentions.md."""

import random

from ..access import is_stored, unconfirmed_by
from ..cluster import EDGES
from ..steps import operation
from ..world import World


@operation(weight=3)  # most faults of access need one
def allow_or_deny(world: World, draw: random.Random) -> None:
    """Turns the access of an edge around."""
    caller, called = draw.choice(EDGES)
    if world.promises.is_allowed[world.cluster, caller, called] is False:
        _allow(world, draw, caller, called)
        return
    edge = (world.cluster, caller, called)
    command = draw.choice(("delete {} {}", "create {} {} --deny --replace")).format(caller, called)
    world.promises.before_access_changes(edge, may_allow=False)
    done = world.cluster.run(draw, f"weft intention {command}")
    if not is_stored(done):
        return
    world.promises.is_allowed[edge] = False
    world.promises.on_access_removed(edge, unconfirmed := unconfirmed_by(done))
    if unconfirmed != []:  # the manual's way to check again
        again = f"weft intention create {caller} {called} --deny --replace"
        if not world.cluster.run(draw, again).exit_code:
            world.promises.on_access_removed(edge)


def _allow(world: World, draw: random.Random, caller: str, called: str) -> None:
    edge = (world.cluster, caller, called)
    world.promises.before_access_changes(edge, may_allow=True)
    if not world.cluster.run(draw, f"weft intention create {caller} {called} --replace").exit_code:
        world.promises.is_allowed[edge] = True
