"""A second cluster whose `web` calls services of the first: docs/operating/peering.md, guides/failover.md.

Whichever of these steps comes first builds that cluster, peers with it, and exports and allows everything.
Doctor rightly objects to an upstream that leads nowhere, so the operator peers and exports again before the
mesh must heal.
"""

import json
import random
import signal
from collections.abc import Callable, Collection
from functools import partial

from tests.support.refusals import id_in

from ...system.kernel import KERNEL, sleep
from ..access import is_stored, unconfirmed_by
from ..cluster import Cluster, NotPossible
from ..hosts import Host
from ..promises import Edge
from ..steps import operation
from ..world import World

SERVICES = {"orders": "orders@dc1", "stock": "stock"}  # with their upstreams; a resolver leads to the second
GATEWAY_TOKEN = "/etc/weft/mesh.token"
CLOSED_S = 2.0  # long enough for a few calls


class Border:
    """A call across it needs the peering, an export and an intention. Each is None while it is in doubt.

    The methods that run commands return whether they are done.
    """

    def __init__(self, world: World, draw: random.Random) -> None:
        self.home, self.abroad = world.cluster, _found_second_cluster(world, draw)
        self.is_peered: bool | None = False
        self.is_exported: dict[str, bool | None] = dict.fromkeys(SERVICES, False)
        self.is_allowed: dict[str, bool | None] = dict.fromkeys(SERVICES, False)
        self._world = world
        self._inviter, self._dialler = draw.sample(world.clusters, 2)
        self._unfinished: dict[str, Callable[[], bool]] = {}
        self._addresses = {unit.host.ip for unit in self._inviter.servers}  # that the dialler knows
        world.routines.append(self._finish)
        world.before_restore.append(self._before_restore)

    def see_to(self, subject: str, attempt: Callable[[], bool]) -> None:
        """Tries now, and again before the mesh must heal if that fails."""
        self.see_to_later(subject, attempt)
        if attempt():
            del self._unfinished[subject]

    def see_to_later(self, subject: str, attempt: Callable[[], bool]) -> None:
        self._unfinished[subject] = attempt

    def open(self, see_to: Callable[[str, Callable[[], bool]], None]) -> None:
        """Sees to all that a call needs, but for the peering."""
        for cluster in (self.home, self.abroad):
            see_to(f"the gateway of {cluster.name}", partial(_run_gateway, cluster))
        see_to("the exports", partial(self.export, SERVICES))
        for service in SERVICES:
            see_to(f"the access to {service}", partial(self.set_intention, service, allows=True))

    def _before_restore(self) -> None:
        """The peering stays. Exports, intentions and the gateway's right may go back."""
        self.is_exported, self.is_allowed = dict.fromkeys(SERVICES), dict.fromkeys(SERVICES)
        for may_allow in (True, False):
            self._before(SERVICES, may_allow=may_allow)
        for gateway in self.home.gateways:
            gateway.may_fail = True
        self.open(self.see_to_later)

    def _finish(self) -> None:
        addresses = {unit.host.ip for unit in self._inviter.servers}
        if addresses.isdisjoint(self._addresses):
            self.see_to_later("the peering", self.peer)
        self._addresses = addresses
        if not any(unit.host is self.home.gateways[0].host for unit in self.home.nodes if self.home.gateways):
            self.see_to_later(f"the gateway of {self.home.name}", partial(_run_gateway, self.home))
        for subject in list(self._unfinished):
            self._world.require(self._unfinished.pop(subject), f"the operator can change {subject}", 120, 5)

    def peer(self) -> bool:
        self.is_peered = None
        self._before(SERVICES, may_allow=True)
        invited = _inheriting(self._inviter.shell(KERNEL.draw), f"weft peering invite {self._dialler.name}")
        if invited.exit_code:
            return False
        (host := self._dialler.shell(KERNEL.draw)).write("peer.token", invited.output)
        accepted = _inheriting(host, f"weft peering accept peer.token --name {self._inviter.name}")
        if accepted.exit_code and "joined, but" not in accepted.errors:
            return False
        self.is_peered = True
        return self._after(SERVICES)

    def unpeer(self, here: Cluster) -> bool:
        there = self.abroad if here is self.home else self.home
        self.is_peered = None
        self._before(SERVICES, may_allow=False)
        done = here.run(KERNEL.draw, f"weft peering delete {there.name}")
        if not is_stored(done):
            return False
        self.is_peered = False
        if done.exit_code:
            return self._after(SERVICES)
        return self._after(SERVICES, unconfirmed=())  # its other warnings say what each side loses

    def export(self, services: Collection[str]) -> bool:
        """Exports these services, and no others."""
        added = [it for it in services if not self.is_exported[it]]
        removed = [it for it in SERVICES if it not in services and self.is_exported[it] is not False]
        self.is_exported |= dict.fromkeys(added + removed)
        self._before(added, may_allow=True)
        self._before(removed, may_allow=False)
        rows = [{"Name": name, "Consumers": [{"Peer": self.abroad.name}]} for name in services]
        entry = {"Kind": "exported-services", "Name": "default", "Services": rows}
        (host := self.home.shell(KERNEL.draw)).write_and_tell("exports.json", json.dumps(entry))
        if not is_stored(done := host.run("weft config write exports.json")):
            return False
        self.is_exported = {name: name in services for name in SERVICES}
        return self._after(added) and self._after(removed, unconfirmed_by(done))

    def set_intention(self, service: str, *, allows: bool) -> bool:
        self.is_allowed[service] = None
        self._before([service], may_allow=allows)
        command = f"weft intention create web@{self.abroad.name} {service} --replace"
        if not is_stored(done := self.home.run(KERNEL.draw, command if allows else f"{command} --deny")):
            return False
        self.is_allowed[service] = allows
        return self._after([service], None if allows else unconfirmed_by(done))

    def _edge(self, service: str) -> Edge:
        return self.abroad, "web", SERVICES[service]

    def _before(self, services: Collection[str], *, may_allow: bool) -> None:
        for service in services:
            self._world.promises.before_access_changes(self._edge(service), may_allow=may_allow)

    def _after(self, services: Collection[str], unconfirmed: Collection[str] | None = None) -> bool:
        """`unconfirmed` is what a command that took access away has named, if it could tell."""
        promises = self._world.promises
        for service in services:
            needs = (self.is_peered, self.is_exported[service], self.is_allowed[service])
            promises.is_allowed[self._edge(service)] = False if False in needs else all(needs) or None
            if unconfirmed is not None:
                promises.on_access_removed(self._edge(service), unconfirmed)
        return True


