"""From a sidecar's counters to the figures of a flow, and into the history."""

import math
import random
from bisect import bisect_left

import pytest

from registry.measurements import history, window
from registry.measurements.calls import Calls
from registry.measurements.errors import InvalidMeasurement
from registry.measurements.flows import Figures, Flow, LeftOut, Reports, Traffic, sum_reports, to_figures
from registry.measurements.reasons import REASONS
from registry.measurements.tally import FINE, Edge, Tally
from registry.measurements.wire import NOT_ALLOWED, parse_sidecar_calls
from sidecar.policy.local_replies import LOCAL_REPLIES
from tests.registry.measurements.steps import finished
from tests.support.control_plane.tallies import WEB, message, tally
from weft.telemetry.histogram import BOUNDS_S, FINE_BOUNDS_S, FINE_BUCKETS, to_coarse_buckets


def test_latency_quantile_error_is_within_five_percent():
    for bound in FINE_BOUNDS_S[:-1]:
        for seconds in (bound, bound * 1.0001):
            assert tally({200: 1}, [seconds]).quantile_s(0.99) == pytest.approx(seconds, rel=0.05)


def test_fine_histogram_gives_accurate_quantiles_and_coarse_buckets():
    rng = random.Random(1)
    times_s = [rng.lognormvariate(-6, 1.2) for _ in range(100_000 - len(BOUNDS_S))] + list(BOUNDS_S)
    whole = Tally.from_rows([tally({200: 10_000}, times_s[at::10]).row for at in range(10)])
    times_s.sort()
    for share in (0.5, 0.9, 0.99):
        assert whole.quantile_s(share) == pytest.approx(times_s[math.ceil(share * 100_000) - 1], rel=0.05)
    places = [bisect_left(BOUNDS_S, it) for it in times_s]
    assert to_coarse_buckets(FINE.unpack(whole.fine)) == [places.count(at) for at in range(len(BOUNDS_S) + 1)]


def test_quantiles_of_no_calls_one_slow_call_and_calls_beyond_the_last_bound():
    assert Tally().quantile_s(0.99) == 0.0
    assert tally({200: 100}, [0.002] * 99 + [5.0]).quantile_s(0.99) <= 0.0025
    assert tally({200: 100}, [0.002] * 98 + [5.0] * 2).quantile_s(0.99) > 2.5
    assert tally({200: 1}, [6000.0]).quantile_s(0.5) == pytest.approx(FINE_BOUNDS_S[-1], rel=0.1)


def test_only_sidecar_denials_count_as_refused():
    found = to_figures(tally({200: 5, 403: 7, 503: 3}, denied=4, fault=2, newer=1))
    assert found[:3] == (15, 3, 4)
    assert found.reasons == {"denied": 4, "fault": 2, "other": 1}
    assert {it.reason for it in LOCAL_REPLIES.values()} <= set(REASONS)


def test_refused_calls_are_excluded_from_error_rate():
    calls = tally({200: 5, 500: 5, 429: 990}, rate_limited=990)
    assert Calls.from_tally(calls)[:2] == (10, 5)


def test_report_from_denied_caller_counts_only_its_403_responses():
    found = dict(parse_sidecar_calls(message({200: 3, 403: 7}), "web", lambda _: None))
    assert (found[NOT_ALLOWED].ended, found[WEB].ended, found[WEB].refused) == (3, 7, 7)


@pytest.mark.parametrize(
    "wrong",
    [{"fine_latency": b"abc"}, {"fine_first": FINE_BUCKETS}, {"reasons": {str(it): 1 for it in range(65)}}],
)
def test_out_of_range_measurement_fields_are_rejected(wrong):
    told = message({200: 1})
    told.calls[0].MergeFrom(type(told.calls[0])(**wrong))
    with pytest.raises(InvalidMeasurement):
        list(parse_sidecar_calls(told, "web"))


def test_one_minute_window_counts_all_calls_of_2226_service_pairs():
    edges = [Edge(side, f"a{at % 500}", f"b{at}") for at in range(2226) for side in (False, True)]
    minute = window.Window()
    for second in range(70):
        assert not minute.add_rows(second, dict.fromkeys(edges, tally({200: 3}).row).items())
    flows, _ = finished(sum_reports(Reports(minute.span(9, 69), (), {}, {})))
    assert [it.figures.requests for it in flows] == [180] * 2226


def step(number, source="web"):
    flow = Flow(source, "orders", Figures(number + 1, 0, 1, 900, 12_000, {"denied": 1}))
    return Traffic(number * 10, number * 10 + 10, 10, LeftOut(number), [flow])


def held(hour, at_s, steps=1):
    return finished(hour.sum_until(hour.step_at(at_s), steps))


def test_history_retains_one_hour():
    hour = history.History()
    for number in range(400):
        finished(hour.record(step(number, "web" if number else "gone")))
    assert hour.totals == {("web", "orders"): (sum(range(41, 401)), 360)}
    found = held(hour, 1234)
    assert (found.flows, found.left_out.lost) == (step(123).flows, 123)
    assert [bool(hour.step_at(it)) for it in (399, 400, 4009, 4010)] == [False, True, True, False]


@pytest.mark.parametrize(("bound", "value"), [("BYTES_MAX", 1000), ("PAIRS_MAX", 5)])
def test_traffic_history_drops_oldest_intervals_when_full(monkeypatch, bound, value):
    monkeypatch.setattr(history, bound, value)
    hour = history.History()
    for number in range(30):
        finished(hour.record(step(number, f"web{number}")))
    assert 1 < len(hour.steps) == len(hour.totals) < 10
    assert hour.steps[-1].until_s == 300


def reported(*edges):
    """The flows of a step in which each edge reports five calls."""
    return finished(
        sum_reports(Reports([window.Batch(edges, [tally({200: 5}).row] * len(edges))], (), {}, {}))
    )[0]


CALLED = Edge(True, "web", "orders")
ROUTED = Edge(False, "web", "shop", target="orders.default.default.dc1")


@pytest.mark.parametrize(
    ("steps", "counted"),
    [
        ([[CALLED], [WEB], []], [0, 5, 0]),
        ([[WEB], [CALLED], []], [5, 0, 0]),
        ([[CALLED], [ROUTED], []], [0, 5, 0]),
        ([[ROUTED], [CALLED], []], [5, 0, 0]),
        ([[CALLED], [CALLED], []], [5, 5, 0]),  # the caller has no sidecar of Weft
        ([[WEB], [], [CALLED]], [5, 0, 5]),
    ],
)
def test_call_reported_in_two_history_intervals_counts_once(steps, counted):
    hour = history.History()
    for number, edges in enumerate(steps):
        before = hour.totals_with(reported(*edges))
        finished(hour.record(Traffic(number * 10, number * 10 + 10, 10, LeftOut(), reported(*edges))))
        assert before == hour.totals
    assert [sum(it.figures.requests for it in held(hour, at).flows) for at in (0, 10, 20)] == counted
    assert [it.total.requests for it in hour.steps] == counted
    assert hour.totals == {("web", "orders"): (sum(counted), 0)}
    finished(hour.record(Traffic(7200, 7210, 10, LeftOut())))
    assert hour.totals == {}
