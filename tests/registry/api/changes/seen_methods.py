"""gRPC calls as a sidecar of the `Shop` reports them, and rules about them."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, patch

from sidecar.control_plane.measurements import LoadMeter
from sidecar.telemetry.stats import OUTCOME, Direction, Telemetry
from tests.support.control_plane.changes import entry

GET, EMPTY = "shop.Cart/Get", "shop.Cart/Empty"
CHECK, WATCH = "grpc.health.v1.Health/Check", "grpc.health.v1.Health/Watch"


async def called(shop, *methods, by="web", to="orders", status=0, reason="", open_tcp=0):
    telemetry = Telemetry()
    meter, edge = LoadMeter(telemetry), telemetry.series(Direction.INBOUND, by, to)
    telemetry.gauge_sources.append(lambda gauges: gauges.add(edge, open_tcp, 0))
    stats = telemetry.recent.methods
    for path in (f"/{it}".encode() for it in methods):
        stats.confirm_method(by, path)
        for series in edge, stats.series_for(by, path):
            series.ended[OUTCOME[200] + status] += 1
            series.fine[0] += 1
            series.reasons = {reason: sum(series.ended)} if reason else {}
    await shop.run(1, lambda: shop.deliver(f"{to}-1", by, meter.collect()))


def with_old_sidecar(shop, service):
    proxy = SimpleNamespace(service=service, features=frozenset(), data_plane=None)
    return patch.object(
        shop.registry.proxies, "list_all", AsyncMock(return_value=([SimpleNamespace(proxy=proxy)], ()))
    )


def grpc(method):
    return {"GRPC": {key: it for key, it in zip(("Service", "Method"), method.split("/"), strict=True) if it}}


def allow(method):
    return {"Action": "allow", **grpc(method)}


def deny(method):
    return {"Action": "deny", **grpc(method)}


def permissions(*rules, source="web"):
    return entry("intentions", Sources=[{"Name": source, "Permissions": list(rules)}])
