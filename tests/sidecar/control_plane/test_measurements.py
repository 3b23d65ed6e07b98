"""What goes to the registry is what was counted since the last time, and nothing else."""

from bisect import bisect_left

from sidecar.control_plane.measurements import LoadMeter
from sidecar.telemetry.stats import OUTCOME, Direction, Series, Telemetry
from weft.pb.mesh.v1.observe_pb2 import Measurement, Measurements
from weft.telemetry.histogram import FINE_BOUNDS_S

V2 = "v2.orders.default.default.dc1"


def call(series: Series, grpc_status: int = -1, http_status: int = 200, seconds: float = 0.002) -> None:
    series.requests += 1
    series.ended[OUTCOME[http_status] + grpc_status] += 1
    series.fine[bisect_left(FINE_BOUNDS_S, seconds)] += 1
    series.sum_s += seconds


def outbound(telemetry: Telemetry) -> Series:
    return telemetry.series(Direction.OUTBOUND, "web", "orders", "default", V2)


def taken(measure: LoadMeter) -> Measurements:
    found = measure.collect()
    assert found is not None
    return found


def test_nothing_is_reported_until_a_call_completes() -> None:
    telemetry = Telemetry()
    series = outbound(telemetry)
    measure = LoadMeter(telemetry)
    assert measure.collect() is None
    series.active += 1
    series.requests += 1
    assert measure.collect() is None, "it has not ended"


def test_a_queue_is_reported_while_it_lasts_and_a_hand_back_once() -> None:
    telemetry = Telemetry()
    inbound, measure = telemetry.series(Direction.INBOUND, "web", "orders"), LoadMeter(telemetry)
    outbound(telemetry).handed_back, inbound.handed_back, inbound.queued = 2, 5, 3
    reported = {(it.queued, it.handed_back, it.waiting, it.retries) for it in taken(measure).calls}
    assert reported == {(3, 5, 0, 0), (0, 2, 0, 0)}
    assert [(it.queued, it.handed_back) for it in taken(measure).calls] == [(3, 0)]
    inbound.queued = 0
    assert measure.collect() is None


def test_only_deltas_are_reported() -> None:
    telemetry = Telemetry()
    series, measure = outbound(telemetry), LoadMeter(telemetry)
    call(series)
    call(series, grpc_status=14)
    first = taken(measure)
    call(series, http_status=503, seconds=0.3)
    second = taken(measure)
    assert measure.collect() is None
    assert {(it.status_class, it.grpc_status): it.requests for it in first.calls[0].ended} == {
        (2, -1): 1,
        (2, 14): 1,
    }
    (told,) = second.calls
    assert (told.side, told.peer, told.route, told.target) == (
        Measurement.SIDE_OUTBOUND,
        "orders",
        "default",
        V2,
    )
    assert [(it.status_class, it.grpc_status, it.requests) for it in told.ended] == [(5, -1, 1)]
    assert (told.fine_first, told.fine_latency) == (bisect_left(FINE_BOUNDS_S, 0.3), b"\1\0\0\0")
    assert abs(told.latency_sum_s - 0.3) < 1e-9


def test_unchanged_series_are_omitted() -> None:
    telemetry = Telemetry()
    series, measure = outbound(telemetry), LoadMeter(telemetry)
    inbound = telemetry.series(Direction.INBOUND, "shop", "web")
    call(series)
    call(inbound)
    assert len(taken(measure).calls) == 2
    call(inbound)
    (told,) = taken(measure).calls
    assert (told.side, told.peer) == (Measurement.SIDE_INBOUND, "shop")


def test_calls_before_meter_creation_or_discard_counts_are_not_reported() -> None:
    """A registry that comes back after an hour must not see the hour as one second."""
    telemetry = Telemetry()
    series = outbound(telemetry)
    call(series)
    measure = LoadMeter(telemetry)
    assert measure.collect() is None
    call(series)
    measure.discard_counts()
    assert measure.collect() is None
