"""A window knows the last minute, and no more."""

from hypothesis import given
from hypothesis import strategies as st

from registry.measurements import window as module
from registry.measurements.tally import Edge, Tally
from registry.measurements.window import SPAN_S, Window
from tests.support.control_plane.tallies import latencies

WEB, SHOP = Edge(False, "web", "orders"), Edge(False, "shop", "orders")


def calls(count: int, failed: int = 0) -> Tally:
    return Tally(count, failed, latencies({0.0004: count}), count * 0.001)


def total(window: Window, now_s: float, span_s: float = SPAN_S) -> Tally:
    return Tally.merge(window.edges(now_s, span_s).values())


def test_calls_are_summed_per_service_pair() -> None:
    window = Window()
    window.add(10.0, WEB, calls(3, 1))
    window.add(10.9, WEB, calls(2))
    window.add(11.0, SHOP, calls(5))
    found = window.edges(11.0)
    assert {edge: (tally.ended, tally.failed) for edge, tally in found.items()} == {WEB: (5, 1), SHOP: (5, 0)}
    assert found[WEB].fine == latencies({0.0004: 5})
    assert window.edges(11.0, wanted=lambda edge: edge.source == "web").keys() == {WEB}


def test_call_counters_are_copied_on_add_and_read() -> None:
    window = Window()
    window.add(1.0, WEB, calls(1))
    window.edges(1.0)[WEB].add(calls(100))
    given = calls(1)
    window.add(1.0, WEB, given)
    given.add(calls(100))
    assert total(window, 1.0).ended == 2


def test_only_requested_seconds_are_summed() -> None:
    window = Window()
    for second in range(30):
        window.add(second + 0.5, WEB, calls(1))
    assert total(window, 29.9, 10).ended == 10, "an eleventh report would make the rate 10 % too high"
    assert total(window, 29.9, 0.5).ended == 1
    assert total(window, 1000.0, 10).ended == 0


def test_calls_older_than_time_window_are_dropped() -> None:
    window = Window()
    window.add(5.0, WEB, calls(7))
    window.add(5.0 + SPAN_S, SHOP, calls(1))
    assert window.edges(5.0 + SPAN_S, 1000).keys() == {SHOP}


def test_number_of_call_counters_in_time_window_is_limited() -> None:
    before, module.TALLIES_MAX = module.TALLIES_MAX, 2
    try:
        window = Window()
        for at in range(4):
            window.add(1.0, Edge(False, "web", f"s{at}"), calls(1))
        window.add(1.0, Edge(False, "web", "s0"), calls(1))
        assert window.dropped == 3
        assert total(window, 1.0).ended == 2
        window.add(1.0 + SPAN_S, WEB, calls(1))
        assert window.dropped == 3, "what went made room"
    finally:
        module.TALLIES_MAX = before


@given(st.lists(st.tuples(st.floats(0, 50), st.integers(1, 9)), max_size=40))
def test_total_over_whole_time_window_equals_all_added_calls(added: list[tuple[float, int]]) -> None:
    window = Window()
    for at, count in sorted(added):
        window.add(at, WEB, calls(count))
    assert total(window, 50.0).ended == sum(count for _, count in added)
