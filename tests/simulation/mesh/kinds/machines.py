"""Machines that join, leave, die, move and are copied: docs/operating/joining.md."""

import copy
import random
import shutil

from ...system import processes
from ...system.kernel import sleep
from ..access import is_stored, unconfirmed_by
from ..application import Instance
from ..cluster import UPSTREAMS, NotPossible
from ..hosts import Host, RunApplication, Unit
from ..steps import fault, operation
from ..world import World
from .faults import instances_on
from .services import INSTANCES_MAX, before_leaving

AGENTS_MAX = 4


def any_agent(world: World, draw: random.Random) -> Unit:
    """Not the one beside a gateway, whose address a peer knows."""
    gateways = [unit.host for unit in world.cluster.gateways]
    agents = [unit for unit in world.cluster.agents if unit.host.boot and unit.host not in gateways]
    if not agents:
        raise NotPossible
    return draw.choices(agents, [0.2 + len(instances_on(world, unit.host)) for unit in agents])[0]


def _add_machine(world: World, draw: random.Random, ip: str = "") -> Host:
    """Joins with a new token, or else with agents.join, which grants no service."""
    cluster = world.cluster
    name = world.new_name("vm")
    command, services = cluster.rights.draw_join(draw, name)
    may_ask = draw.random() < 0.7 and any(unit.host.boot for unit in cluster.nodes)
    made = cluster.run(draw, command) if may_ask else None
    is_made = made is not None and not made.exit_code
    host = world.new_host("vm", name=name, ip=ip)
    token = made.output.encode() if is_made else cluster.keys["agents.join"]
    cluster.add_agent(host, token, draw.choice(("", "", "--ephemeral")))
    if is_made:
        cluster.rights.on_joining(host, command, services)
    return host


def _give_up(world: World, agent: Unit) -> list[Instance]:
    """Takes the machine off the operator's list, and returns its instances. Later he removes its node."""
    cluster, host = world.cluster, agent.host
    instances = cluster.instances_on(host)
    cluster.agents.remove(agent)
    host.is_retired = True
    cluster.instances[:] = [it for it in cluster.instances if it not in instances]
    world.promises.access.outcasts += instances
    for unit in host.units:
        unit.may_fail = True

    def is_removed() -> bool:
        done = cluster.servers[0].host.run(f"weft operator remove-agent {host}")
        return is_stored(done) or "no agent had joined" in done.errors

    def remove_node() -> None:
        _scrap(host)
        world.require(is_removed, f"the agent of {host} is removed", 120, 5)

    world.chores.append(remove_node)
    world.before_restore.append(lambda: world.chores.append(remove_node))
    return instances


def _scrap(host: Host) -> None:
    host.is_retired = True
    host.switch_off()


def _take_over(world: World, old: Host, new: Host, instances: list[Instance]) -> None:
    """Runs the clients and services of a machine on another."""
    for unit in old.units:
        if unit.name in ("writer", "watcher"):
            world.start_unit(new, unit.name, unit.command)
    for instance in instances:
        world.cluster.deploy(new, instance.service, instance.version)


def _other_machine(world: World, draw: random.Random) -> Host:
    hosts = [unit.host for unit in world.cluster.agents if unit.host.boot]
    return draw.choice(hosts) if hosts and draw.random() < 0.5 else _add_machine(world, draw)


@operation()
def join_machine(world: World, draw: random.Random) -> None:
    cluster = world.cluster
    if len(cluster.agents) >= AGENTS_MAX:
        raise NotPossible
    host = _add_machine(world, draw)
    if len(cluster.instances) < INSTANCES_MAX:
        cluster.deploy(host, draw.choice(sorted(UPSTREAMS)))


@operation()
def leave(world: World, draw: random.Random) -> None:
    """Does what `weft leave` does under systemd."""
    cluster, agent = world.cluster, any_agent(world, draw)
    instances = cluster.instances_on(host := agent.host)
    for instance in instances:
        before_leaving(world, instance)
        cluster.retire(instance)
    _give_up(world, agent)
    if "--ephemeral" not in agent.command and host.boot:
        cluster.ask(host, "PUT", "/v1/agent/leave")
    agent.stop()
    _scrap(host)
    _take_over(world, host, _other_machine(world, draw), instances)


@operation()
def remove_machine(world: World, draw: random.Random) -> None:
    """The machine is compromised, so all on it keeps running."""
    cluster, agent = world.cluster, any_agent(world, draw)
    if not any(unit.host.boot for unit in cluster.nodes if unit is not agent):
        raise NotPossible
    world.promises.strike(*(instances := _give_up(world, agent)))
    done = cluster.run(draw, f"weft operator remove-agent {agent.host}")
    if is_stored(done):
        for instance in instances:
            world.promises.on_access_removed(instance, unconfirmed_by(done))
        # The backup of a server that lags may still have the agent, which can then get new certificates.
        world.before_new_servers.append(
            lambda: [world.promises.access.removals.pop(it, None) for it in instances]
        )
    _take_over(world, agent.host, _other_machine(world, draw), instances)


