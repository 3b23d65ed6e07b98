"""Adding, replacing, removing, moving and copying servers: docs/operating/cluster.md."""

import random
import re
import shutil
from pathlib import Path

from ...system.kernel import KERNEL, sleep
from .. import procedures
from ..cluster import SERVER_DATA, NotPossible
from ..hosts import Host, Unit
from ..procedures import Procedure, succeed, until
from ..steps import fault, operation
from ..world import World
from .credentials import renew_credential

SERVERS_MAX = 5
MIN_QUORUM = 3
BACKUP = "/var/tmp/last-backup"
CLONE_S = 20.0  # a clone must have exited by then


def _address(unit: Unit) -> str:
    return f"{unit.host.ip}:8300"


def _members(world: World, draw: random.Random) -> dict[str, dict]:
    """By address. It is empty if no leader answers."""
    cluster = world.cluster
    answer = cluster.ask(cluster.shell(draw), "GET", "/v1/operator/raft/configuration", is_told=False)
    return {row["Address"]: row for row in answer.body["Servers"]} if answer.status == 200 else {}


def _any_server(world: World, draw: random.Random) -> Unit:
    procedures.finish(world)
    return draw.choice(world.cluster.servers)


def _can_spare(world: World, draw: random.Random, unit: Unit) -> bool:
    """Whether a majority of the voters remains if this server never returns."""
    voters = [row for row in _members(world, draw).values() if row["Voter"]]
    others = {(_address(it), it.host.name) for it in world.cluster.servers if it is not unit}
    return 2 * sum((row["Address"], row["Node"]) in others for row in voters) > len(voters)


def _evacuate(world: World, draw: random.Random, host: Host) -> None:
    """Deploys this machine's instances elsewhere."""
    cluster = world.cluster
    for instance in cluster.instances_on(host):
        (world.promises.disturb if world.is_calm else world.promises.strike)(instance)
        cluster.retire(instance)
        cluster.deploy(draw.choice(cluster.agents).host, instance.service, instance.version)


def _scrap(world: World, draw: random.Random, unit: Unit) -> None:
    world.cluster.servers.remove(unit)
    world.promises.strike(*world.cluster.instances_on(unit.host))
    unit.host.is_retired = True
    unit.host.switch_off()
    _evacuate(world, draw, unit.host)


def _point_agents_to_servers(world: World) -> None:
    servers = "".join(f" --server {unit.host.ip}" for unit in world.cluster.servers)
    for agent in world.cluster.agents:
        agent.command = re.sub(r"( --server \S+)+", servers, agent.command)
        agent.restart()
    renew_credential(world)


def _mind_the_agents(world: World) -> None:
    """An agent that a fault has kept from all changes of the servers needs their new addresses."""
    known = set(map(_address, world.cluster.servers))

    def help_if_needed() -> None:
        if not world.is_calm and known.isdisjoint(map(_address, world.cluster.servers)):
            _point_agents_to_servers(world)

    world.chores.append(help_if_needed)


def _add(world: World, draw: random.Random, *, name: str = "", ip: str = "") -> Procedure:
    create = "weft join-token create --server"
    token = (yield from succeed(world, draw, create)).output
    unit = world.cluster.add_server(world.new_host("s", name=name, ip=ip), token.encode())
    started = unit.process

    def votes() -> bool:
        nonlocal started
        if (started.exit_code or 0) > 0 and not (done := world.cluster.run(draw, create)).exit_code:
            unit.host.write("/etc/weft/servers.join", done.output)  # a fault may have spoiled the first token
            started = unit.process
        row = _members(world, draw).get(_address(unit), {})
        return row.get("Voter") and row["Node"] == unit.host.name and row["ID"] not in former

    former = world.notes.get("former server ids", ())
    yield from until(votes, f"{unit.host} votes")


def _remove(world: World, draw: random.Random, unit: Unit) -> Procedure:
    """The server stays if Weft refuses."""

    def attempt() -> str:
        done = world.cluster.run(draw, f"weft operator raft remove-peer --address {_address(unit)}")
        if "first start or remove" in done.errors or "is the last voter" in done.errors:
            return "refused"
        members = {} if not done.exit_code else _members(world, draw)
        return "removed" if not done.exit_code or (members and _address(unit) not in members) else ""

    _evacuate(world, draw, unit.host)
    unit.may_fail = True
    if (yield from until(attempt, f"{unit.host} is removed")) == "removed":
        _scrap(world, draw, unit)
    else:
        unit.may_fail = False


