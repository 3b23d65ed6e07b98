"""A window knows the last minute, and no more."""

from hypothesis import given
from hypothesis import strategies as st

from registry.measurements import window as module
from registry.measurements.flows import Figures, Flow
from registry.measurements.onsets import first_bad_reports
from registry.measurements.tally import FINE, Edge, Tally
from registry.measurements.window import SPAN_S, Window
from tests.registry.measurements.steps import finished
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


def test_full_window_drops_new_rows_but_adds_to_those_that_it_has(monkeypatch) -> None:
    monkeypatch.setattr(module, "TALLIES_MAX", 2)
    window = Window()
    taken = [window.add(1.0, Edge(False, "web", f"s{at}"), calls(1)) for at in (0, 1, 2, 3, 0)]
    assert taken == [True, True, False, False, True]
    assert total(window, 1.0).ended == 3
    assert window.add(1.0 + SPAN_S, WEB, calls(1)), "what went made room"


def test_span_is_not_changed_by_later_reports() -> None:
    window = Window()
    window.add(1.51, WEB, calls(1))
    span = window.span(0, 2)
    window.add(1.52, WEB, calls(1))
    window.add(1.53, SHOP, calls(1))
    assert list(span) == [([WEB], [calls(1).row])]


def test_merged_row_does_not_grow_with_its_reports() -> None:
    window = Window()
    for at in range(1, 1000):
        window.add_rows(at / 100, [(WEB, calls(1).row)], step_s=10)
    (moments,) = window.span(0, 10).moments(lambda _: True)
    assert [moment.at_s for moment in moments] == [9.99, *range(9, 0, -1)]
    assert (window.held, total(window, 10).ended) == (1, 999)


def test_late_reports_keep_both_of_their_times() -> None:
    window = Window()
    for made_s in 5, 15, 25:
        window.add_rows(28, [(WEB, calls(made_s).row)], step_s=10, late_s=28 - made_s)
    assert window.span(10, 20, is_dated=True).totals(lambda _: True)[WEB].ended == 15
    assert total(window, 28, 1).ended == 45


REPORTS = st.lists(
    st.tuples(st.integers(1, 50), st.integers(0, 9), st.integers(0, 9), st.sampled_from([0.001, 0.1, 2.0])),
    max_size=40,
)


@given(REPORTS, st.integers(0, 50), st.integers(0, 50))
def test_merged_reports_keep_the_second_of_their_counters(reports, since_s, until_s) -> None:
    window = Window()
    inside = Tally()
    for at_s, good, failed, seconds in sorted(reports):
        tally = Tally(good + failed, failed, latencies({seconds: good + failed}))
        tally.response_bytes = at_s * (at_s % 3)
        window.add_rows(at_s, [(WEB, tally.row)], step_s=10)
        if since_s < at_s <= until_s:
            inside.add(tally)
    span = window.span(since_s, until_s)
    by_step = [row for batch in span for row in batch.rows]
    by_moment = [moment.row for moments in span.moments(lambda _: True) for moment in moments]
    for rows in by_step, by_moment:
        found = Tally.from_rows([Tally().row, *rows])
        assert found.row[3:] == inside.row[3:]
        assert found.ended == sum(FINE.unpack(found.fine)) == inside.ended
        assert found.fine == inside.fine or since_s % 10 or until_s % 10


def test_slowness_is_not_dated_before_its_cause() -> None:
    window = Window()
    for at_s, seconds in (1, 0.001), (4, 0.001), (7, 2.0):
        window.add_rows(at_s, [(WEB, Tally(30, 0, latencies({seconds: 30})).row)], step_s=10)
    slow = Flow("web", "orders", Figures(90, slow=30))
    assert finished(first_bad_reports([slow], window.span(0, 10), lambda _: 1.0)) == {("web", "orders"): 7}


@given(st.lists(st.tuples(st.floats(0, 50), st.integers(1, 9)), max_size=40))
def test_total_over_whole_time_window_equals_all_added_calls(added: list[tuple[float, int]]) -> None:
    window = Window()
    for at, count in sorted(added):
        window.add(at, WEB, calls(count))
    assert total(window, 50.0).ended == sum(count for _, count in added)
