"""What is believed of a version's calls: no single credential makes a bad one pass or a sound one fail."""

from bisect import bisect_left

import pytest
from hypothesis import given
from hypothesis import strategies as st

from registry.measurements import meter as module
from registry.measurements.calls import FAILED, SENT, SLOW, WAITING, Calls, Share
from registry.measurements.meter import RECENT_S, Meter
from registry.measurements.sample import Sample, Trust
from registry.measurements.tally import FINE, Edge, Tally
from tests.support.control_plane.tallies import latencies
from weft.telemetry.histogram import FINE_BOUNDS_S

V2 = "v2.orders.default.default.dc1"


def told(instance: str, service: str = "web") -> Edge:
    """By a caller."""
    return Edge(False, service, "orders", "default", V2, instance)


def seen(instance: str = "v2", caller: str = "web") -> Edge:
    """By an instance of the version."""
    return Edge(True, caller, "orders", "", V2, instance)


def calls(good: int, failed: int = 0, unanswered: int = 0, slow: int = 0) -> Tally:
    """`slow` of all take the longest."""
    ended = good + failed + unanswered
    return Tally(ended, failed, latencies({0.0004: ended - slow, 1000: slow}), unanswered=unanswered)


def weighed(*heard: tuple[Edge, Tally], trust: Trust = Trust.BOTH_SIDES) -> Sample:
    meter = Meter(V2, 0.0)
    for edge, tally in heard:
        meter.add(0, edge, tally)
    return meter.whole(0, trust)


def both(sample: Sample) -> tuple[tuple[int, int, int], tuple[int, int, int]]:
    """Calls, failed ones and slow ones: what is sure, and the worst that a side says, but no lone caller."""
    agreed = sample.without_lone_claims()
    good, sure, *sides = agreed.count(FAILED)
    _, slow, *slow_sides = agreed.count(SLOW._replace(slow_above_s=10))
    failed = max(sides).bad
    return (good + sure, sure, slow), (good + failed, failed, max(slow_sides).bad)


def undelivered(sample: Sample) -> int:
    return sample.without_lone_claims().count(SENT).by_callers.bad - sample.by_called.ended


def test_calls_reported_by_both_caller_and_destination_are_confirmed() -> None:
    same = calls(90, 10, slow=5)
    assert both(weighed((told("a"), same), (seen(), same))) == ((100, 10, 5), (100, 10, 5))


def test_successes_require_confirmation_by_destination() -> None:
    assert both(weighed((told("a"), calls(1000)))) == ((0, 0, 0), (0, 0, 0))
    assert weighed((told("a"), calls(1000)), (seen(), calls(20))).confirmed == 20
    assert weighed((told("a"), calls(1000)), (seen(caller="shop"), calls(1000))).confirmed == 0


def test_destination_reports_alone_confirm_nothing() -> None:
    assert weighed((seen(), calls(1000))).confirmed == 0


def test_failures_reported_by_several_callers_are_confirmed() -> None:
    found = weighed((told("a"), calls(0, 30)), (told("b"), calls(0, 20)), (told("c", "shop"), calls(0, 10)))
    assert both(found) == ((30, 30, 0), (30, 30, 0)), "all but what one alone tells"


def test_failures_from_single_caller_stay_unconfirmed() -> None:
    found = weighed((told("a"), calls(90, 10, slow=7)), (seen(), calls(90)))
    assert both(found) == ((90, 0, 0), (100, 10, 7))


def test_caller_timeouts_are_confirmed_by_unanswered_calls_at_destination() -> None:
    """The caller's side keeps the deadline: failures there, here calls without an answer."""
    found = weighed((told("a"), calls(0, 50)), (seen(), calls(0, unanswered=50)))
    assert both(found)[0] == (50, 50, 0)


def test_abandoned_calls_do_not_confirm_failures_of_other_caller() -> None:
    honest = calls(100, unanswered=40)
    found = weighed((told("a"), honest), (told("liar"), calls(0, 40)), (seen(), honest))
    assert both(found) == ((100, 0, 0), (100, 0, 0))


def test_caller_cannot_hide_failures_seen_by_destination() -> None:
    """Half of its calls failed, as the called side says; it tells of the others."""
    found = weighed((told("liar"), calls(500)), (seen(), calls(500, 500)))
    assert both(found) == ((500, 0, 0), (1000, 500, 0))


def test_failures_reported_by_only_one_of_several_instances_stay_unconfirmed() -> None:
    heard = (told("a"), calls(100)), (seen("1"), calls(50)), (seen("2"), calls(50))
    assert both(weighed(*heard, (seen("3"), calls(0, 900))))[0] == (100, 0, 0)


