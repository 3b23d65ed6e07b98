"""From samples to medians, ratios and verdicts."""

import socket

import pytest

from bench import changes, measure, procfs, report, results
from bench.measure import Hop, Sample
from bench.processes import free_port, listening
from bench.workloads import WORKLOADS, Load, percentile


def samples(*cpu_us: float, hops: int = 2) -> list[Sample]:
    load = Load(requests=1000, seconds=0.5, p50_ms=2.0, p99_ms=4.0)
    return [Sample(load, (Hop(us / 2, 50.0),) * hops) for us in cpu_us]


def test_percentile_is_the_nearest_rank() -> None:
    values = [float(value) for value in range(1, 101)]
    assert percentile(values, 0.50) == 51.0
    assert percentile(values, 0.99) == 100.0
    assert percentile([7.0], 0.99) == 7.0


def test_the_cpu_time_of_a_pair_is_the_median_of_its_sums() -> None:
    found = results.figures(samples(30.0, 10.0, 20.0))
    assert (found["cpu_us_per_request"], found["rps"]) == (20.0, 2000)
    assert found["hops"] == [{"cpu_us_per_request": 10.0, "rss_mb": 50.0}] * 2


def test_a_ratio_is_taken_within_each_round() -> None:
    found = results.compared({"weft": samples(10.0, 30.0, 20.0), "envoy": samples(40.0, 60.0, 100.0)})
    assert report.ratio(found["envoy"]["ratios"]) == "0.25× (0.20–0.50)"


@pytest.mark.parametrize(
    ("workload", "seconds", "said"),
    [
        ("rest-500", 2.01, ""),
        ("rest-500", 4, "envoy reached only 250 of 500 requests a second"),
        ("rest", 99, ""),
    ],
)
def test_a_round_that_misses_its_rate_meets_an_objection(workload, seconds, said) -> None:
    assert measure.missed_rate(WORKLOADS[workload], "envoy", Sample(Load(1000, seconds, 1, 2), ())) == said


@pytest.mark.parametrize(("now", "verdict"), [((11, 13, 14), "no"), ((13, 13, 14), "YES"), ((5, 5, 5), "no")])
def test_a_row_is_slower_only_beyond_its_spread(now, verdict) -> None:
    sides = results.compared({"weft": samples(*now), "before": samples(10, 12, 11)})
    assert changes.markdown({}, {}, {"rest": sides}).endswith(f"| {verdict} |")


def test_ratio_is_omitted_when_only_one_proxy_was_benchmarked() -> None:
    assert "ratios" not in results.compared({"envoy": samples(40.0)})["envoy"]


def test_free_port_stays_reserved_for_its_server() -> None:
    port = free_port()
    with socket.socket() as other, pytest.raises(OSError, match="in use"):
        other.bind(("127.0.0.1", port))
    assert not listening(port)()
    with socket.create_server(("127.0.0.1", port)):
        assert listening(port)()


def test_report_has_one_row_per_proxy_with_cpu_ratio() -> None:
    found = results.compared({"weft": samples(10.0), "envoy": samples(40.0), "direct": samples(0.0, hops=0)})
    text = report.in_detail({"rest": found})
    assert "| rest | Weft | 5.0 + 5.0 |  | 2.00 | 4.00 | 2,000 | 50 + 50 |" in text
    assert "| Envoy | 20.0 + 20.0 | 0.25× (0.25–0.25) |" in text
    assert "| no proxy |  |  | 2.00 |" in text


def test_rss_is_in_megabytes_of_a_million_bytes() -> None:
    assert procfs.parse_rss_mb("Name:\tx\nVmRSS:\t   50000 kB\n") == pytest.approx(51.2)
    assert procfs.parse_rss_mb("Name:\tx\n") == 0.0
