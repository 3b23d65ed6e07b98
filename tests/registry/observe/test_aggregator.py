"""What the leader merges, and how it shows what it has dropped."""

import pytest

from registry.measurements import report_interval, window
from registry.measurements.tally import Edge, Tally
from registry.observe import aggregator
from tests.registry.api.mesh.reporting import ReportingSidecars, by, follower_of, pick, to, told
from tests.support.control_plane.registry import running_registry
from tests.support.control_plane.tallies import latencies


@pytest.fixture
async def mesh():
    async with running_registry() as client:
        mesh = ReportingSidecars(client)
        await mesh.intend("*", "*", "allow")
        yield mesh


@pytest.mark.parametrize(("reporter", "slow_calls"), [("dc1/n1/web", 0), ("", 5)])
async def test_judged_edge_keeps_the_second_of_its_latencies(mesh, monkeypatch, reporter, slow_calls):
    monkeypatch.setattr(report_interval, "REPORTS_PER_S", 0)
    await mesh.sidecar("web")
    edge = Edge(False, "web", "orders", reporter=reporter)
    for seconds in 2.0, 0.001:
        mesh.now += 2
        mesh.aggregator.add_calls(iter([(edge, Tally(10, 0, latencies({seconds: 10})))]))
    (latest,) = mesh.aggregator.calls_to({"orders"}, 1).values()
    assert (latest.ended, latest.count_slower_than(1)) == (10, slow_calls)


@pytest.mark.parametrize("full", ["edges", "instances", "follower's edges", "follower's instances"])
async def test_time_with_dropped_reports_is_a_gap_and_not_healthy(mesh, monkeypatch, full):
    follower = follower_of(mesh)[0] if "follower" in full else None
    callers = [await mesh.sidecar("web", f"web-{number}", follower) for number in range(2)]
    if "edges" in full:
        reports = [(callers[0], told(to("orders", ok=9), to("stock", failed=9)))]
    else:
        reports = [(caller, told(by("shop", ok=9))) for caller in callers]
    await mesh.runs(20)
    if follower:
        monkeypatch.setattr(aggregator, "UNSENT_MAX", 1)
    else:
        monkeypatch.setattr(window, "TALLIES_MAX", 1)
    for _ in range(10):
        await mesh.runs(1, *reports)
    await mesh.runs(1)
    live = await mesh.get("graph?window=10s")
    assert live["Incomplete"]
    if "instances" not in full:
        assert "ok" not in [edge["State"] for edge in live["Edges"]]
    step = (await mesh.get("history"))["Points"][2]
    found = await mesh.get(f"graph?at={step['Time']}")
    assert [pick(edge, "State") for edge in found["Edges"]] == [("unknown",)]
