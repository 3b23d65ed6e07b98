"""Deploying, scaling, draining and maintaining instances: docs/guides/services.md."""

import random

from ...system.kernel import sleep
from ..application import NO_FLAW, Flaw, Instance
from ..cluster import UPSTREAMS, NotPossible
from ..steps import operation
from ..world import World

LONG_CALLS = Flaw(delay_s=1.2)  # so that some are open when a drain begins
INSTANCES_MAX = 6


def any_instance(world: World, draw: random.Random) -> Instance:
    instances = [it for it in world.cluster.instances if it.host.boot]
    if not instances:
        raise NotPossible
    return draw.choice(instances)


def before_leaving(world: World, instance: Instance) -> None:
    """Only in a calm mesh do the callers learn in time that an instance leaves."""
    (world.promises.disturb if world.is_calm else world.promises.strike)(instance)


@operation()
def scale(world: World, draw: random.Random) -> None:
    cluster = world.cluster
    service = draw.choice(sorted(UPSTREAMS))
    instances = [it for it in cluster.instances_of(service) if it.host.boot]
    if len(instances) > 1 and (draw.random() < 0.5 or len(cluster.instances) >= INSTANCES_MAX):
        before_leaving(world, instance := draw.choice(instances))
        cluster.retire(instance)
    elif len(cluster.instances) < INSTANCES_MAX:
        cluster.deploy(cluster.shell(draw), service)
    else:
        raise NotPossible


@operation()
def deploy(world: World, draw: random.Random) -> None:
    """Replaces an instance by a new one, which may take its ports."""
    old = any_instance(world, draw)
    before_leaving(world, old)
    old.cluster.retire(old)
    host = old.host if old.host.boot and draw.random() < 0.5 else old.cluster.shell(draw)
    old.cluster.deploy(host, old.service, old.version)


@operation()
def restart_sidecar(world: World, draw: random.Random) -> None:
    instance = any_instance(world, draw)
    before_leaving(world, instance)
    instance.sidecar.restart()


@operation()
def restart_node(world: World, draw: random.Random) -> None:
    """Restarts an agent or a server, as an upgrade does. That costs no call."""
    unit = draw.choice(world.cluster.nodes)
    world.is_calm = False
    unit.restart()


def _take_out(world: World, instance: Instance, command: str) -> bool:
    """Runs a command that begins maintenance, which ends before the mesh must heal."""

    def end_maintenance() -> None:
        """An instance that has stopped in maintenance stays registered until then."""
        world.promises.access.before_putting_back(instance)
        command = f"weft maint --disable --service {instance}"

        def has_ended() -> bool:
            if instance.host.is_retired:
                return True
            done = instance.host.run(command)
            is_gone = instance not in instance.cluster.instances and "(404)" in done.errors
            return not done.exit_code or is_gone

        world.require(has_ended, f"`{command}` succeeds", 120, 5)
        instance.is_in_maintenance = False

    before_leaving(world, instance)
    instance.is_in_maintenance = True
    world.chores.append(end_maintenance)
    supervisor = instance.sidecar.process
    done = instance.host.run(command)
    if not done.exit_code:
        if "drain" in command:  # the next start ends a drain
            world.promises.access.on_taken_out(instance, lambda: instance.sidecar.process is supervisor)
        elif "maint" in command:
            world.promises.access.on_taken_out(instance)
    return not done.exit_code


@operation()
def maintain(world: World, draw: random.Random) -> None:
    instance = any_instance(world, draw)
    _take_out(world, instance, f"weft maint --enable --service {instance}")


@operation()
def drain(world: World, draw: random.Random) -> None:
    """Restarts an application as `weft drain --help` says."""
    instance = any_instance(world, draw)
    if instance.flaw == NO_FLAW and not world.notes.get(f"trials of {instance.service}"):
        instance.flaw = LONG_CALLS
        sleep(LONG_CALLS.delay_s)
    is_drained = _take_out(world, instance, f"weft drain {instance} --drain-timeout 10s --keep")
    if instance.flaw == LONG_CALLS:
        instance.flaw = NO_FLAW
    if is_drained:
        instance.application.stop()
        sleep(draw.uniform(0, 3))
        instance.application.start()
