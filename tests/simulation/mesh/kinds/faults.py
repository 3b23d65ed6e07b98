"""Faults of processes, machines, links, disks and clocks. Each lasts for a while, beside the next steps."""

import random
import signal
from collections.abc import Callable

from ...system.kernel import KERNEL, Process, sleep
from ...system.network import NETWORK
from ..cluster import NotPossible
from ..hosts import Host
from ..steps import fault
from ..world import World

HOUR_S = 3600
NOTICE_S = 10.0  # callers get this long to stop using an instance that has failed without a warning


def duration_s(draw: random.Random) -> float:
    return draw.choice((1, 4, 8, 15, 40)) * draw.uniform(0.7, 1.3)


def any_host(world: World, draw: random.Random) -> Host:
    return draw.choice(world.clusters).shell(draw)


def instances_on(world: World, host: Host) -> list:
    """With the callers across the border, if a gateway on this machine may carry their calls."""
    has_gateway = any(unit.host is host for cluster in world.clusters for unit in cluster.gateways)
    here = [it for cluster in world.clusters for it in cluster.instances_on(host)]
    return here + (world.callers_of_peers if has_gateway else [])


def any_process(world: World, draw: random.Random, *, applications: bool = True) -> tuple[Process, str]:
    """Draws a server, an agent, a runner, a proxy or an application. Calls need only the last three."""
    cluster = draw.choice(world.clusters)
    instance = draw.choice(cluster.instances) if cluster.instances and draw.random() < 0.5 else None
    units = [instance.sidecar, instance.application][: 1 + applications] if instance else cluster.nodes
    running = [(process, unit) for unit in units for process in unit.processes]
    if not running:
        raise NotPossible
    process, unit = draw.choice(running)
    if instance:
        world.promises.strike(instance, for_s=NOTICE_S)
    return process, unit.name if process is unit.process else f"the sidecar of {instance}"


def _lasting(
    world: World, draw: random.Random, text: str, switch: Callable[[bool], None], for_s: float = 0.0
) -> None:
    def mend() -> None:
        world.say(f"# no longer: {text}")
        switch(False)

    world.say(f"# {text}")
    world.strike(for_s or duration_s(draw), mend)
    switch(True)


@fault()
def crash(world: World, draw: random.Random) -> None:
    process, name = any_process(world, draw)
    world.say(f"{process.machine}$ kill -KILL <{name}>")
    world.is_calm = False
    process.signal(signal.SIGKILL)


@fault()
def freeze(world: World, draw: random.Random) -> None:
    process, name = any_process(world, draw)
    text = f"{name} on {process.machine} is frozen by SIGSTOP"
    _lasting(world, draw, text, lambda is_on: process.signal(signal.SIGSTOP if is_on else signal.SIGCONT))


@fault()
def no_descriptors(world: World, draw: random.Random) -> None:
    process, name = any_process(world, draw, applications=False)
    text = f"{name} on {process.machine} can open no descriptor"
    _lasting(world, draw, text, lambda is_on: setattr(process, "has_no_descriptors", is_on))


@fault()
def power_cut(world: World, draw: random.Random) -> None:
    host = any_host(world, draw)
    world.promises.strike(*instances_on(world, host), for_s=NOTICE_S)
    world.strike(duration_s(draw), lambda: host.is_retired or host.switch_on())
    host.switch_off()


def _cut(
    world: World, draw: random.Random, text: str, pairs: list[tuple[Host, Host]], for_s: float = 0.0
) -> None:
    def switch(is_on: bool) -> None:
        for pair in pairs:
            (NETWORK.cuts.append if is_on else NETWORK.cuts.remove)(pair)

    for pair in pairs:
        ends = [instances_on(world, host) for host in pair]
        if all(ends):  # calls may cross this link
            world.promises.strike(*ends[0], *ends[1], for_s=NOTICE_S)
    _lasting(world, draw, text, switch, for_s)


