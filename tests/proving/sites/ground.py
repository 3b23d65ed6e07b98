"""Three sites, each 10.0.0.0/24 behind a NAT router with one open port. No packet can leave them.

A site has a server, whose host also runs the services, and two gateways on hosts of their own.
"""

import contextlib
import itertools
import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.e2e.peering import clusters_on_hosts
from tests.e2e.peering.clusters_on_hosts import ROUTER, WAN, Unit, each, wait
from tests.proving.sites import app
from tests.support.machines.hosts import Host, Lan

OPEN_PORT, PEERING_PORT = 8444, 8504
DRAIN_TIMEOUT_S = 30
CALLERS = {"sidecar": 9101, "envoy": 9102}  # the ports of their upstream
UNEXPORTED = "billing"
WEST_NAME, WEST_SECOND = "west.example", f"{WAN}.102"
_FIREWALL = """
table ip router {{
  chain arriving {{ type nat hook prerouting priority dstnat; {balance}
  }}
  chain leaving {{ type nat hook postrouting priority srcnat; oifname eth0 ip saddr 10.0.0.0/24 masquerade; }}
  chain passing {{
    type filter hook forward priority filter; policy drop
    ct state established,related accept
    ct state new ct status dnat accept
    ct state new iifname eth1 ip saddr {{ {gateways} }} accept
  }}
  chain own {{
    type filter hook input priority filter; policy drop
    iifname != eth0 accept
    ct state established,related accept
    ct state new tcp dport {port} accept
  }}
  chain sent {{ type filter hook output priority filter; oifname eth0 ct state invalid drop; }}
}}
"""
_HAPROXY = """
global
  maxconn 1000
  nbthread 1
  log stdout format short daemon
listen gateways
  mode tcp
  log global
  option tcplog
  bind :{port}
  balance roundrobin
  timeout connect 2s
  timeout client 1h
  timeout server 1h
  default-server check rise 1
"""


class ClusterBehindNat(clusters_on_hosts.ClusterOnHosts):
    """West has HAProxy and a name with two addresses. The others have plain DNAT, which checks no health."""

    def __init__(self, name: str, network: Lan, router: Host) -> None:
        self.addresses = [router.address, *([WEST_SECOND] if name == "west" else [])]
        self.wan_address = f"{WEST_NAME if name == 'west' else router.address}:{OPEN_PORT}"
        self.instances: list[str] = []  # of `orders`
        self.token = ""  # with which east has joined
        self._numbers = itertools.count(1)
        super().__init__(name, "east", network, router, (1, 0, 2))
        (self.server,) = self.servers

    @property
    def live_servers(self) -> list[Host]:
        return self.servers

    def _route(self) -> None:
        for host in self.hosts:
            host.run(f"ip route add default via {ROUTER}")
        behind = [it.address for it in self.gateways]
        balance = ""
        if self.name == "west":
            self.router.run(f"ip addr add {WEST_SECOND}/24 dev eth0")
            servers = "".join(f"  server {it.name} {it.address}:{OPEN_PORT}\n" for it in self.gateways)
            self.router.write("/root/haproxy.cfg", _HAPROXY.format(port=OPEN_PORT) + servers)
            self.router.start("exec haproxy -db -f haproxy.cfg")
        else:
            turns = f"numgen inc mod 2 map {{ 0 : {behind[0]}, 1 : {behind[1]} }}"
            balance = f"iifname eth0 tcp dport {OPEN_PORT} dnat to {turns}"
        rules = _FIREWALL.format(balance=balance, gateways=", ".join(behind), port=OPEN_PORT)
        self.router.write("/root/router.nft", rules)
        self.router.run(
            "nft -f router.nft && echo 1 > /proc/sys/net/ipv4/ip_forward && "
            "echo 0 > /proc/sys/net/netfilter/nf_conntrack_tcp_loose"  # a forgotten flow stays forgotten
        )

    def start(self) -> None:
        self._start(
            self.server,
            self.server.name,
            f"server --data-dir data --init --share-dir . --datacenter {self.name} "
            f"--bind {self.server.address}",
        )
        token = self.server.path("/root/data/keys/management.token")
        self.keys["management.token"] = wait(token.read_text, f"{self.name} has a management token")
        self.server.run("cp data/keys/management.token .")
        self.entry("proxy-defaults", "global", Config={"protocol": "http"})
        self.entry("mesh", "mesh", Peering={"PeerThroughMeshGateways": True})
        self.type("weft gateway token mesh --out mesh.token")
        for host in self.gateways:
            for file in ("mesh.token", "ca.pem"):
                host.write(f"/root/{file}", self.server.run(f"cat {file}"))
            self._start(
                host,
                host.name,
                f"gateway mesh --id {host.name} --wan-address {self.wan_address} --token-file mesh.token "
                f"--http-addr https://{self.server.address}:8501 --ca-file ca.pem "
                f"--drain-timeout {DRAIN_TIMEOUT_S}",
            )
        self._start_instance(UNEXPORTED, UNEXPORTED, 9000)

    def start_orders(self, count: int) -> None:
        """Returns when they are healthy. `instances` then names only the new ones."""
        numbers = list(itertools.islice(self._numbers, count))
        self.instances = [f"orders-{it}" for it in numbers]
        for name, number in zip(self.instances, numbers, strict=True):
            self._start_instance("orders", name, 9000 + number)
        wanted = {f"{it}-sidecar-proxy" for it in self.instances}
        wait(lambda: wanted <= self.passing("connect/orders"), f"the instances of {self.name} are healthy")

    def remove_instance(self, name: str) -> None:
        """At once. After SIGTERM, the sidecar would serve on while it waits for a peer that hears nothing."""
        for unit in (name, f"{name}-app"):
            self.units.pop(unit).end("KILL")
        self.put(f"/v1/agent/service/deregister/{name}", None)

    def _start_instance(self, service: str, name: str, port: int) -> None:
        self._start(self.server, f"{name}-app", f"{port} {self.name}/{name}", ("python", app.__file__))
        sidecar = f"sidecar --service {service} --id {name} --port {port} --sidecar-port {port + 12000}"
        self._start(self.server, name, f"{sidecar} --token-file management.token")

    def start_callers(self) -> None:
        targets = [{"Peer": "west"}, {"Peer": "north"}]
        self.entry("service-resolver", "orders", Failover={"*": {"Targets": targets}})
        self.entry("service-intentions", "orders", Sources=[{"Name": "web", "Action": "allow"}])
        sidecar = f"sidecar --service web --id web-sidecar --upstream orders={CALLERS['sidecar']}"
        self._start(self.server, "sidecar", f"{sidecar} --token-file management.token")
        proxy = {"Upstreams": [{"DestinationName": "orders", "LocalBindPort": CALLERS["envoy"]}]}
        connect = {"SidecarService": {"Port": 21102, "Proxy": proxy}}
        self.server.write(
            "/root/web.json", json.dumps({"Name": "web", "ID": "web-envoy", "Connect": connect})
        )
        self.type("weft services register web.json")
        envoy = "connect envoy --sidecar-for web-envoy --token-file management.token -- --concurrency 1"
        self._start(self.server, "envoy", envoy)

    def passing(self, what: str) -> set[str]:
        return {it["Service"]["ID"] for it in self.api("GET", f"/v1/health/{what}?passing")}

    def when_gateways_serve(self) -> None:
        """The catalog may still hold a killed gateway for healthy, so each must also listen."""
        listens = f"ss -Hltn sport = {OPEN_PORT}"
        wait(
            lambda: all(
                it.run(listens) and it.name in self.passing("service/mesh-gateway") for it in self.gateways
            ),
            f"both gateways of {self.name} serve",
        )

    def busiest_gateway(self) -> Unit:
        host = max(self.gateways, key=lambda it: it.run("ss -Htn state established").count("\n"))
        return self.units[host.name]

    def invite(self, east: "ClusterBehindNat") -> None:
        self.entry(
            "exported-services", "default", Services=[{"Name": "orders", "Consumers": [{"Peer": "east"}]}]
        )
        self.entry(
            "service-intentions", "orders", Sources=[{"Name": "web", "Peer": "east", "Action": "allow"}]
        )
        self.token = self.type("weft peering invite east")
        east.server.write(f"/root/{self.name}.token", self.token)
        east.type(f"weft peering accept {self.name}.token --name {self.name}")