@operation(weight=0.5)
def add_server(world: World, draw: random.Random) -> None:
    procedures.finish(world)
    if len(world.cluster.servers) >= SERVERS_MAX:
        raise NotPossible
    _mind_the_agents(world)
    procedures.begin(world, draw, _add(world, draw))


@operation(weight=0.5)
def remove_server(world: World, draw: random.Random) -> None:
    """The operator does not look at the other servers, because Weft guards the quorum."""
    unit = _any_server(world, draw)
    _mind_the_agents(world)
    procedures.begin(world, draw, _remove(world, draw, unit))


@operation(weight=0.5)
def replace_server(world: World, draw: random.Random) -> None:
    """Adds a server, and then removes an old one, or leaves that to autopilot."""
    old = _any_server(world, draw)

    def replace() -> Procedure:
        yield from _add(world, draw)
        is_spare = len(world.cluster.servers) > MIN_QUORUM and not world.notes.get("lost")
        # Autopilot drops no server that has a sidecar in the catalog.
        had_sidecars = old.host.file("/var/lib/weft-service").exists()
        if is_spare and not had_sidecars and draw.random() < 0.5:
            old.stop()
            _scrap(world, draw, old)
        else:
            yield from _remove(world, draw, old)

    _mind_the_agents(world)
    procedures.begin(world, draw, replace())


@fault(weight=0.5)
def lose_server(world: World, draw: random.Random) -> None:
    """A machine dies for good. Its replacement comes at once or later, and may take its name or address."""
    old = _any_server(world, draw)
    lost = world.notes.setdefault("lost", [])
    if lost or not _can_spare(world, draw, old):
        raise NotPossible
    old_id = _members(world, draw).get(_address(old), {}).get("ID")
    if not old_id:
        raise NotPossible
    name, ip = draw.choice(("", old.host.name)), draw.choice(("", old.host.ip))

    def is_removed() -> bool:
        world.cluster.run(draw, f"weft operator raft remove-peer --id {old_id}")
        members = _members(world, draw)
        return members and all(row["ID"] != old_id for row in members.values())

    def replace() -> Procedure:
        yield from _add(world, draw, name=name, ip=ip)
        if not (name or ip):
            yield from until(is_removed, f"{old.host} is removed")
        lost.clear()

    world.say(f"# {old.host} is lost for good")
    world.is_calm = False
    world.notes.setdefault("former server ids", []).append(old_id)
    lost.append(old)
    _mind_the_agents(world)
    _scrap(world, draw, old)
    if draw.random() < 0.3:
        procedures.begin(world, draw, replace())
    else:
        world.chores.insert(0, lambda: procedures.carry_out(world, replace()))


@operation()
def transfer_leader(world: World, draw: random.Random) -> None:
    ids = [row["ID"] for row in _members(world, draw).values()]
    flag = f" --id {draw.choice(ids)}" if ids and draw.random() < 0.5 else ""
    world.cluster.run(draw, f"weft operator raft transfer-leader{flag}")


@operation(weight=0.5)
def move_servers(world: World, draw: random.Random) -> None:
    """Gives a new address to one server, or to all."""
    cluster, one = world.cluster, _any_server(world, draw)
    moving = list(cluster.servers) if draw.random() < 0.25 else [one]
    if not all(unit.host.boot for unit in moving):
        raise NotPossible
    world.is_calm = False
    if moving != cluster.servers:
        _mind_the_agents(world)
    for unit in moving:
        world.promises.strike(*cluster.instances_on(unit.host))
        unit.stop()
        unit.host.switch_off()
        unit.host.ip = world.new_ip()
        unit.command = re.sub(r"--bind \S+", f"--bind {unit.host.ip}", unit.command)
    for unit in moving:
        if len(moving) > 1:
            unit.command += "".join(f" --retry-join {it.host.ip}" for it in moving if it is not unit)
        unit.host.switch_on()
        unit.start()
    if moving == cluster.servers:
        _point_agents_to_servers(world)
    has_arrived = until(
        lambda: set(map(_address, moving)) <= set(_members(world, draw)), "the new addresses are listed"
    )
    procedures.begin(world, draw, has_arrived)


