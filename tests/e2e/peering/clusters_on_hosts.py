"""Clusters on hosts of their own, with equal datacenters, node names, service names and addresses.

Each site is 10.0.0.0/24 behind a NAT router. The router of site N forwards the ports 8502 and 8444
of 10.N.0.X to 10.0.0.X. No packet can leave these namespaces.
"""

import contextlib
import functools
import http.client
import json
import shlex
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from registry.agent.join.files import FILE as MEMBERSHIP_FILE
from tests.e2e.peering import named_app
from tests.support.forking import WEFT
from tests.support.machines.hosts import Host, Lan, lan
from tests.support.plugins import external_programs
from tests.support.processes import Child
from tests.support.waiting import eventually

WITHIN_S = 120.0  # some thirty processes share two cores
WAN, ROUTER = "10.255.0", "10.0.0.254"
SITES_MAX = 4
UPSTREAMS = {"local": 9101, "across": 9102, "abroad-first": 9103}
RETRIED = "/retried"
SHARED = ("weft-server-ca.pem", "weft-server-ca-key.pem", "ca.key", "management.token")
KEYS = (
    "weft tls ca create && openssl rand -base64 32 > ca.key && "
    "cat /proc/sys/kernel/random/uuid > management.token"
)
GATEWAY_RULES = 'service "mesh-gateway" { policy = "write" } mesh = "write"'


class Refused(OSError):
    """The API answered with another status than 200."""


wait = partial(eventually, within_s=WITHIN_S, despite=OSError)  # a process may be down, or lack a leader


def each(action: Callable[[Any], Any], items: Iterable[Any]) -> None:
    """All at once."""
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(action, items))


@dataclass
class Unit:
    """A process of a host, which can start again."""

    host: Host
    name: str
    program: tuple[str, ...]
    arguments: str
    process: Child | None = None

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.exit_code is None

    def start(self, more: str = "") -> None:
        command = f"{shlex.join(self.program)} {self.arguments} {more}"
        self.process = self.host.start(f"echo $$ > {self.name}.pid && exec {command}")

    def end(self, signal: str) -> int:
        """KILL also hits the children, or a gateway's would drain."""
        assert self.process
        children = "$(cat /proc/$pid/task/*/children || true)" if signal == "KILL" else ""
        self.host.run(f"pid=$(< {self.name}.pid); kill -{signal} $pid {children}")
        return self.process.wait(WITHIN_S)


