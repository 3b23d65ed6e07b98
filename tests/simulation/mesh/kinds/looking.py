"""Steps in which the operator changes nothing, and only looks."""

import asyncio
import random

from ...system.kernel import KERNEL, sleep
from ...system.sockets import count_descriptors
from ..healing import heal
from ..steps import operation
from ..world import World

NOTICE_S = 15.0  # doctor gets this long to notice a fault
CALLS_S = 5.0
IDLE_S = 45.0
SLACK = 2  # tasks or descriptors that a passing request may hold
SLACK_BYTES = 200


@operation(weight=0.5)
def ask_doctor(world: World, draw: random.Random) -> None:
    """The invariant `doctor`, also during faults: if it is green, writes work and no edge is all wrong."""
    cluster = world.cluster
    sleep(NOTICE_S)
    host = cluster.shell(draw)
    world.wrong_calls.clear()
    since = KERNEL.now
    sleep(CALLS_S)
    units = (*cluster.nodes, *(it.sidecar for it in cluster.instances))
    has_weft = any(unit.host is host and unit.is_running for unit in units)
    if host.run("weft doctor").exit_code or not has_weft:
        return
    written = cluster.ask(host, "PUT", "/v1/kv/doctor", 1, is_told=False)
    world.check(
        written.status == 200, "doctor", f"it is green at {host}, where a write fails: {written.body}"
    )
    sleep(CALLS_S)
    for call in world.wrong_calls:
        is_lasting = world.last_right_calls.get((call.caller, call.service), 0.0) < since
        is_seen = call.caller.cluster is cluster and call.ended < since + CALLS_S
        world.check(
            not (is_lasting and is_seen), "doctor", f"it is green at {host}, but all calls are as {call}"
        )


@operation(weight=0.1)
def leave_alone(world: World, draw: random.Random) -> None:
    """The invariant `growth`: while the mesh stays the same, no process and no state grows twice in a row."""
    heal(world)
    _pause_writers(world, True)  # the log remembers each write's id for some minutes
    first = _sizes(world)
    sleep(IDLE_S)
    second = _sizes(world)
    sleep(IDLE_S)
    third = _sizes(world)
    _pause_writers(world, False)
    for what, size in first.items():
        slack = SLACK_BYTES if what.startswith("bytes") else SLACK
        sizes = size, second.get(what, 0), third.get(what, 0)
        is_growing = sizes[0] + slack < sizes[1] < sizes[2] - slack
        world.check(not is_growing, "growth", f"the {what} were {sizes}, {IDLE_S:g} s apart")


def _pause_writers(world: World, is_paused: bool) -> None:
    for counter in world.counters.values():
        counter.is_paused = is_paused


def _sizes(world: World) -> dict[str, int]:
    sizes = {}
    for cluster in world.clusters:
        host = cluster.shell(KERNEL.draw)
        if not host.run("weft snapshot save size.snap", is_told=False).exit_code:
            sizes[f"bytes of a snapshot of {cluster.name}"] = host.file("size.snap").stat().st_size
        for unit in (*cluster.nodes, *(it.sidecar for it in cluster.instances)):
            for process in unit.processes:
                sizes[f"tasks of {process}"] = sum(len(asyncio.all_tasks(loop)) for loop in process.loops)
                sizes[f"descriptors of {process}"] = count_descriptors(process)
    return sizes
