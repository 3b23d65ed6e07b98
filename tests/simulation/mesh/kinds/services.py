"""Deploying, scaling, draining and maintaining instances: docs/guides/services.md."""

import random
from collections.abc import Iterator
from contextlib import contextmanager

from ...system.kernel import KERNEL, sleep
from ..application import NO_FLAW, Flaw, Instance
from ..cluster import UPSTREAMS, NotPossible
from ..steps import operation
from ..trial import PUSH_S
from ..world import World

LONG_CALLS = Flaw(delay_s=1.2)  # so that some are open when a drain begins
INSTANCES_MAX = 6


def any_instance(world: World, draw: random.Random) -> Instance:
    instances = [it for it in world.cluster.instances if it.host.boot]
    if not instances:
        raise NotPossible
    return draw.choice(instances)


def before_leaving(world: World, instance: Instance) -> None:
    """Callers learn in time that an instance leaves, unless a fault has touched them or the instance."""
    everyone = (member for cluster in world.clusters for member in cluster.instances)
    parties = [party for party in everyone if party is instance or _calls(party, instance.service)]
    is_heard = world.is_calm or (
        all(world.contact.is_steady(party.host) for party in parties)
        and all(party.cluster is instance.cluster for party in parties)
        and world.promises.is_sound(instance, KERNEL.now)
    )
    (world.promises.disturb if is_heard else world.promises.strike)(instance)


def _calls(caller: Instance, service: str) -> bool:
    return any(upstream.partition("@")[0] == service for upstream in caller.upstreams)


@contextmanager
def leaving(world: World, draw: random.Random, instance: Instance) -> Iterator[None]:
    """For a stop. Its service gets POSTs meanwhile, and often many long ones, so that some are open."""
    service = instance.service
    is_free = draw.random() < 0.6 and not world.notes.get(f"trials of {service}")
    slowed = [
        running for running in instance.cluster.instances_of(service) if running.flaw == NO_FLAW and is_free
    ]
    for running in slowed:
        running.flaw = LONG_CALLS
        world.application.busy.append(service)
    world.application.written.add(service)
    sleep(LONG_CALLS.delay_s * is_free)
    before_leaving(world, instance)
    yield
    world.application.written.remove(service)
    for running in slowed:
        running.flaw = NO_FLAW if running.flaw == LONG_CALLS else running.flaw
        world.application.busy.remove(service)


def _see_it_pass(world: World, draw: random.Random, instance: Instance) -> None:
    """As in a rolling deploy, the operator mostly waits for a new instance. Callers may then rely on it."""

    def is_passing() -> bool:
        path = f"/v1/health/connect/{instance.service}?passing"
        answer = instance.cluster.ask(instance.host, "GET", path, is_told=False)
        rows = answer.body if answer.status == 200 else ()
        return any(row["Service"]["ID"] == f"{instance}-sidecar-proxy" for row in rows)

    if world.is_calm and draw.random() < 0.7 and not world.notes.get(f"trials of {instance.service}"):
        world.promises.on_deployed(instance)
        if world.wait_until(is_passing, 5):
            sleep(PUSH_S)
            world.promises.on_in_service(instance)


@operation()
def scale(world: World, draw: random.Random) -> None:
    cluster = world.cluster
    service = draw.choice(sorted(UPSTREAMS))
    instances = [it for it in cluster.instances_of(service) if it.host.boot]
    if len(instances) > 1 and (draw.random() < 0.5 or len(cluster.instances) >= INSTANCES_MAX):
        with leaving(world, draw, instance := draw.choice(instances)):
            cluster.retire(instance)
    elif len(cluster.instances) < INSTANCES_MAX:
        cluster.deploy(cluster.shell(draw), service)
    else:
        raise NotPossible


@operation()
def deploy(world: World, draw: random.Random) -> None:
    """Replaces an instance by a new one, which may take its ports."""
    old = any_instance(world, draw)
    with leaving(world, draw, old):
        old.cluster.retire(old)
    host = old.host if old.host.boot and draw.random() < 0.5 else old.cluster.shell(draw)
    _see_it_pass(world, draw, old.cluster.deploy(host, old.service, old.version))


@operation()
def restart_sidecar(world: World, draw: random.Random) -> None:
    instance = any_instance(world, draw)
    with leaving(world, draw, instance):
        instance.sidecar.restart()
    _see_it_pass(world, draw, instance)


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
            may_be_gone = instance not in instance.cluster.instances or instance.cluster.rights.may_exit(
                instance
            )
            is_gone = may_be_gone and "(404)" in done.errors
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
