"""Ends all faults, and waits until the mesh works again.

Two invariants:

- `healing`: without any help, and within HEAL_S, each machine takes writes, each watcher has the last one,
  each instance gets calls, and each call has the result that the intentions ask for.
- `doctor`: it is green by then, and it is not green for long while some of this is missing.
"""

import json
from collections.abc import Iterator
from typing import TYPE_CHECKING

from ..system.kernel import KERNEL, sleep
from .cluster import Cluster

if TYPE_CHECKING:
    from .world import World

HEAL_S = 180.0
GREEN_S = 60.0  # doctor may need this long to notice a problem
LOOK_S = 2.0
STEADY_S = 4.0  # all calls of this long must have had the right result


def heal(world: World) -> None:
    world.mend_faults()
    began = KERNEL.now
    pause_s, green_since = LOOK_S, None
    while True:
        world.wrong_calls.clear()
        since = KERNEL.now
        sleep(STEADY_S)
        problem = next((it for cluster in world.clusters for it in _problems(world, cluster, since)), "")
        is_late = KERNEL.now - began > HEAL_S / 4
        complaint = _complaint(world) if not problem or is_late else "not asked"
        if not (problem or complaint):
            break
        world.journal.detail(f"not healed: {problem or complaint}")
        green_since = None if complaint else green_since or KERNEL.now
        world.check(
            KERNEL.now - (green_since or KERNEL.now) < GREEN_S, "doctor", f"doctor is green, but {problem}"
        )
        if KERNEL.now - began > HEAL_S:
            world.check(not problem, "healing", f"{HEAL_S:g} s after the last fault, {problem}")
            world.check(False, "doctor", f"the mesh works, but doctor says: {complaint}")
        sleep(pause_s if is_late or not problem else 0)
        pause_s = min(1.5 * pause_s, 15.0)
    world.say(f"# the mesh has healed, after {KERNEL.now - began:.0f} s")
    world.on_healed()


def _problems(world: World, cluster: Cluster, since: float) -> Iterator[str]:
    yield from (f"{unit} does not run" for unit in cluster.nodes if not unit.is_running)
    yield from _call_problems(world, cluster, since)
    yield from _catalog_problems(cluster)
    counter = world.counters[cluster]
    least = counter.acknowledged
    for unit in cluster.nodes:
        if cluster.ask(unit.host, "PUT", "/v1/kv/healed", 1, is_told=False).status != 200:
            yield f"a write at {unit.host} fails"
    for host, value in counter.seen.items():
        if host.boot and any(unit.host is host for unit in cluster.nodes) and value < least:
            yield f"the blocking query at {host} still has {value}, after {least} was acknowledged"
    for check in world.healing_checks:
        yield from check(cluster)


def _call_problems(world: World, cluster: Cluster, since: float) -> Iterator[str]:
    for caller in cluster.instances:
        for service in caller.upstreams:
            call = world.promises.last_calls.get((caller, service))
            if call is None or call.began < since:
                yield f"{caller} has finished no call to {service}"
    yield from (f"a call has the wrong result: {call}" for call in world.wrong_calls)


def _catalog_problems(cluster: Cluster) -> Iterator[str]:
    host = cluster.servers[0].host
    for service in sorted({it.service for it in cluster.instances}):
        answer = cluster.ask(host, "GET", f"/v1/health/service/{service}?passing", is_told=False)
        listed = sorted(row["Service"]["ID"] for row in answer.body) if answer.status == 200 else answer
        expected = sorted(it.id for it in cluster.instances_of(service) if not it.is_in_maintenance)
        if listed != expected:
            yield f"the passing instances of {service} are {listed}, not {expected}"
    answer = cluster.ask(host, "GET", "/v1/operator/raft/configuration", is_told=False)
    members = sorted(row["Node"] for row in answer.body["Servers"]) if answer.status == 200 else answer
    if members != (expected := sorted(unit.host.name for unit in cluster.servers)):
        yield f"the servers are {members}, not {expected}"


def _complaint(world: World) -> str:
    for cluster in world.clusters:
        doctor = cluster.run(KERNEL.draw, "weft doctor --format json", is_told=False)
        if doctor.exit_code:
            return f"at {doctor.machine}: {_first_problem(doctor.output) or doctor.errors}"
    return ""


def _first_problem(output: str) -> str:
    return next((row["Text"] for row in json.loads(output or "[]") if row["Level"] == "problem"), "")
