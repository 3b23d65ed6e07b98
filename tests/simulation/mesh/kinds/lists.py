"""The lists of the machines, and machines that the servers drop: docs/operating/joining.md."""

import random

from ...system.kernel import sleep
from ...system.network import NETWORK
from ..access import is_stored, unconfirmed_by
from ..cluster import NotPossible
from ..steps import fault, operation
from ..world import World
from . import revocations
from .faults import cut_off, instances_on
from .services import any_instance

DROPPED_S = 200.0  # the servers drop an ephemeral node after three minutes of silence


@operation()
def take_off_list(world: World, draw: random.Random) -> None:
    """That revokes the service's instances on the machine. One whose token still works may return."""
    cluster = world.cluster
    chosen = any_instance(world, draw)
    host = chosen.host
    service = chosen.service
    if not cluster.rights.admit(host, service):
        raise NotPossible
    shell = cluster.shell(draw)
    if any(unit.host is host for unit in cluster.agents) and shell is not host and draw.random() < 0.3:
        cut_off(world, draw, host)
    instances = [running for running in cluster.instances_on(host) if running.service == service]
    instances = [running for running in instances if not cluster.rights.may_return(running)]
    for instance in instances:
        revocations.cast_out(world, instance)
    revocations.replace(world, draw, instances)
    cluster.rights.doubt_list(host, service)
    path = f"/v1/operator/machine/{host}"
    if draw.random() < 0.3:
        if cluster.ask(shell, "PUT", path, {"Remove": [service]}).status != 200:
            return
        unconfirmed = revocations.wait_for_push(world)
    elif is_stored(done := shell.run(f"weft machine remove {host} {service}")):
        unconfirmed = unconfirmed_by(done)
    else:
        return
    cluster.rights.on_unlisted(host, service)
    revocations.on_revoked(world, shell, instances, unconfirmed)


@fault(weight=0.5)
def drop_node(world: World, draw: random.Random) -> None:
    """A node leaves the catalog, but nobody has revoked it. So its instances return by themselves."""
    cluster = world.cluster
    agents = [unit for unit in cluster.agents if unit.host.boot and cluster.instances_on(unit.host)]
    if not agents:
        raise NotPossible
    host = (agent := draw.choice(agents)).host
    world.is_calm = False
    world.promises.strike(*instances_on(world, host))
    if "--ephemeral" not in agent.command:
        cluster.ask(cluster.shell(draw), "PUT", "/v1/catalog/deregister", {"Node": host.name})
        return
    others = [
        unit.host for other_cluster in world.clusters for unit in other_cluster.nodes if unit is not agent
    ]
    pairs = [pair for other in others for pair in ((host, other), (other, host))]

    def mend() -> None:
        world.say(f"# {host} has its network again")
        for pair in pairs:
            NETWORK.cuts.remove(pair)

    world.say(f"# {host} loses its network")
    NETWORK.cuts.extend(pairs)
    world.strike(DROPPED_S + 10, mend)
    sleep(DROPPED_S)