def _begin_maintenance(world: World, host: Host) -> bool:
    """Returns whether it was confirmed. It ends before the mesh must heal."""
    cluster, command = world.cluster, "weft maint --disable"

    def end_maintenance() -> None:
        for instance in cluster.instances_on(host):
            world.promises.access.before_putting_back(instance)
            instance.is_in_maintenance = False
        host.is_in_maintenance = False
        if any(unit.host is host for unit in cluster.nodes):
            world.require(lambda: not host.run(command).exit_code, f"`{command}` succeeds", 120, 5)

    for instance in cluster.instances_on(host):
        before_leaving(world, instance)
        instance.is_in_maintenance = True
    world.promises.disturb(*instances_on(world, host))
    host.is_in_maintenance = True
    world.chores.append(end_maintenance)
    return not host.run("weft maint --enable").exit_code


@operation()
def maintain_node(world: World, draw: random.Random) -> None:
    host = world.cluster.shell(draw)
    if _begin_maintenance(world, host):
        for instance in world.cluster.instances_on(host):
            world.promises.access.on_taken_out(instance)


@fault()
def reused_address(world: World, draw: random.Random) -> None:
    """A machine dies for good. A new one gets its address, and runs its services in any order."""
    cluster, agent = world.cluster, any_agent(world, draw)
    world.is_calm = False
    world.promises.strike(*(instances := _give_up(world, agent)))
    _scrap(old := agent.host)
    sleep(draw.choice((0, 1, 5)))
    new = _add_machine(world, draw, old.ip)
    sleep(2)
    is_held_back = draw.random() < 0.5 and _begin_maintenance(world, new)
    _take_over(world, old, new, draw.sample(instances, len(instances)))
    for instance in cluster.instances_on(new) if is_held_back else ():
        world.promises.access.on_taken_out(instance)
    sleep(5)


@fault()
def new_address(world: World, draw: random.Random) -> None:
    host = any_agent(world, draw).host
    world.is_calm = False
    world.promises.strike(*world.cluster.instances_on(host))
    host.switch_off()
    host.ip = world.new_ip()
    sleep(draw.choice((0, 1, 8)))
    host.switch_on()


def _give_node_back(world: World, original: Host) -> None:
    """If the copy has taken over the node, the original counts as the clone until it gets a new token."""
    cluster = world.cluster

    def has_node() -> bool:
        if not (agent := next((unit for unit in cluster.agents if unit.host is original), None)):
            return True
        answer = cluster.ask(original, "GET", "/v1/agent/membership", is_told=False)
        state = answer.status == 200 and answer.body["State"]
        if state == "clone":
            made = cluster.servers[0].host.run(f"weft join-token create --node {original}")
            if not made.exit_code:
                cluster.rights.doubt_list(original)
                original.write("/etc/weft/agents.join", made.output)
                agent.restart()
        return state == "joined"

    world.require(has_node, f"{original} has its node again", 120, 5)
    original.write("/etc/weft/agents.join", cluster.keys["agents.join"])


@fault()
def cloned_machine(world: World, draw: random.Random) -> None:
    """A copy of an agent's machine starts at another address, until the operator switches it off."""
    cluster, original = world.cluster, any_agent(world, draw).host

    def watch_original() -> None:
        """The copy may take over the node while the original is out of touch, and then confirms for it."""
        while clone.boot and world.contact.is_steady(original):
            sleep(0.5)
        if clone.boot:
            world.promises.strike(*cluster.instances_on(original))
            world.promises.access.outcasts += cluster.instances_on(original)
            cluster.rights.doubt_list(original)  # a new join token brings its own
            world.chores.append(lambda: _give_node_back(world, original))

    world.notes.setdefault("cloned", []).append(original)
    clone = world.new_host("vm", name=original.name)
    processes.switch_off(clone)
    world.say(f"# the disk of {original} is copied to the machine at {clone.ip}")
    shutil.copytree(original.disk, clone.disk, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.sock"))
    for unit in original.units:
        if unit.is_enabled and unit.command.startswith("weft "):
            clone.units.append(Unit(clone, unit.name, unit.command, is_enabled=True))
    for instance in cluster.instances_on(original):
        twin = copy.copy(instance)
        world.promises.access.outcasts.append(twin)
        twin.sidecar = next(unit for unit in clone.units if unit.name == instance.sidecar.name)
        world.application.instances[key := world.new_name("clone-")] = twin
        if instance.is_run:
            twin.sidecar.command = twin.sidecar.command.removesuffix(instance.id) + key
            twin.sidecar.may_fail = True
            twin.application = RunApplication(twin.sidecar, key)
        else:
            clone.units.append(Unit(clone, key, f"application {key}", is_enabled=True))
    clone.switch_on()
    world.strike(draw.choice((5, 15, 30)), lambda: _scrap(clone))
    world.spawn(world.director.machine, "fault", watch_original)
    sleep(3)