def _undisturbed_server(world: World, draw: random.Random) -> Unit:
    """The manual's promises about copies hold only while the servers reach each other."""
    unit = _any_server(world, draw)
    world.wait_until(lambda: not world.has_faults, 10)
    if world.has_faults or world.notes.get("lost") or not world.wait_until(lambda: _all_vote(world, draw), 5):
        raise NotPossible
    return unit


def _all_vote(world: World, draw: random.Random) -> bool:
    cluster = world.cluster
    health = cluster.ask(cluster.shell(draw), "GET", "/v1/operator/autopilot/health", is_told=False)
    rows = health.body["Servers"] if health.status == 200 else ()
    return sorted(row["Address"] for row in rows if row["Healthy"] and row["Voter"]) == sorted(
        map(_address, cluster.servers)
    ) and all(unit.is_running for unit in cluster.servers)


def _copy(source: Path, target: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target, symlinks=True)


@fault(weight=0.5)
def clone_server(world: World, draw: random.Random) -> None:
    original = _undisturbed_server(world, draw)
    clone = world.new_host("s", name=original.host.name)
    world.say(f"# a clone of {original.host} starts, at {clone.ip}")
    for folder in (SERVER_DATA, "/etc"):
        _copy(original.host.file(folder), clone.file(folder))
    command = re.sub(r"--bind \S+", f"--bind {clone.ip}", original.command)
    ended = clone.run(command, within_s=CLONE_S)
    world.check(ended.exit_code > 0, "healing", f"the clone of {original.host} has not exited")
    clone.switch_off()


@fault(weight=0.5)
def older_disk(world: World, draw: random.Random) -> None:
    """One of at least three servers returns to a copy of its disk, perhaps one of an earlier step."""
    unit = _undisturbed_server(world, draw)
    host, servers = unit.host, list(map(_address, world.cluster.servers))
    if len(servers) < MIN_QUORUM:
        raise NotPossible
    # A disk from before a root was retired must not return.
    copy = host.file(f"/var/tmp/disk-{world.notes.get('retired roots', 0)}-beside-{'-'.join(servers)}")
    if not copy.exists():
        world.say(f"# the hypervisor copies the disk of {host}")
        _copy(host.file(SERVER_DATA), copy)
        sleep(draw.uniform(1, 10))
    world.is_calm = False
    world.promises.strike(*world.cluster.instances_on(host))
    host.switch_off()
    world.say(f"# the hypervisor puts the older disk of {host} back")
    _copy(copy, host.file(SERVER_DATA))
    sleep(draw.uniform(0, 3))
    host.switch_on()
    sleep(3)  # until the leader has noticed, a second fault could make a majority of the old state


def _refill(world: World, draw: random.Random, count: int) -> Procedure:
    while len(world.cluster.servers) < count:
        yield from _add(world, draw)


@fault(weight=0.3)
def lose_the_majority(world: World, draw: random.Random) -> None:
    """The operator recovers from one survivor, or restores a fresh backup into a new server."""
    cluster, survivor = world.cluster, _undisturbed_server(world, draw)
    count, is_recovered = len(cluster.servers), len(cluster.servers) > 1 and draw.random() < 0.5
    sleep(1)  # each server then has the operator's last command
    saved_at = KERNEL.now
    if not is_recovered and survivor.host.run(f"weft backup {BACKUP}").exit_code:
        raise NotPossible
    world.is_calm = False
    world.counters[cluster].before_going_back()
    for unit in [it for it in cluster.servers if it is not survivor or not is_recovered]:
        _scrap(world, draw, unit)
    cluster.rights.before_restore(saved_at)  # only the lost servers may know of later rights
    if is_recovered:
        survivor.stop()
        survivor.host.run(f"weft operator raft recover --data-dir {SERVER_DATA} --yes")
        survivor.start()
    else:
        _restore_into_new_server(world, survivor.host.file(BACKUP))
    procedures.begin(world, draw, _refill(world, draw, count))


def _restore_into_new_server(world: World, backup: Path) -> None:
    cluster, host = world.cluster, world.new_host("s")
    world.promises.strike(*cluster.instances)
    for forget in (*world.before_restore, *world.before_new_servers):
        forget()
    _copy(backup, host.file(BACKUP))
    cluster.hand_out_keys(host)
    command = f"weft server --data-dir {SERVER_DATA} --bind {host.ip} --init --join-file {BACKUP}/backup.keys"
    cluster.servers.append(world.start_unit(host, "weft-server", command))
    cluster.insist(f"weft snapshot restore {BACKUP}/backup.snap")
    _point_agents_to_servers(world)
