"""Sidecars that report to a server whose measurements have the test's clock."""

import struct
import time
from bisect import bisect_left
from itertools import count
from types import SimpleNamespace

from registry.catalog.tables.services import get_instance
from registry.errors import NotReady
from registry.measurements.gauges import build_sample
from registry.measurements.reporter import Reporter
from registry.measurements.tally import Edge
from registry.observe.aggregator import Aggregator
from tests.support.control_plane.tallies import tally
from weft.kernel.outcomes import CANCELLED, GIVEN_UP_S, NO_GRPC_STATUS
from weft.pb.mesh.v1.observe_pb2 import Ended, InstanceTrouble, Measurement, Measurements, Waits
from weft.telemetry.histogram import FINE_BOUNDS_S

_NUMBERS = count(1)


class ReportingSidecars:
    def __init__(self, client):
        self.client, self.aggregator = client, client.registry.aggregator
        self.now = self.aggregator.now() + 1.5 - time.time() % 1  # answers round to seconds: avoid their ends
        self.aggregator._now = lambda: self.now
        self.aggregator._reset(leads=True)
        self.now += 1e-6  # a span excludes its first moment

    def calls(self, source, destination, statuses, target="", **reasons):
        self.aggregator.add_calls(
            iter([(Edge(False, source, destination, "", target), tally(statuses, **reasons))])
        )

    async def passes(self, seconds):
        self.now += seconds
        await self.aggregator.tick()

    async def runs(self, seconds, *reports, period_s=1):
        """Each `(sidecar, message)` is reported in the middle of each period."""
        for _ in range(seconds // period_s):
            await self.passes(period_s / 2)
            for sidecar, message in reports:
                sidecar.tells(message, period_s)
            for follower in {it.server for it, _ in reports} - {self.aggregator}:
                await follower.tick()
            await self.passes(period_s / 2 + 1e-6)

    async def sidecar(self, name, service_id="", server=None):
        number = next(_NUMBERS)
        connect = {"SidecarService": {"Port": 21_000 + number, "Checks": []}}
        await self.client.register(
            {"Name": name, "ID": service_id, "Port": 8000 + number, "Connect": connect}
        )
        return Sidecar(self.client.registry.log, service_id or name, server or self.aggregator)

    async def intend(self, source, destination, action):
        await self.aggregator.tick()  # as its own timer may: the rules before this one then count as recent
        path = f"/v1/connect/intentions/exact?source={source}&destination={destination}"
        await self.client.put(path, {"Action": action})

    async def get(self, path):
        return await self.client.get(f"/v1/mesh/{path}")

    async def edge(self, query=""):
        (found,) = (await self.get(f"picture?{query}"))["Edges"]
        return found

    async def services(self, query=""):
        return {it["Name"]: it for it in (await self.get(f"graph?edges=false&{query}"))["Services"]}


def follower_of(mesh):
    async def report(request, _metadata):
        if link.is_cut:
            raise NotReady("cut")
        mesh.aggregator.on_follower_report(request)

    link = SimpleNamespace(is_elsewhere=True, is_cut=False, report=report)
    return Aggregator(
        lambda: mesh.now, link, mesh.aggregator._proof, True, mesh.client.registry.log.view
    ), link


class Sidecar:
    """One stream of reports, without gRPC."""

    def __init__(self, log, service_id, server):
        self._log, self.server, self._stream = log, server, next(_NUMBERS)
        self._reporter = Reporter(server.rules, get_instance(log.view(), _endpoint(service_id)))

    def tells(self, message, period_s=1):
        report = self._reporter.read(self._log.view(), message)
        self.server.on_sidecar_report(
            report, build_sample(self._stream, period_s, report.calls, report.parts)
        )


def _endpoint(service_id):
    return f"dc1/n1/{service_id}-sidecar-proxy"


def measured(ok=0, failed=0, denied=0, cancelled=0, seconds=0.01, **fields):
    """Calls that all took `seconds`. The `cancelled` ones got no answer."""
    none = NO_GRPC_STATUS
    kinds = (2, none, ok), (5, none, failed), (4, none, denied), (0, CANCELLED, cancelled)
    calls = ok + failed + denied + cancelled
    usual = {
        "ended": [Ended(status_class=a, grpc_status=b, requests=n) for a, b, n in kinds if n],
        "latency_sum_s": calls * seconds,
        "fine_latency": struct.pack("<I", calls),
        "fine_first": bisect_left(FINE_BOUNDS_S, seconds),
        "given_up": cancelled * (seconds >= GIVEN_UP_S),
        "reasons": {"denied": denied} if denied else {},
        "open": fields.get("waiting", 0),
    }
    return Measurement(**usual | fields)


def to(service, arrives_at="", **fields):
    target = f"{arrives_at or service}.default.default.dc1"
    return measured(side=Measurement.SIDE_OUTBOUND, peer=service, target=target, **fields)


def by(service, **fields):
    return measured(side=Measurement.SIDE_INBOUND, peer=service, **fields)


def waits_at(service, answered, arrives_at="", seconds=0.001, **fields):
    """Waits on TCP connections. The answered ones all took `seconds`."""
    call = to(service, arrives_at, ok=answered, seconds=seconds)
    return Waits(
        peer=service, target=call.target, fine_latency=call.fine_latency, fine_first=call.fine_first, **fields
    )


def trouble(service, service_id, **fields):
    target = f"{service}.default.default.dc1"
    return InstanceTrouble(target=target, instance=_endpoint(service_id), **fields)


def told(*calls, **parts):
    return Measurements(calls=calls, **parts)


def pick(found, *keys):
    return tuple(found[it] for it in keys)