def _sides(world: World, draw: random.Random) -> tuple[list[Host], list[Host]]:
    """Either one machine and the servers, or any two groups."""
    cluster = draw.choice(world.clusters)
    hosts = [unit.host for it in world.clusters for unit in it.nodes]
    draw.shuffle(hosts)
    if draw.random() < 0.5:
        one, others = hosts[:1], [unit.host for unit in cluster.servers if unit.host is not hosts[0]]
    else:
        one, others = hosts[: (size := draw.randint(1, max(1, len(hosts) // 2)))], hosts[size:]
    if not others:
        raise NotPossible
    return one, others


def _names(hosts: list[Host]) -> str:
    return ", ".join(sorted(map(str, hosts)))


@fault()
def partition(world: World, draw: random.Random) -> None:
    one, others = _sides(world, draw)
    pairs = [pair for a in one for b in others for pair in ((a, b), (b, a))]
    _cut(world, draw, f"no packet passes between {_names(one)} and {_names(others)}", pairs)


def cut_off(world: World, draw: random.Random, host: Host) -> None:
    servers = [unit.host for unit in world.cluster.servers if unit.host is not host]
    if not servers:
        raise NotPossible
    pairs = [pair for server in servers for pair in ((host, server), (server, host))]
    _cut(world, draw, f"no packet passes between {host} and the servers", pairs, for_s=60)


@fault()
def lost_machine(world: World, draw: random.Random) -> None:
    """A machine loses only its route to the servers, and the operator goes on once its node is critical."""
    cluster = world.cluster
    if any(world.contact.cut_off_s(unit.host) for unit in cluster.nodes):  # soon nobody would reach them
        raise NotPossible
    called = [
        it.host
        for caller in cluster.instances
        for it in cluster.instances
        if it.service in caller.upstreams and it.host is not caller.host
    ]
    cut_off(world, draw, draw.choice(called) if called else cluster.shell(draw))
    sleep(5)


@fault()
def one_way_link(world: World, draw: random.Random) -> None:
    sources, targets = draw.sample(_sides(world, draw), 2)
    pairs = [(a, b) for a in sources for b in targets]
    _cut(world, draw, f"no packet passes from {_names(sources)} to {_names(targets)}", pairs)


@fault()
def slow_link(world: World, draw: random.Random) -> None:
    """The manual asks for round trips under a second."""
    host, delay_s = any_host(world, draw), draw.choice((0.02, 0.1, 0.25))
    text = f"each packet from or to {host} takes {delay_s} s"
    _lasting(world, draw, text, lambda is_on: NETWORK.delays_s.update({host: delay_s * is_on}))


@fault()
def hung_disk(world: World, draw: random.Random) -> None:
    host = any_host(world, draw)
    _lasting(world, draw, f"the disk of {host} hangs", lambda is_on: setattr(host, "is_disk_hung", is_on))


@fault()
def full_disk(world: World, draw: random.Random) -> None:
    host = any_host(world, draw)
    _lasting(world, draw, f"the disk of {host} is full", lambda is_on: setattr(host, "is_disk_full", is_on))


@fault()
def read_only_disk(world: World, draw: random.Random) -> None:
    """As after an I/O error. /run and /dev/shm are in memory, and stay writable."""
    host = any_host(world, draw)
    text = f"the disk of {host} is read-only"
    _lasting(world, draw, text, lambda is_on: setattr(host, "is_disk_read_only", is_on))


@fault()
def clock_jump(world: World, draw: random.Random) -> None:
    host, error_s = any_host(world, draw), draw.choice((-1, 1)) * draw.choice((30, HOUR_S, 100 * HOUR_S))
    if abs(error_s) > 30:  # certificates then seem to have expired, or not to have begun
        world.promises.strike(*instances_on(world, host))
    text = f"the clock of {host} is wrong by {error_s:+} s"
    _lasting(world, draw, text, lambda is_on: setattr(host, "clock_error_s", error_s * is_on))


@fault(weight=0.3)
def days_pass(world: World, draw: random.Random) -> None:
    """Nothing runs in the hours that are skipped, as if all machines were suspended."""
    world.mend_faults()
    world.is_calm = False
    for _ in range(draw.randint(1, 4)):
        world.promises.strike(*(it for cluster in world.clusters for it in cluster.instances))
        world.say("# 18 hours pass")
        KERNEL.now += 18 * HOUR_S
        sleep(15)
