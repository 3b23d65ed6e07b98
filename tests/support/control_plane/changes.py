"""Config entries in few words, and a registry whose sidecars and clock a test plays."""

import math
from bisect import bisect_left
from contextlib import asynccontextmanager

from registry.catalog.tables.services import SERVICES
from registry.measurements.gauges import build_sample
from registry.measurements.reporter import Reporter
from registry.measurements.tally import Edge, Tally
from registry.measurements.wire import encode_report
from sidecar.control_plane.measurements import LoadMeter
from sidecar.telemetry.stats import OUTCOME, Direction, Telemetry
from tests.support.control_plane.acl_registry import MANAGEMENT, guarded_registry
from tests.support.control_plane.registry import service
from weft.kernel.outcomes import CANCELLED, OUTSIDE
from weft.pb.mesh.v1.observe_pb2 import Measurements
from weft.telemetry.histogram import FINE_BOUNDS_S


def entry(kind, name="orders", **fields):
    return {"Kind": f"service-{kind}", "Name": name, **fields}


def router(name="orders", **destination):
    return entry("router", name, Routes=[{"Destination": destination}])


def intentions(name="orders", **actions):
    return entry("intentions", name, Sources=[{"Name": it, "Action": does} for it, does in actions.items()])


def default(action, name="*"):
    return {"Kind": "default-intention", "Name": name, "Action": action}


GETS = entry(
    "intentions",
    Sources=[{"Name": "web", "Permissions": [{"Action": "allow", "HTTP": {"Methods": ["GET"]}}]}],
)


class Shop:
    """Two instances each of web, jobs, orders and stock. web and jobs have the upstream orders."""

    def __init__(self, guarded):
        self.call, self.told, self.secret = guarded.call, guarded.told, guarded.secret
        self.token, self.client = guarded.token, guarded.client
        self.registry = guarded.client.registry
        self.aggregator = self.registry.aggregator
        self.now = float(math.ceil(self.aggregator.now()))
        self.aggregator._now = lambda: self.now
        self.aggregator._reset(leads=True)
        self._reporters = {}

    @property
    def state(self):
        return self.registry.log.view()

    async def plan(self, *entries, token=MANAGEMENT, **options):
        return await self.told("POST", "/v1/mesh/plan", {"Entries": entries, **options}, token)

    async def apply(self, *entries, token=MANAGEMENT, **options):
        return (await self.told("PUT", "/v1/mesh/apply", {"Entries": entries, **options}, token))["Number"]

    async def get(self, path, token=MANAGEMENT):
        return await self.told("GET", f"/v1/mesh/{path}", token=token)

    def report(
        self,
        instance,
        side,
        peer,
        statuses,
        target="",
        open_calls=0,
        waiting=0,
        took_s=0.02,
        queued=0,
        handed_back=0,
        streamed=0,
        abandoned=0,
        injected=0,
        **reasons,
    ):
        telemetry = Telemetry()
        meter, series = LoadMeter(telemetry), telemetry.series(side, peer, peer)
        for status, count in statuses.items():
            series.ended[OUTCOME[status] - 1] += count
            series.fine[bisect_left(FINE_BOUNDS_S, took_s)] += count
        series.ended[OUTCOME[200] + CANCELLED] += abandoned
        series.injected = injected
        series.reasons = reasons
        message = meter.collect() or Measurements()
        call = message.calls[0] if message.calls else message.calls.add(peer=peer)
        call.side = call.SIDE_INBOUND if side is Direction.INBOUND else call.SIDE_OUTBOUND
        call.target, call.open, call.waiting = target, open_calls, waiting
        call.queued, call.handed_back, call.request_bytes = queued, handed_back, streamed
        self.deliver(instance, peer, message)

    def deliver(self, instance, peer, message):
        if instance not in self._reporters:
            row = self.state[SERVICES].get(("n1", f"{instance}-sidecar-proxy")) or self.state[SERVICES].get(
                ("n1", instance)
            )
            self._reporters[instance] = Reporter(self.aggregator.rules, row)
        read = self._reporters[instance].read(self.state, message)
        self.aggregator.on_sidecar_report(
            read, build_sample(hash((instance, peer)), 1, read.calls, read.parts)
        )

    def refuse_connections(self, service, count):
        (tally := Tally()).refused_connections = count
        self.aggregator.on_follower_report(encode_report({Edge(True, OUTSIDE, service): tally}))

    def sent(self, statuses, by="web-1", to="orders", target="", **more):
        self.report(by, Direction.OUTBOUND, to, statuses, f"{target or to}.default.default.dc1", **more)

    def received(self, statuses, by="web-1", to="orders", **more):
        self.report(f"{to}-1", Direction.INBOUND, by.partition("-")[0], statuses, **more)

    def both(self, statuses, **more):
        self.sent(statuses, **more)
        self.received(statuses, **more)

    def elect(self):
        self.aggregator._reset(leads=True)

    async def run(self, seconds, each_second=lambda: None):
        for _ in range(seconds):
            self.now += 1
            each_second()
            await self.aggregator.tick()
            await self.registry.watches.tick()
            await self.registry.seen_calls.tick()


@asynccontextmanager
async def running_shop():
    async with guarded_registry() as guarded:
        for name, *upstreams in ("web", "orders"), ("jobs", "orders"), ("orders",), ("stock",):
            for number in 1, 2:
                definition = service(name, *upstreams, ID=f"{name}-{number}")
                await guarded.told("PUT", "/v1/agent/service/register", definition)
        yield Shop(guarded)
