"""Counters of workers in their supervisor: the sum of all, whatever becomes of one."""

import json
from inspect import isdatadescriptor

from sidecar.telemetry.counters import TCP_BYTES
from sidecar.telemetry.prometheus import Exposition
from sidecar.telemetry.stats import RARE_COUNTERS, Direction, Series, Telemetry
from sidecar.workers.stats_deltas import DeltaMerger, DeltaSource


def worked(telemetry: Telemetry, requests: int, active: int = 0) -> None:
    """So many requests more, and some that are under way."""
    series = telemetry.series(Direction.OUTBOUND, "web", "orders", "default", "orders.x")
    series.requests += requests
    series.active += active
    series.ended[40] += requests - active
    series.fine[3] += requests - active
    series.sum_s += 0.25 * requests
    if requests:
        series.count_refusal("denied")
    telemetry.connections(Direction.INBOUND, "mesh").opened += 2
    telemetry.connections(Direction.INBOUND, "mesh").count_refusal("too_many")
    pool = telemetry.pool("orders", "orders.x")
    pool.instances, pool.retries = 3, pool.retries + 1
    pool.pending += active
    pool.count_overflow("pending")
    telemetry.count(TCP_BYTES, "outbound", "web", "db", "sent").value += 100


def told(gains: DeltaSource) -> dict[str, object]:
    """Over the wire and back."""
    found: dict[str, object] = json.loads(json.dumps(gains.collect()))
    return found


def page(telemetry: Telemetry) -> list[str]:
    """Without what is of this process."""
    lines = b"".join(Exposition(telemetry).render_chunks()).decode().splitlines()
    return sorted(it for it in lines if it.startswith("weft_") and "_created" not in it)


def test_merged_worker_stats_equal_single_process_stats() -> None:
    whole, supervisor = Telemetry(), Telemetry()
    workers = [(it, DeltaSource(it), DeltaMerger(supervisor)) for it in (Telemetry(), Telemetry())]
    for round_ in range(3):
        for telemetry, gains, gained in workers:
            worked(telemetry, 5 + round_, 1)
            worked(whole, 5 + round_, 1)
            gained.add(told(gains))
    expected = page(whole)
    assert page(supervisor) == expected
    assert any("weft_pending_requests" in line and line.endswith(" 6.0") for line in expected)


def slots(series: Series) -> dict[str, object]:
    return {slot: getattr(series, slot) for slot, it in vars(Series).items() if isdatadescriptor(it)}


def test_every_series_field_is_merged_exactly_once() -> None:
    telemetry, supervisor = Telemetry(), Telemetry()
    gains, gained = DeltaSource(telemetry), DeltaMerger(supervisor)
    series = telemetry.series(Direction.OUTBOUND, "web", "orders", "default", "orders.x")
    untouched = slots(Series(series.call))
    for round_ in range(1, 3):
        series.requests += 8 * round_
        series.active += 1
        series.queued += 3
        series.ended[40] += 7 * round_
        series.fine[40] += 7 * round_
        series.reasons["denied"] = 8 * round_
        series.sum_s += 0.25 * round_
        series.injected += 5 * round_
        series.cancelled_http["none"] = 2 * round_
        for at, name in enumerate(RARE_COUNTERS, 1):
            setattr(series, name, at * round_)
        series.count_refusal("denied")
        gained.add(told(gains))
        (found,) = supervisor.all_series.values()
        assert slots(found) == slots(series)
    left = [slot for slot, value in slots(series).items() if slot != "call" and value == untouched[slot]]
    assert left == [], "this test leaves out a field"


def test_delta_is_sent_when_only_injected_failure_count_changed() -> None:
    telemetry, supervisor = Telemetry(), Telemetry()
    gains, gained = DeltaSource(telemetry), DeltaMerger(supervisor)
    series = telemetry.series(Direction.OUTBOUND, "web", "orders", "default", "orders.x")
    for _ in range(2):
        series.injected += 1
        gained.add(told(gains))
    assert [it.injected for it in supervisor.all_series.values()] == [2]


def test_queued_calls_of_a_worker_rise_fall_and_go_when_it_dies() -> None:
    telemetry, supervisor = Telemetry(), Telemetry()
    gains, gained = DeltaSource(telemetry), DeltaMerger(supervisor)
    series, merged = (it.series(Direction.INBOUND, "web", "orders") for it in (telemetry, supervisor))
    merged.queued = 10  # of other workers
    for queued in (5, 2):
        series.queued = queued
        gained.add(told(gains))
        assert merged.queued == 10 + queued
    gained.clear_gauges()
    assert merged.queued == 10


def test_unchanged_series_are_omitted_from_delta() -> None:
    telemetry = Telemetry()
    gains = DeltaSource(telemetry)
    worked(telemetry, 5)
    assert len(gains.collect()["series"]) == 1
    again = gains.collect()
    assert (again["series"], again["counts"]) == ([], [])
    worked(telemetry, 1)
    assert gains.collect()["series"][0][1] == 1


def test_dead_workers_counters_are_kept_and_its_gauges_dropped() -> None:
    supervisor = Telemetry()
    one, gained = Telemetry(), DeltaMerger(supervisor)
    worked(one, 5, active=2)
    gained.add(told(DeltaSource(one)))
    gained.clear_gauges()
    (series,) = supervisor.all_series.values()
    (connections,) = supervisor.all_connections.values()
    (pool,) = supervisor.all_pools.values()
    assert (series.requests, series.active, sum(series.ended)) == (5, 0, 3)
    assert (connections.opened, connections.closed) == (2, 2)
    assert (pool.retries, pool.pending) == (1, 0)
    two = Telemetry()  # in its place
    worked(two, 4, active=1)
    gained.add(told(DeltaSource(two)))
    assert (series.requests, series.active) == (9, 1)


def test_removed_pool_disappears_from_metrics() -> None:
    supervisor, one = Telemetry(), Telemetry()
    gains, gained = DeltaSource(one), DeltaMerger(supervisor)
    worked(one, 1)
    gained.add(told(gains))
    one.remove_pool(one.pool("orders", "orders.x"))
    gained.add(told(gains))
    assert supervisor.all_pools == {}
    assert not [key for key in gains._before if getattr(key, "target", "") == "orders.x"]


def test_unreachable_instance_gauge_follows_worker() -> None:
    supervisor, one = Telemetry(), Telemetry()
    gains, gained = DeltaSource(one), DeltaMerger(supervisor)
    for count in (2, 0):
        one.pool("orders@west", "x").unreachable = count
        gained.add(told(gains))
        assert supervisor.pool("orders@west", "x").unreachable == count


def report_of_state(code: str) -> dict:
    worker = Telemetry()
    worker.gauge_sources.append(lambda gauges: gauges.add_state(("orders", "a"), code))
    return told(DeltaSource(worker))


def test_most_important_state_of_an_instance_wins_among_workers() -> None:
    supervisor = Telemetry()
    for code in ("busy", "ejected", "not_responding"):
        DeltaMerger(supervisor).add(report_of_state(code))
    assert supervisor.collect_gauges().states == {("orders", "a"): "ejected"}
