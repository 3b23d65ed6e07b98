"""Telemetry that has one sample of everything."""

from bisect import bisect_left

from sidecar.telemetry.counters import EVENTS
from sidecar.telemetry.stats import OUTCOME, Direction, Telemetry
from weft.telemetry.histogram import FINE_BOUNDS_S


def used() -> Telemetry:
    """One of everything."""
    telemetry = Telemetry()
    series = telemetry.series(Direction.OUTBOUND, "web", "orders", "default", "orders.default.default.dc1")
    series.requests += 1
    series.ended[OUTCOME[200]] += 1
    series.fine[bisect_left(FINE_BOUNDS_S, 0.002)] += 1
    series.sum_s += 0.002
    series.count_refusal("denied")
    telemetry.waits(series.call).add_ended(series)
    mesh = telemetry.connections(Direction.INBOUND, "mesh")
    mesh.opened = 1
    mesh.count_refusal("untrusted")
    telemetry.pool("orders").instances = 1
    for event in EVENTS:
        telemetry.count(event, *event.labels).value += 1
    telemetry.config_version = "abc"
    return telemetry