class ClusterOnHosts:
    """One cluster, with ACLs and default settings. `peer` is its name for the other one."""

    def __init__(self, name: str, peer: str, network: Lan, router: Host, shape: tuple[int, int, int]) -> None:
        self.name, self.peer, self.router = name, peer, router
        self.weft = WEFT  # the version of units that are made from now on
        self.keys: dict[str, str] = {}
        self.units: dict[str, Unit] = {}
        self.servers, self.vms, self.gateways = (
            [network.host(f"{kind}{number + 1}") for number in range(count)]
            for kind, count in zip(("s", "vm", "gw"), shape, strict=True)
        )
        self.hosts = [*self.servers, *self.vms, *self.gateways]
        router.attach(network, ROUTER)
        self._route()

    def _route(self) -> None:
        nat = "iptables -t nat -A"
        rules = ["echo 1 > /proc/sys/net/ipv4/ip_forward", f"{nat} POSTROUTING -o eth0 -j MASQUERADE"]
        for number in range(1, SITES_MAX + 1):
            if self.router.address != f"{WAN}.{number}":
                rules.append(f"ip route add 10.{number}.0.0/24 via {WAN}.{number}")
        for host in (*self.servers, *self.gateways):
            address, port = self.outside(host).split(":")
            rules.append(f"{nat} PREROUTING -d {address} -p tcp --dport {port} -j DNAT --to {host.address}")
            host.run(f"ip route add default via {ROUTER}")
        self.router.run(" && ".join(rules))

    def outside(self, host: Host) -> str:
        """Where other sites reach a server or a gateway."""
        site, number = (it.address.rpartition(".")[2] for it in (self.router, host))
        return f"10.{site}.0.{number}:{8502 if host in self.servers else 8444}"

    @property
    def live_servers(self) -> list[Host]:
        return [host for host in self.servers if self.units[host.name].running]

    def api(self, method: str, path: str, body: object = None, at: Host | None = None) -> Any:
        """As the operator. Bytes pass as they are."""
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", 8500)) as connection:
            connection.sock = (at or self.live_servers[0]).connect(8500)
            data = body if body is None or isinstance(body, bytes) else json.dumps(body)
            connection.request(method, path, data, {"X-Consul-Token": self.keys["management.token"].strip()})
            answer = connection.getresponse()
            content = answer.read()
        if answer.status != 200:
            raise Refused(f"{self.name}: {method} {path}: {answer.status} {content.decode()}")
        return json.loads(content) if "json" in answer.getheader("Content-Type", "") else content

    def put(self, path: str, body: object, at: Host | None = None) -> Any:
        """Repeats the write through an election."""
        return wait(lambda: [self.api("PUT", path, body, at)], f"{self.name} takes {path}")[0]

    def entry(self, kind: str, name: str, **fields: object) -> None:
        self.put("/v1/config", {"Kind": kind, "Name": name, **fields})

    def type(self, command: str, *, check: bool = True, at: Host | None = None) -> str:
        typed = f"export WEFT_HTTP_TOKEN_FILE=management.token; {command}"
        return (at or self.servers[0]).run(typed, check=check, timeout_s=WITHIN_S)

    def leader(self) -> Host:
        address = wait(lambda: self.api("GET", "/v1/status/leader"), f"{self.name} has a leader")
        return next(host for host in self.servers if address.startswith(f"{host.address}:"))

    def peering(self) -> Any:
        return self.api("GET", f"/v1/peering/{self.peer}")

    def _start(self, host: Host, name: str, arguments: str, program: tuple[str, ...] = ()) -> None:
        self.units[name] = Unit(host, name, program or self.weft, arguments)
        self.units[name].start()

    def start_servers(self) -> None:
        """With the operator's own keys, which a clone shares."""
        if not self.keys:
            self.servers[0].run(KEYS)
            self.keys = {file: self.servers[0].run(f"cat {file}") for file in SHARED}
        each(self._start_server, self.servers)
        self.when_servers_serve()

    def _start_server(self, host: Host) -> None:
        for file, text in self.keys.items():
            host.write(f"/root/{file}", text)
        host.run(f"weft tls cert create --node {host.name} --address {host.address}")
        joins = " ".join(f"--retry-join {it.address}" for it in self.servers if it is not host)
        self._start(
            host,
            host.name,
            f"server --data-dir /var/lib/weft --bind {host.address} --bootstrap-expect {len(self.servers)} "
            f"{joins} --tls-ca weft-server-ca.pem --tls-cert dc1-server-{host.name}.pem --ca-key-file ca.key "
            f"--tls-key dc1-server-{host.name}-key.pem --management-token-file management.token",
        )

    def when_servers_serve(self) -> None:
        path = "/v1/catalog/service/consul?consistent"
        wait(
            lambda: all(len(self.api("GET", path, at=it)) == len(self.servers) for it in self.servers),
            f"all servers of {self.name} serve",
        )

    def start_agents(self) -> None:
        for host in (*self.vms, *self.gateways):
            self._give_join_token(host)
            arguments = "agent --data-dir /var/lib/weft-agent --server 10.0.0.1 --join-token-file agent.join"
            self._start(host, f"{host.name}-agent", arguments)
        wait(lambda: len(self.api("GET", "/v1/catalog/nodes")) == len(self.hosts), "all agents have joined")

    def _give_join_token(self, host: Host) -> None:
        host.write("/root/agent.join", self.put("/v1/join-token", {"Node": host.name})["Token"])

    def start_gateways(self) -> None:
        self.put("/v1/acl/policy", {"Name": "gateway", "Rules": GATEWAY_RULES})
        token = self.put("/v1/acl/token", {"Policies": [{"Name": "gateway"}]})["SecretID"]
        for host in self.gateways:
            host.write("/root/mesh.token", token)
            arguments = f"gateway mesh --wan-address {self.outside(host)} --token-file mesh.token"
            self._start(host, host.name, arguments)

    def start_services(self, instances: int, upstreams: Iterable[str]) -> None:
        """One `web` on the first VM, and instances of `orders` on all VMs."""
        self.entry("proxy-defaults", "global", Config={"protocol": "http"})
        self.entry("service-intentions", "orders", Sources=[{"Name": "web", "Action": "allow"}])
        self.retry("orders")
        for number in range(1, instances + 1):
            host, name, port = self.vms[number % len(self.vms)], f"orders-{number}", 9000 + number
            self._start(host, f"{name}-app", f"{port} {self.name}", ("python", named_app.__file__))
            check = {"TCP": f"127.0.0.1:{port}", "Interval": "1s"}
            service = {"Name": "orders", "ID": name, "Port": port, "Check": check}
            self._start_sidecar(host, name, service | {"Connect": {"SidecarService": {"Port": port + 12000}}})
        self._start_sidecar(self.vms[0], "web", self.web(upstreams))

    def web(self, upstreams: Iterable[str]) -> dict[str, object]:
        """The definition of `web`."""
        known = {
            "local": {"DestinationName": "orders"},
            "across": {"DestinationName": "orders", "DestinationPeer": self.peer},
            "abroad-first": {"DestinationName": "abroad-first"},
        }
        proxy = {"Upstreams": [known[name] | {"LocalBindPort": UPSTREAMS[name]} for name in upstreams]}
        connect = {"SidecarService": {"Port": 21000, "Proxy": proxy}}
        return {"Name": "web", "Port": 9000, "Connect": connect}

    def _start_sidecar(self, host: Host, name: str, service: dict[str, object]) -> None:
        credential = self.put("/v1/agent/service/register?credential", service, host)
        host.write(f"/root/{name}.credential", json.dumps(credential))
        self._start(host, name, f"sidecar --credential {name}.credential --state-dir {name}.state")

    def retry(self, service: str) -> None:
        """Gives the path RETRIED a retry policy."""
        policy = {"NumRetries": 3, "RetryOn": ["5xx"]}
        route = {"Match": {"HTTP": {"PathPrefix": RETRIED}}, "Destination": policy}
        self.entry("service-router", service, Routes=[route])

    def export(self) -> None:
        services = [{"Name": name, "Consumers": [{"Peer": self.peer}]} for name in ("orders", "marker")]
        self.entry("exported-services", "default", Services=services)
        sources = [{"Name": "web", "Action": "allow"}, {"Name": "web", "Peer": self.peer, "Action": "allow"}]
        self.entry("service-intentions", "orders", Sources=sources)

    def mark(self, tag: str) -> None:
        """A change that the peer must learn."""
        service = {"Service": "marker", "Port": 1, "Tags": [f"{self.name}-{tag}"]}
        self.put("/v1/catalog/register", {"Node": "marker", "Address": "10.0.0.99", "Service": service})

    def view(self, query: str = "", at: Host | None = None) -> list[tuple[str, str, list[str], bool]]:
        """Node, id, tags and health of the instances of both exported services."""
        return sorted(
            (
                row["Node"]["Node"],
                row["Service"]["ID"],
                row["Service"]["Tags"] or [],
                all(check["Status"] == "passing" for check in row["Checks"]),
            )
            for name in ("orders", "marker")
            for row in self.api("GET", f"/v1/health/service/{name}{query}", at=at)
        )

    def when_healthy(self) -> None:
        """The catalog may still hold the health of a machine's former life, so each gateway is asked too."""
        self.when_servers_serve()
        for host in self.gateways:
            listens = functools.partial(host.run, "ss --no-header --listening --tcp sport = 8444")
            wait(listens, f"{host.name} of {self.name} listens")
        wait(lambda: not self.api("GET", "/v1/health/state/critical"), f"all checks of {self.name} pass")
        wait(
            lambda: len(self.api("GET", "/v1/health/service/mesh-gateway?passing")) == len(self.gateways),
            f"all gateways of {self.name} serve",
        )

    def power_on(self, host: Host) -> None:
        host.power_on()
        host.run(f"ip route add default via {ROUTER}")
        if host not in self.servers:  # with short leaves, the agent's certificate may expire any moment
            self._give_join_token(host)
            host.run(f"rm /var/lib/weft-agent/{MEMBERSHIP_FILE}")

    def revive(self) -> None:
        """Starts the units that have ended."""
        for unit in self.units.values():
            if not unit.running:
                unit.start()