def _found_second_cluster(world: World, draw: random.Random) -> Cluster:
    cluster = Cluster(world, "dc2")
    cluster.upstreams = {"web": tuple(SERVICES.values())}
    cluster.found(servers=1, agents=1)
    peer = {"Peer": world.cluster.name}
    way = draw.choice(({"Redirect": peer}, {"Failover": {"*": {"Targets": [peer]}}}))
    gateway = {"Mode": draw.choice(("", "", "local", "remote", "none"))}
    for entry in (
        {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}, "MeshGateway": gateway},
        {"Kind": "service-resolver", "Name": "stock", **way},
        {"Kind": "mesh", "Peering": {"PeerThroughMeshGateways": draw.random() < 0.3}},
    ):
        cluster.servers[0].host.write_and_tell("entry.json", json.dumps(entry))
        cluster.insist("weft config write entry.json")
    cluster.insist("weft intention create web stock")  # a fail-over needs it
    cluster.deploy(cluster.agents[0].host, "web")
    sleep(1)  # the agent joins
    world.clusters.append(cluster)
    world.start_counting(cluster, draw)
    return cluster


def _run_gateway(cluster: Cluster) -> bool:
    """Starts one, by its machine's list in the first cluster, and with a token in the second."""
    hosts = [unit.host for unit in cluster.agents or cluster.servers]
    cluster.gateways = [unit for unit in cluster.gateways if unit.host in hosts]
    host = cluster.gateways[0].host if cluster.gateways else KERNEL.draw.choice(hosts)
    if not host.boot:
        return False
    if cluster.name == "dc1":
        return _run_listed_gateway(cluster, host)
    if cluster.gateways and not host.run(f"weft acl token read --token-file {GATEWAY_TOKEN}").exit_code:
        return True
    host.file(GATEWAY_TOKEN).unlink(missing_ok=True)
    if host.run(f"weft gateway token mesh --out {GATEWAY_TOKEN}").exit_code:
        return False
    if cluster.gateways:
        cluster.gateways[0].restart()
    else:
        command = f"weft gateway mesh --token-file {GATEWAY_TOKEN} --state-dir /var/lib/weft-gateway"
        cluster.gateways.append(cluster.world.start_unit(host, "weft-gateway@mesh", command))
    return True


