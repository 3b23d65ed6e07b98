"""Giving and taking rights: docs/guides/access-control.md, docs/operating/leaked-secret.md."""

import json
import random
from collections.abc import Iterator

from ...system.kernel import sleep
from ..access import is_stored, unconfirmed_by
from ..cluster import Cluster, NotPossible
from ..hosts import Host
from ..rights import Token
from ..steps import operation
from ..world import World
from . import revocations
from .faults import cut_off

RULES = 'key_prefix "team/" { policy = "write" } agent_prefix "" { policy = "read" }'
CACHED_S = 0.1  # an agent caches the rights for reads for 50 ms
THROUGH_LEADER = (("PUT", "/v1/kv/team/key"), ("GET", "/v1/kv/team/key"))
LOCAL = (("GET", "/v1/kv/team/key?stale"), ("GET", "/v1/agent/self"))


def create_token(world: World, draw: random.Random, flags: str) -> Token | None:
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
    if not (token := create_token(world, draw, f"--{link} {name}")):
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
    if not (token := create_token(world, draw, f"--service-identity {service}")):
        return
    instance = cluster.deploy(host := cluster.shell(draw), service, token=token)
    revocations.cast_out(world, instance)
    sleep(4)
    if any(unit.host is host for unit in cluster.agents) and draw.random() < 0.7:
        cut_off(world, draw, host)
    shells = [unit.host for unit in cluster.nodes if unit.host.boot and unit.host is not host] or [host]
    if not (shell := draw.choice(shells)).boot:
        raise NotPossible
    commands = [f"weft acl token delete --revoke-credentials {token.accessor}"]
    if cluster.rights.is_listed(host, service) is not False:  # the instance belongs to its machine
        cluster.rights.doubt_list(host, service)
        commands.append(f"weft machine remove {host} {service}")
    runs = [shell.run(command) for command in commands if shell.boot]
    if len(runs) == len(commands) and all(map(is_stored, runs)):
        revocations.on_revoked(world, shell, [instance], unconfirmed_by(runs[-1]))
