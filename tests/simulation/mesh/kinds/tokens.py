"""Giving and taking rights: docs/guides/access-control.md, docs/operating/leaked-secret.md."""

import json
import random
from collections.abc import Iterator
from typing import NamedTuple

from ...system.kernel import sleep
from ..access import is_stored, unconfirmed_by
from ..cluster import Cluster, NotPossible
from ..hosts import Host
from ..steps import operation
from ..world import World
from .faults import cut_off

RULES = 'key_prefix "team/" { policy = "write" } agent_prefix "" { policy = "read" }'
CACHED_S = 0.1  # an agent caches the rights for reads for 50 ms
THROUGH_LEADER = (("PUT", "/v1/kv/team/key"), ("GET", "/v1/kv/team/key"))
LOCAL = (("GET", "/v1/kv/team/key?stale"), ("GET", "/v1/agent/self"))


class Token(NamedTuple):
    accessor: str
    secret: str


def _create_token(world: World, draw: random.Random, flags: str) -> Token | None:
    made = world.cluster.run(draw, f"weft acl token create {flags} --format json")
    return None if made.exit_code else Token(*map(json.loads(made.output).get, ("AccessorID", "SecretID")))


def _opened_by(world: World, token: Token, informed: list[Host]) -> list[str]:
    """Tries the token at each machine. One that may be cut off gets only the requests that need a leader."""
    cluster, opened = world.cluster, list[str]()

    def try_all(host: Host) -> None:
        for method, path in THROUGH_LEADER + LOCAL * (host in informed):
            if cluster.call(method, path, timeout_s=1, token=token.secret).status in (200, 404):
                opened.append(f"{method} {path} at {host}")

    hosts = [unit.host for unit in cluster.nodes if unit.host.boot]
    for client in [world.spawn(host, "curl", lambda host=host: try_all(host)) for host in hosts]:
        client.wait()
    return opened


@operation()
def grant_and_withdraw(world: World, draw: random.Random) -> None:
    """A team gets a token, uses it everywhere, and loses its rights in one of the manual's ways."""
    cluster, name, has_role = world.cluster, world.new_name("team-"), draw.random() < 0.5
    commands = [f"policy create {name} --rules '{RULES}'", f"role create {name} --policy {name}"]
    if any(cluster.run(draw, f"weft acl {command}").exit_code for command in commands[: 1 + has_role]):
        return
    link = "role" if has_role else "policy"
    if not (token := _create_token(world, draw, f"--{link} {name}")):
        return
    _opened_by(world, token, [unit.host for unit in cluster.nodes])
    ways = (
        f"token delete {token.accessor}",
        f"token update {token.accessor} --{link} ''",
        f"{link} delete {name}",
        f'policy update {name} --rules \'key "other" {{ policy = "read" }}\'',
    )
    is_required = draw.random() < 0.8
    done = cluster.run(draw, f"weft acl {draw.choice(ways)}" + " --no-require-enforced" * (not is_required))
    if not is_stored(done):
        return
    sleep(CACHED_S)
    informed = [unit.host for unit in cluster.nodes if world.contact.is_steady(unit.host)]
    informed += [unit.host for unit in cluster.agents if is_required and not done.exit_code]
    opened = ", ".join(_opened_by(world, token, informed))
    world.check(not opened, "access", f"the token {token.accessor} has lost its rights, but opens {opened}")
    unchecked = [token]

    def closes_everywhere(_cluster: Cluster) -> Iterator[str]:
        for request in _opened_by(world, token, [unit.host for unit in cluster.nodes]) if unchecked else ():
            yield f"the token {token.accessor} still opens {request}"
        unchecked.clear()

    world.healing_checks.append(closes_everywhere)


@operation()
def revoke(world: World, draw: random.Random) -> None:
    """An instance with a token of its own is compromised. It runs on, and may keep the servers out."""
    cluster, service = world.cluster, draw.choice(("web", "web", "orders", "stock"))
    if not (token := _create_token(world, draw, f"--service-identity {service}")):
        return
    host, path = cluster.shell(draw), f"/etc/weft/{token.accessor}.token"
    host.write(path, token.secret)
    instance = cluster.deploy(host, service, token_file=path)
    cluster.instances.remove(instance)
    instance.sidecar.may_fail = True
    world.promises.strike(instance)
    world.promises.access.outcasts.append(instance)
    sleep(4)

    def is_deregistered() -> bool:
        return cluster.ask(host, "PUT", f"/v1/agent/service/deregister/{instance}").status in (200, 404)

    def clean_up() -> None:
        for unit in (instance.sidecar, instance.application):
            unit.stop()
            host.units.remove(unit)
        if any(unit.host is host for unit in cluster.nodes):
            world.require(is_deregistered, f"{instance} is deregistered", 120, 5)

    world.chores.append(clean_up)
    if any(unit.host is host for unit in cluster.agents) and draw.random() < 0.7:
        cut_off(world, draw, host)
    shells = [unit.host for unit in cluster.nodes if unit.host.boot and unit.host is not host] or [host]
    if not (shell := draw.choice(shells)).boot:
        raise NotPossible
    done = shell.run(f"weft acl token delete --revoke-credentials {token.accessor}")
    if is_stored(done):
        world.promises.on_access_removed(instance, unconfirmed_by(done))
