"""Measurements of calls, as sidecars and servers report them."""

from bisect import bisect_left

from registry.measurements.tally import FINE, Edge
from registry.measurements.wire import encode_report, parse_server_calls, parse_sidecar_calls
from sidecar.control_plane.measurements import LoadMeter
from sidecar.telemetry.stats import OUTCOME, Direction, Telemetry
from weft.telemetry.histogram import FINE_BOUNDS_S

WEB = Edge(False, "web", "orders")


def message(statuses, times_s=None, **reasons):
    """A sidecar's report of calls to orders, by HTTP status."""
    telemetry = Telemetry()
    meter, series = LoadMeter(telemetry), telemetry.series(Direction.OUTBOUND, "web", "orders")
    for status, count in statuses.items():
        series.ended[OUTCOME[status] - 1] += count
    for seconds in times_s or [0.012] * sum(statuses.values()):
        series.fine[bisect_left(FINE_BOUNDS_S, seconds)] += 1
    series.reasons = reasons
    return meter.collect()


def tally(statuses, times_s=None, **reasons):
    """As the leader gets it from another server."""
    return dict(
        parse_server_calls(
            encode_report(dict(parse_sidecar_calls(message(statuses, times_s, **reasons), "web")))
        )
    )[WEB]


def latencies(calls_by_seconds):
    """Returns the packed histogram of a Tally."""
    return sum(calls << bisect_left(FINE_BOUNDS_S, at) * FINE.bits for at, calls in calls_by_seconds.items())
