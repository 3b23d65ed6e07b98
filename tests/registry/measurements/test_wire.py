"""What comes in is bounded and means what it says; what goes on to the leader is the same."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bench import reporting_mesh
from registry.measurements.errors import InvalidMeasurement
from registry.measurements.tally import FINE, Edge, Tally
from registry.measurements.wire import (
    CALLS_MAX,
    REPORT_CALLS_MAX,
    encode_report,
    parse_server_calls,
    parse_sidecar_calls,
)
from sidecar.control_plane.measurements import pack_successes
from weft.kernel.outcomes import Outcome, outcome
from weft.pb.mesh.v1.observe_pb2 import Ended, Measurement, Measurements, Successes
from weft.pb.server.v1.server_pb2 import CallTally, ReportRequest

OUTBOUND, INBOUND = Measurement.SIDE_OUTBOUND, Measurement.SIDE_INBOUND
V2 = "v2.orders.default.default.dc1"


@pytest.mark.parametrize(
    ("status_class", "grpc_status", "failed"),
    [
        (2, -1, False),
        (4, -1, False),
        (5, -1, True),
        (0, -1, True),  # cut off before there was an answer
        (0, 1, False),  # given up by its caller
        (2, 0, False),
        (2, 5, False),  # NOT_FOUND
        (2, 14, True),  # UNAVAILABLE
        (2, 4, True),
        (5, 0, False),  # gRPC's own status counts
    ],
)
def test_only_server_errors_count_as_failures(status_class: int, grpc_status: int, failed: bool) -> None:
    assert (outcome(status_class, grpc_status) is Outcome.FAILED) is failed


def measurement(**changed: object) -> Measurements:
    fields = {
        "side": OUTBOUND,
        "peer": "orders",
        "route": "default",
        "target": V2,
        "ended": [Ended(status_class=2, grpc_status=-1, requests=3), Ended(status_class=5, requests=1)],
        "fine_latency": FINE.to_bytes(4),
        "latency_sum_s": 0.004,
    }
    fields["ended"][1].grpc_status = -1  # type: ignore[index]
    return Measurements(calls=[Measurement(**(fields | changed))])  # type: ignore[arg-type]


def test_sidecar_reports_are_attributed_to_its_own_service() -> None:
    ((edge, tally),) = parse_sidecar_calls(measurement(), "web")
    assert edge == Edge(False, "web", "orders", "default", V2)
    assert (tally.ended, tally.failed, tally.fine) == (4, 1, 4)
    ((edge, _),) = parse_sidecar_calls(measurement(side=INBOUND, peer="shop"), "web")
    assert edge == Edge(True, "shop", "web"), "routes and targets are the caller's"


@pytest.mark.parametrize(
    "wrong",
    [
        {"side": 0},
        {"side": 3},
        {"peer": "x" * 513},
        {"target": "a\nb"},
        {"ended": [Ended(status_class=7, requests=1)]},
        {"ended": [Ended(status_class=2, grpc_status=17, requests=1)]},
        {"ended": [Ended(status_class=2, grpc_status=-2, requests=1)]},
        {"ended": [Ended(status_class=2, requests=2**63)]},
        {"latency_sum_s": -1.0},
        {"latency_sum_s": math.nan},
        {"latency_sum_s": math.inf},
    ],
)
def test_malformed_measurement_is_rejected(wrong: dict[str, object]) -> None:
    with pytest.raises(InvalidMeasurement):
        list(parse_sidecar_calls(measurement(**wrong), "web"))


@pytest.mark.parametrize("credit", [lambda it: it, lambda _: None], ids=["allowed", "denied"])
def test_successes_in_columns_count_like_single_measurements(credit) -> None:
    edges = [reporting_mesh.Edge(f"caller-{it}", "web", "ok") for it in range(20)]
    edges += [reporting_mesh.Edge("web", it, it) for it in ("ok", "failing", "denied")]
    edges.append(reporting_mesh.Edge("web", "feed", "ok", streams=1))
    message = reporting_mesh.observation("web", edges, 1, "dc1/n1").measurements

    def counted() -> list[object]:
        return sorted((edge, it.row, it.open) for edge, it in parse_sidecar_calls(message, "web", credit))

    singly, size = counted(), message.ByteSize()
    pack_successes(message)
    assert [it.peer for it in message.calls] == ["failing", "denied", "feed"]
    assert counted() == singly
    assert message.ByteSize() < size


def test_row_of_successful_calls_is_short_and_adds_up_with_long_ones() -> None:
    good, bad = Tally(5, sum_s=1.0).row, Tally(3, 2, sum_s=0.5).row
    total = Tally.from_rows([good, bad, good])
    assert (len(good), total.ended, total.failed, total.sum_s) == (3, 13, 2, 2.5)


@pytest.mark.parametrize(
    "wrong",
    [
        {"edges": [b"\xff"]},
        {"edges": [b""]},
        {"edges": [Measurement(side=INBOUND, peer="a\nb").SerializeToString()]},
        {"edges": [Measurement(side=INBOUND, peer="a", method="x" * 10_000).SerializeToString()]},
        {"requests": [1, 1]},
        {"requests": [2**63]},
        {"latency_sum_s": [math.nan]},
        {"fine_latency": [b"\1"]},
        {"fine_first": [2**31]},
    ],
)
def test_malformed_successes_are_rejected(wrong: dict[str, list[object]]) -> None:
    columns = {
        "edges": [Measurement(side=INBOUND, peer="shop").SerializeToString()],
        "requests": [1],
        "latency_sum_s": [0.1],
        "fine_latency": [b"\1\0\0\0"],
        "fine_first": [3],
    }
    assert len(list(parse_sidecar_calls(Measurements(successes=Successes(**columns)), "web"))) == 1
    with pytest.raises(InvalidMeasurement):
        list(parse_sidecar_calls(Measurements(successes=Successes(**columns | wrong)), "web"))


def test_oversized_or_inconsistent_report_is_rejected() -> None:
    call = measurement().calls[0]
    with pytest.raises(InvalidMeasurement, match="more than"):
        list(parse_sidecar_calls(Measurements(calls=[call] * (CALLS_MAX + 1)), "web"))
    with pytest.raises(InvalidMeasurement, match="more than"):
        list(parse_server_calls(ReportRequest(calls=[CallTally()] * (REPORT_CALLS_MAX + 1))))
    with pytest.raises(InvalidMeasurement, match="counts"):
        list(parse_server_calls(ReportRequest(calls=[CallTally(ended=1, failed=2)])))


names = st.text("abc.-", max_size=8)
edges = st.builds(Edge, st.booleans(), names, names, names, names, names)
tallies = st.builds(
    lambda good, failed, buckets, sum_s: Tally(good + failed, failed, FINE.pack(buckets), sum_s),
    st.integers(0, 10**9),
    st.integers(0, 10**9),
    st.lists(st.integers(0, 10**6), max_size=20),
    st.floats(0, 10**6),
)


@given(st.dictionaries(edges, tallies, max_size=5))
def test_report_round_trips(told: dict[Edge, Tally]) -> None:
    message = ReportRequest.FromString(encode_report(told).SerializeToString())
    found = dict(parse_server_calls(message))
    assert found.keys() == told.keys()
    for edge, tally in told.items():
        read = found[edge]
        assert (read.ended, read.failed, read.fine, read.sum_s) == (
            tally.ended,
            tally.failed,
            tally.fine,
            tally.sum_s,
        )