def _run_listed_gateway(cluster: Cluster, host: Host) -> bool:
    if host.run(f"weft machine add {host} --gateway mesh").exit_code:
        return False
    if not cluster.gateways:
        command = "weft gateway mesh --state-dir /var/lib/weft-gateway"
        cluster.gateways.append(cluster.world.start_unit(host, "weft-gateway@mesh", command))
    return True


def _on_the_border(step: Callable[[World, random.Random, Border], None]) -> Callable[..., None]:
    def action(world: World, draw: random.Random) -> None:
        if not all(any(unit.host.boot for unit in cluster.nodes) for cluster in world.clusters):
            raise NotPossible
        if "border" in world.notes:
            step(world, draw, world.notes["border"])
            return
        world.notes["border"] = border = Border(world, draw)
        border.open(border.see_to)
        sleep(1)  # the gateways register
        border.see_to("the peering", border.peer)

    action.__name__ = step.__name__
    return action


@operation(weight=0.6)
@_on_the_border
def peer_or_unpeer(world: World, draw: random.Random, border: Border) -> None:
    """A running peering may also get a new token, which costs no call."""
    if border.is_peered and draw.random() < 0.7:
        border.see_to_later("the peering", border.peer)
        border.unpeer(draw.choice(world.clusters))
        sleep(CLOSED_S)
    else:
        border.see_to("the peering", border.peer)


@operation(weight=0.6)
@_on_the_border
def export_or_unexport(_world: World, draw: random.Random, border: Border) -> None:
    border.see_to_later("the exports", partial(border.export, SERVICES))
    border.export([it for it in SERVICES if draw.random() < 0.5])
    sleep(CLOSED_S)


@operation(weight=0.6)
@_on_the_border
def allow_or_deny_peer(_world: World, draw: random.Random, border: Border) -> None:
    service = draw.choice(list(SERVICES))
    attempt = partial(border.set_intention, service, allows=not border.is_allowed[service])
    border.see_to(f"the access to {service}", attempt)


@operation(weight=0.6)
@_on_the_border
def restart_gateway(world: World, draw: random.Random, _border: Border) -> None:
    """Each cluster has only one, so calls across the border may fail until it is back."""
    running = [unit for cluster in world.clusters for unit in cluster.gateways if unit.is_running]
    if not running:
        raise NotPossible
    gateway = draw.choice(running)
    world.promises.disturb(*world.callers_of_peers)
    if draw.random() < 0.5:
        gateway.restart()
    else:
        world.say(f"{gateway.host}$ kill -KILL <{gateway.name}>")
        gateway.process.signal(signal.SIGKILL)


def _inheriting(host, command):
    done = host.run(command)
    return host.run(f"{command} --accept {accept}") if (accept := id_in(done.errors)) else done
