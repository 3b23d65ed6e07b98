"""Two peered clusters with every data plane, and a load that makes new handshakes all the time.

Each caller is an instance of `web`, or the ingress gateway. `orders-PLANE` stands behind a relay, which ends
its connections after each round of calls. `steady-PLANE` keeps them. `probe-CALLER` is a service of the
cluster east, and has no instance until the test registers a TLS server of its own.
"""

import contextlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from tests.e2e.data_planes.apps import GrpcApp
from tests.e2e.data_planes.data_plane_mesh import LANGUAGES, PROXIES, START_S, Column, DataPlaneMesh, Link
from tests.support.processes import free_port
from tests.support.real_processes.released import released_weft
from tests.support.waiting import eventually

ANSWERS = ("a", "ok")  # of an application, and of a proxyless server
# A call that races with the end of its connection would fail without Weft, too.
AFTER_CLOSING_S = 1.0


class PeeredDataPlaneMesh(DataPlaneMesh):
    """Today's sidecar and Envoy call all `planes`. The others call today's sidecar and their own kind.

    `abroad` are the peer's services, as `PLANE@PEER`.
    """

    planes = steady = abroad = ()
    probed = "{}"  # what follows `probe-` in the name of a caller's probe

    def _start_all(self, _http_port):
        self.links, self.probes = {}, {}
        self.versions["previous"] = released_weft(self._folder)
        app = GrpcApp("a")
        self._stack.callback(app.stop)
        self.entry("proxy-defaults", "global", Config={"protocol": "grpc"}, MeshGateway={"Mode": "local"})
        self._gateway("mesh", f"--port={free_port()}", f"--wan-address=127.0.0.1:{free_port()}")
        for plane in self.steady:
            self.start(plane, f"steady-{plane}", "a", app.port)
        for plane in self.planes:
            self.start(plane, f"orders-{plane}", "c", 0 if plane in LANGUAGES else app.port)
            self._start_caller(plane, app.port)

    def _start_caller(self, plane, app_port):
        callees = [it for it in self.planes if plane in PROXIES or it in ("weft", plane)]
        callees += self.abroad if plane in (*PROXIES, "previous") else ()
        links = [("orders", it) for it in callees] + [("steady", it) for it in self.steady]
        self.ports[plane] = self._link(plane, links)
        self.start(plane, "web", plane, 0 if plane in LANGUAGES else app_port, self.ports[plane])
        if plane in LANGUAGES:
            self.programs[plane] = self._program(plane, f"web-{plane}")
            self._program(plane, f"orders-{plane}-c", "serve", f"127.0.0.1:{self.relays[plane].onward_port}")
        else:
            self._open_channels(plane)

    def _link(self, caller, callees):
        """Returns a local port for each of the caller's upstreams."""
        self.links[caller] = [(kind, Link(self, Column(caller, it))) for kind, it in callees]
        probed = self.probed.format(caller)
        self.probes[caller] = Link(self, Column(caller, probed))
        return {f"{kind}-{it}": free_port() for kind, it in (*callees, ("probe", probed))}

    def _gateway(self, kind, *flags):
        self._processes.start_weft(kind, "gateway", kind, "--address=127.0.0.1", *flags, *self._api)

    def peer_with(self, name, *exported):
        services = [{"Name": it, "Consumers": [{"Peer": name}]} for it in exported]
        self.entry("exported-services", "default", Services=services)
        sources = [{"Name": "web"}, {"Name": "ingress-gateway"}, {"Name": "web", "Peer": name}]
        self.entry("service-intentions", "*", Sources=[it | {"Action": "allow"} for it in sources])


class East(PeeredDataPlaneMesh):
    """The cluster that moves to the company's root."""

    planes = ("weft", "previous", "envoy", *LANGUAGES)
    steady = ("weft", "previous")
    abroad = ("weft@west", "previous@west", "envoy@west")

    def _start_all(self, http_port):
        super()._start_all(http_port)
        ports = self.ports["ingress"] = self._link("ingress", [("orders", it) for it in ("weft", "envoy")])
        listeners = [
            {"Port": port, "Protocol": "grpc", "Services": [{"Name": it, "Hosts": ["127.0.0.1"]}]}
            for it, port in ports.items()
        ]
        self.entry("ingress-gateway", "ingress-gateway", Listeners=listeners)
        self._gateway("ingress")
        self._open_channels("ingress")


class West(PeeredDataPlaneMesh):
    """The peer, which keeps its own root."""

    planes = ("weft", "previous", "envoy")
    abroad = ("weft@east", "envoy@east")  # a proxyless server refuses callers from peers
    probed = "west-{}@east"

    def __init__(self, stack, folder, east):
        super().__init__(stack, folder, leaf_ttl_s=3600)
        token = self.server.ok("POST", "/v1/peering/token", {"PeerName": "east"})["PeeringToken"]
        east.server.ok("POST", "/v1/peering/establish", {"PeerName": "west", "PeeringToken": token})
        self.peer_with("east", *(f"orders-{it}" for it in self.planes))
        probes = (f"probe-west-{it}" for it in self.planes)
        east.peer_with("west", "orders-weft", "orders-envoy", *probes)


class Load:
    """Each caller calls each of its upstreams once a round. No call is repeated."""

    def __init__(self, **clusters):
        self._callers = {
            f"{name} {it}": links for name, to in clusters.items() for it, links in to.links.items()
        }
        self._relays = [it for cluster in clusters.values() for it in cluster.relays.values()]
        self.rounds, self.calls, self.failed = 0, 0, []

    @property
    def handshakes(self):
        return sum(it.accepted for it in self._relays)

    def _round(self, threads):
        def call_all(caller):
            return [
                f"{time.strftime('%X')} {caller} -> {kind}-{link.column.callee}: {reply} {link.last_error}"
                for kind, link in self._callers[caller]
                if (reply := link.call(service=kind)) not in ANSWERS
            ]

        failed = [it for found in threads.map(call_all, self._callers) for it in found]
        for relay in self._relays:
            relay.close_connections()
        time.sleep(AFTER_CLOSING_S)
        return failed

    def _when_all_answer(self, threads):
        def answer():
            failed = self._round(threads)
            assert not failed, "\n".join(failed)
            return True

        eventually(answer, "all calls are answered", 3 * START_S, despite=AssertionError)

    @contextlib.contextmanager
    def running(self):
        over = threading.Event()

        def call_on():
            while not over.is_set():
                self.failed += self._round(threads)
                self.calls += sum(map(len, self._callers.values()))
                self.rounds += 1

        with ThreadPoolExecutor(len(self._callers) + 1) as threads:
            self._when_all_answer(threads)
            calling = threads.submit(call_on)
            try:
                yield self
            finally:
                over.set()
                calling.result()

    def check(self, phase):
        """Waits for two whole rounds. Each must have made new connections to every relay."""
        rounds, before = self.rounds + 3, [it.accepted for it in self._relays]
        eventually(lambda: self.rounds >= rounds, "the load goes on", 3 * START_S)
        print(
            time.strftime("%X"),
            f"{phase}: {self.calls} calls, {self.handshakes} connections, {len(self.failed)} failed",
        )
        assert not self.failed, "\n".join(self.failed[:40])
        assert all(it.accepted >= count + 2 for it, count in zip(self._relays, before, strict=True))