numbers = st.integers(0, 1000)
anything = st.builds(
    lambda good, failed, unanswered, slow: calls(good, failed, unanswered, min(slow, good)),
    *[numbers] * 4,
)
whoever = st.builds(told, st.just("liar"), st.sampled_from(["web", "shop"]))
honest = st.dictionaries(
    st.tuples(st.sampled_from("abc"), st.sampled_from(["web", "shop"])),
    st.builds(calls, st.integers(1, 1000), st.just(0), numbers),
    min_size=1,
)


@given(honest, whoever, anything)
def test_single_lying_caller_cannot_make_healthy_canary_fail(
    callers: dict[tuple[str, str], Tally], liar: Edge, lies: Tally
) -> None:
    heard = [(liar, lies)]
    for (instance, service), tally in callers.items():
        heard += [(told(f"{service}-{instance}", service), tally), (seen(caller=service), tally)]
    found = weighed(*heard)
    assert not undelivered(found)
    answered = sum(it.ended - it.unanswered for it in callers.values())
    assert both(found) == ((answered, 0, 0), (answered, 0, 0))


@given(anything, whoever, anything)
def test_single_lying_caller_cannot_make_bad_canary_pass(real: Tally, liar: Edge, lies: Tally) -> None:
    """Whatever it tells: no more goes well than the version saw, and all that it saw fail counts."""
    good, _, _, by_called = weighed((seen(caller=liar.source), real), (liar, lies)).count(FAILED)
    assert good <= real.ended - real.failed - real.unanswered
    assert by_called.bad >= real.failed


def test_trusting_several_callers_needs_no_destination_reports() -> None:
    heard = []
    for edge, tally, believed in (
        (told("a"), calls(100), (100, 0, 0)),
        (told("b"), calls(90), (90, 0, 0)),
        (told("liar"), calls(10**6, 900, slow=800), (190, 0, 0)),
        (told("b"), calls(0, 5), (195, 5, 0)),
    ):
        heard.append((edge, tally))
        assert both(weighed(*heard, trust=Trust.SEVERAL_CALLERS))[0] == believed


@pytest.mark.parametrize(("seconds", "slow"), [(0.26, 0), (0.29, 0), (0.31, 7), (0.34, 7)])
def test_latency_limit_is_checked_against_high_resolution_histogram(seconds: float, slow: int) -> None:
    ended = Calls(7, fine=7 << FINE.bits * bisect_left(FINE_BOUNDS_S, seconds))
    assert ended.share(SLOW._replace(slow_above_s=0.3)) == Share(slow, 7)


def test_pending_call_gauge_drops_to_zero_without_new_reports() -> None:
    meter, tally = Meter(V2, 0.0), Tally()
    tally.waiting = 3
    for second in range(5):
        meter.add(second, told("a"), tally)
    assert [meter.whole(now, Trust.BOTH_SIDES).by_callers.waiting for now in (4, 7, 8)] == [3, 3, 0]


def test_pending_calls_reported_by_only_one_of_several_callers_are_ignored() -> None:
    meter, tally = Meter(V2, 0.0), Tally()
    tally.waiting = 300
    meter.add(0, told("a"), calls(5))
    meter.add(0, told("liar"), tally)
    assert meter.whole(0, Trust.BOTH_SIDES).without_lone_claims().count(WAITING).by_callers.bad == 0


def test_number_of_tracked_call_report_rows_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """An instance of the version names callers that are not there."""
    monkeypatch.setattr(module, "WITNESSES_MAX", 2)
    heard = (told("a"), calls(1)), (seen(), calls(1)), (seen(caller="nobody"), calls(1))
    assert weighed(*heard, *heard).confirmed == 2


def test_meter_tracks_total_and_recent_calls_separately() -> None:
    meter = Meter(V2, 0.0)
    for second in range(100):
        for edge in (told("a"), seen()):
            meter.add(second, edge, calls(1))
        lately = meter.recent(float(second), Trust.BOTH_SIDES).confirmed
        assert min(second + 1, RECENT_S // 2) <= lately <= RECENT_S + 1
    assert meter.whole(100, Trust.BOTH_SIDES).confirmed == 100


def test_plaintext_calls_count_by_the_report_of_the_destination() -> None:
    plaintext = seen(caller="(plaintext vm1)"), calls(90, 10, slow=5)
    assert both(weighed(plaintext)) == ((100, 10, 5), (100, 10, 5))
    found = weighed(plaintext, (told("a"), calls(0, 7)), trust=Trust.ONE_CALLER)
    assert (found.count(FAILED).bad, undelivered(found)) == (17, 7)
