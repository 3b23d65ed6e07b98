"""Secrets that change under running instances: docs/guides/services.md#replace-a-token."""

import random
import shutil
import signal

from ...system.kernel import sleep
from ..access import PUSH_S, is_stored, unconfirmed_by
from ..application import Instance
from ..cluster import AGENT_DATA, UPSTREAMS, NotPossible
from ..hosts import Host
from ..rights import Token
from ..steps import fault, operation
from ..world import World
from . import credentials, revocations
from .faults import instances_on
from .machines import any_agent
from .token_ends import note, start_with
from .tokens import create_token

MOVE_S = 3.0  # from the write until the old token may go
RETURN_S = 10.0  # from the write until an instance whose old token is gone gets calls
REJOINED_S = 15.0  # the same, from the join of an agent with a new key
UNKNOWN = "0b7e5b1c-1c0e-4b53-9d3f-6f1f0c1d2e3a"


def _is_in_mesh(world: World, instance: Instance) -> bool:
    path = f"/v1/health/connect/{instance.service}?passing"
    answer = world.cluster.ask(instance.host, "GET", path, is_told=False)
    rows = answer.body if answer.status == 200 else ()
    return any(row["Service"]["Proxy"]["DestinationServiceID"] == instance.id for row in rows)


def _expect_return(world: World, instance: Instance, within_s: float) -> None:
    has_returned = world.wait_until(lambda: _is_in_mesh(world, instance), within_s)
    world.check(has_returned, "ownership", f"{instance} is not back {within_s:g} s after its right")


@operation(weight=1.5)
def replace_token(world: World, draw: random.Random) -> None:
    """A program writes a new token into an instance's file, and deletes the old one, in either order."""
    cluster = world.cluster
    rights = cluster.rights
    service = draw.choice(sorted(UPSTREAMS))
    old = create_token(world, draw, f"--service-identity {service}")
    instance = start_with(world, draw, old, service)
    host = instance.host
    new = create_token(world, draw, f"--service-identity {service}")
    if new is None or not rights.has_served(instance):
        return
    if world.is_calm and draw.random() < 0.5:  # a restart could not use such a file
        host.write_and_tell(old.path, draw.choice(("", UNKNOWN, "two words")))
        sleep(draw.choice((1, 3, 20)))
    is_deleted_first = draw.random() < 0.5
    if is_deleted_first:
        _revoke(world, draw, instance, old)
        sleep(draw.choice((0, 2, 20, 100)))
        world.promises.access.removals.pop(instance, None)
    host.write_and_tell(old.path, new.secret)
    rights.on_new_token(instance, note(world, new))
    if is_deleted_first:
        if world.is_calm:
            _expect_return(world, instance, RETURN_S)
        return
    sleep(MOVE_S)
    if not world.is_calm:  # the move needs the agent and the servers
        world.promises.strike(instance)
    before = instance.sidecar.processes
    cluster.ask(cluster.shell(draw), "DELETE", f"/v1/acl/token/{old.accessor}")
    sleep(PUSH_S)
    is_same = instance.sidecar.processes == before
    world.check(is_same or not world.is_calm, "ownership", f"{instance} loses its sidecar with its old token")


def _revoke(world: World, draw: random.Random, instance: Instance, token: Token) -> None:
    rights = world.cluster.rights
    shell = world.cluster.shell(draw)
    rights.before_token_ends(token)
    is_listed = rights.is_listed(instance.host, instance.service)
    if not is_listed:
        world.promises.strike(instance)
    done = shell.run(f"weft acl token delete {token.accessor} --revoke-credentials")
    if is_listed is False and is_stored(done):
        revocations.on_revoked(world, shell, [instance], unconfirmed_by(done))


@fault()
def wipe_agent(world: World, draw: random.Random) -> None:
    """An agent loses its data, and joins again with its name and list. Nobody touches its instances."""
    cluster = world.cluster
    rights = cluster.rights
    agent = any_agent(world, draw)
    host = agent.host
    instances = cluster.instances_on(host)
    has_maintenance = host.is_in_maintenance or any(running.is_in_maintenance for running in instances)
    if has_maintenance or host in world.notes.get("cloned", ()):  # a wipe would end maintenance
        raise NotPossible
    services = [service for service in cluster.upstreams if rights.is_listed(host, service)]
    command = f"weft join-token create --node {host}" + "".join(f" --service {name}" for name in services)
    made = cluster.run(draw, command)
    if made.exit_code:
        raise NotPossible
    was_calm = world.is_calm
    sound = [running for running in instances if world.promises.is_sound(running, float("inf"))]
    world.is_calm = False
    world.promises.strike(*instances_on(world, host))
    rights.before_new_key(host)
    if (ledger := world.notes.get(credentials.SERVICE)) and ledger.host is host:
        credentials.renew_credential(world)
    world.say(f"{host}$ systemctl kill -s KILL {agent.name}; rm -r {AGENT_DATA}")
    agent.is_enabled = False
    agent.process.signal(signal.SIGKILL)
    agent.process.wait()
    shutil.rmtree(host.file(AGENT_DATA), ignore_errors=True)
    cluster.agents.remove(agent)
    host.units.remove(agent)
    sleep(draw.choice((0, 1, 20)))
    cluster.add_agent(host, made.output.encode(), "--ephemeral" * ("--ephemeral" in agent.command))
    rights.on_listed(host, *services)
    world.chores.insert(0, lambda: _finish_join(world, host))
    if was_calm and world.wait_until(lambda: _has_joined(world, host), 30):
        for instance in sound:
            if instance not in rights.tokens and instance.service in services:
                _expect_return(world, instance, REJOINED_S)


def _has_joined(world: World, host: Host) -> bool:
    answer = world.cluster.ask(host, "GET", "/v1/agent/membership", is_told=False)
    return answer.status == 200 and answer.body["State"] == "joined"


def _finish_join(world: World, host: Host) -> None:
    """Other steps may have voided the join token. Afterwards, a reusable one lets the agent return."""
    cluster = world.cluster

    def has_joined() -> bool:
        if host.is_retired or world.wait_until(lambda: _has_joined(world, host), 30):
            return True
        cluster.rights.doubt_list(host)
        if not (made := cluster.servers[0].host.run(f"weft join-token create --node {host}")).exit_code:
            host.write("/etc/weft/agents.join", made.output)
        return False

    world.require(has_joined, f"{host} has joined again", 180, 1)
    host.write("/etc/weft/agents.join", cluster.keys["agents.join"])