def invite(inviter: ClusterOnHosts, dialler: ClusterOnHosts) -> str:
    """Copies a token to the dialler's servers. Returns the command that accepts it."""
    addresses = " ".join(f"--address {inviter.outside(host)}" for host in inviter.servers)
    token = inviter.type(f"weft peering invite {inviter.peer} {addresses}")
    for host in dialler.servers:
        host.write("/root/peer.token", token)
    return f"weft peering accept peer.token --name {dialler.peer}"


def when_agreed(one: ClusterOnHosts, other: ClusterOnHosts) -> float:
    """Seconds until every live server holds the other side's instances, and each side the other's root."""

    def follows(site: ClusterOnHosts, owner: ClusterOnHosts) -> bool:
        peering = site.peering()
        if peering["State"] != "ACTIVE" or not peering["Link"]["HasActiveRoot"]:
            return False
        own = owner.view()
        return all(site.view(f"?peer={site.peer}&stale", host) == own for host in site.live_servers)

    began = time.monotonic()
    wait(lambda: follows(one, other) and follows(other, one), f"{one.name} and {other.name} agree")
    return time.monotonic() - began


NewCluster = Callable[[str, str, tuple[int, int, int]], ClusterOnHosts]


@contextlib.contextmanager
def sites(folder: Path) -> Iterator[NewCluster]:
    """Makes sites from a name, the peer's name, and the numbers of servers, VMs and gateways."""
    external_programs.require("openssl")
    external_programs.require("iptables")
    with contextlib.ExitStack() as stack:
        wan = stack.enter_context(lan(folder / "wan", WAN))

        def new(name: str, peer: str, shape: tuple[int, int, int]) -> ClusterOnHosts:
            return ClusterOnHosts(name, peer, stack.enter_context(lan(folder / name)), wan.host(name), shape)

        print(f"the hosts' logs are {folder}/*/*/output")
        yield new
