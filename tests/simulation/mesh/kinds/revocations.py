"""What the steps that revoke instances have in common: docs/operating/leaked-secret.md."""

import random

from ...system.kernel import KERNEL, sleep
from ..access import PUSH_S
from ..application import Instance
from ..hosts import Host
from ..world import World


def is_registered(world: World, shell: Host, instance: Instance, flag: str = "consistent") -> bool:
    """False also without an answer."""
    path = f"/v1/health/service/{instance.service}?{flag}"
    answer = world.cluster.ask(shell, "GET", path, is_told=False)
    return answer.status == 200 and any(row["Service"]["ID"] == instance.id for row in answer.body)


def cast_out(world: World, instance: Instance) -> None:
    """The instance is compromised, so it runs on. Before the mesh must heal, the operator removes it."""
    cluster = world.cluster
    host = instance.host
    cluster.instances.remove(instance)
    cluster.rights.revoked[instance] = None
    instance.sidecar.may_fail = True
    world.promises.strike(instance)
    world.promises.access.outcasts.append(instance)

    def is_deregistered() -> bool:
        return cluster.ask(host, "PUT", f"/v1/agent/service/deregister/{instance}").status in (200, 404)

    def clean_up() -> None:
        if instance in world.promises.access.removals and instance not in cluster.rights.restored_rows:
            sleep(PUSH_S)  # its machine may only now reach the servers again
            _check_gone(world, cluster.servers[0].host, instance)
        for unit in (instance.sidecar, instance.application):
            unit.stop()
            host.units.remove(unit)
        if any(unit.host is host for unit in cluster.nodes):
            world.require(is_deregistered, f"{instance} is deregistered", 120, 5)
        del cluster.rights.revoked[instance]

    world.chores.append(clean_up)


def replace(world: World, draw: random.Random, instances: list[Instance]) -> None:
    """Sees to it that their services have an instance by the time the mesh must heal."""
    cluster = world.cluster

    def deploy() -> None:
        for instance in instances:
            if not cluster.instances_of(instance.service):
                cluster.deploy(cluster.shell(draw), instance.service, instance.version)

    world.chores.append(deploy)


def on_revoked(world: World, shell: Host, instances: list[Instance], unconfirmed: list[str] | None) -> None:
    for instance in instances:
        world.promises.on_access_removed(instance, unconfirmed)
        _check_gone(world, shell, instance)


def wait_for_push(world: World) -> list[str]:
    """After a revocation that waits for no confirmation. Returns the instances that may not know of it."""
    began = KERNEL.now
    sleep(PUSH_S)
    return [
        running.id
        for running in world.application.instances.values()
        if not (world.contact.is_steady(running.host) and world.promises.is_sound(running, began))
    ]


def _check_gone(world: World, shell: Host, instance: Instance) -> None:
    is_back = shell.boot and is_registered(world, shell, instance)
    world.check(not is_back, "access", f"{instance} is in the catalog after its revocation")