@dataclass(frozen=True)
class Ground:
    east: ClusterBehindNat
    west: ClusterBehindNat
    north: ClusterBehindNat

    def __iter__(self) -> Iterator[ClusterBehindNat]:
        return iter((self.east, self.west, self.north))

    def start(self) -> None:
        names = "127.0.0.1 localhost\n" + "".join(f"{it} {WEST_NAME}\n" for it in self.west.addresses)
        for site in self:
            for host in site.hosts:
                host.write("/etc/hosts", names, 0o644)
                host.write("/etc/resolv.conf", "", 0o644)
        each(ClusterBehindNat.start, self)
        each(lambda it: it[0].start_orders(it[1]), ((self.west, 3), (self.north, 2)))
        each(ClusterBehindNat.when_gateways_serve, self)
        each(lambda it: it.invite(self.east), (self.west, self.north))
        self.east.start_callers()

    def ailments(self) -> list[str]:
        units = [(site, unit) for site in self for unit in site.units.values()]
        ended = [f"{unit.name} of {site.name} has ended" for site, unit in units if not unit.running]
        return ended or [
            f"{site.name} shows its peering with {it['Name']} as {it['State']}: {it['Link'].get('LastError')}"
            for site in self
            for it in site.api("GET", "/v1/peerings")
            if it["State"] != "ACTIVE"
        ]


@contextlib.contextmanager
def ground(folder: Path) -> Iterator[Ground]:
    """Hosts and routers, on which nothing of Weft runs yet. The hosts' logs are `folder`/*/*/output."""
    with contextlib.ExitStack() as stack:

        def network(name: str, *prefix: str) -> Lan:
            return stack.enter_context(contextlib.closing(Lan(folder / name, *prefix)))

        wan = network("routers", WAN)
        yield Ground(*(ClusterBehindNat(it, network(it), wan.host(it)) for it in ("east", "west", "north")))


@contextlib.contextmanager
def dropping(host: Host, *matches: str, verdict: str = "drop") -> Iterator[None]:
    """Meanwhile the host drops the arriving packets that one of these nft expressions matches."""
    rules = "".join(f"{it} {verdict}; " for it in matches)
    host.run(
        f"nft 'table ip fault {{ chain arriving {{ type filter hook prerouting priority raw; {rules}}}; }}'"
    )
    try:
        yield
    finally:
        host.run("nft delete table ip fault")
