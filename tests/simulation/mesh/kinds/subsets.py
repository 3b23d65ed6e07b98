"""A subset beside the usual routing: docs/guides/traffic.md."""

import json
import random

from ...system.kernel import Process
from ..application import Instance
from ..cluster import NotPossible
from ..procedures import carry_out, until
from ..steps import operation
from ..trial import SERVICES
from ..world import World


@operation()
def route_testers(world: World, draw: random.Random) -> None:
    """Teams of testers get instances of a service, until the mesh must heal. Other calls go on as before."""
    cluster = world.cluster
    routed = world.notes.setdefault("releasing", set())  # a release writes the same entries
    service = draw.choice(SERVICES)
    instances = cluster.instances_of(service)
    if service in routed or not instances:
        raise NotPossible
    host = cluster.shell(draw)
    groups = draw.choice(([[draw.choice(instances)]], [instances], [[running] for running in instances]))
    subsets = {f"team{at}": {"Filter": _filter_for(group)} for at, group in enumerate(groups)}
    routes = [_route_to(name) for name in subsets]
    entries = {"service-resolver": {"Subsets": subsets}, "service-router": {"Routes": routes}}

    def is_deleted() -> bool:
        commands = (f"weft config delete {kind} {service}" for kind in reversed(entries))
        return all(_is_gone(cluster.run(draw, command)) for command in commands)

    def delete() -> None:
        carry_out(world, until(is_deleted, f"the routing of {service} is deleted"))

    def finish() -> None:
        delete()
        routed.remove(service)

    routed.add(service)
    world.chores.append(lambda: world.chores.append(finish))  # other chores may bring the servers back
    world.before_restore.append(lambda: world.chores.append(lambda: world.chores.append(delete)))
    for kind, fields in entries.items():
        host.write_and_tell("entry.json", json.dumps({"Kind": kind, "Name": service, **fields}))
        if host.boot:
            host.run("weft config write entry.json")


def _filter_for(instances: list[Instance]) -> str:
    return " or ".join(f'Service.ID == "{instance_id}-sidecar-proxy"' for instance_id in instances)


def _route_to(subset: str) -> dict:
    match = {"HTTP": {"Header": [{"Name": "x-tester", "Exact": subset}]}}
    return {"Match": match, "Destination": {"ServiceSubset": subset}}


def _is_gone(done: Process) -> bool:
    return not done.exit_code or "no config entry" in done.errors
