"""A TCP edge is ranked by the change of its waits against its own past, and no change is judged by them."""

import pytest

from registry.measurements.errors import InvalidMeasurement
from tests.registry.api.mesh.reporting import ReportingSidecars, by, follower_of, pick, to, told, waits_at
from tests.registry.api.mesh.test_traffic import watched
from tests.support.control_plane.canary_steps import step_of
from tests.support.control_plane.experiments import start
from weft.pb.mesh.v1.observe_pb2 import Waits
from weft_cli.views.figures_table import Page
from weft_cli.views.graph import render_graph, to_dot
from weft_cli.views.graph_svg import to_svg
from weft_cli.views.top import render_screen
from weft_doctor.calls import has_outage


@pytest.fixture
def mesh(client):
    return ReportingSidecars(client)


@pytest.fixture
async def orders(mesh):
    return await mesh.sidecar("orders")


def pool(answered=100, service="db", **fields):
    """The report of a pool of ten connections."""
    return told(to(service, open=10, request_bytes=answered), waits=[waits_at(service, answered, **fields)])


def blocked(count, period_s=1, answered=100):
    return pool(answered, open=count, longest_ms=4000, long_ms=count * period_s * 1000)


async def first_row(mesh):
    lines = render_screen(await mesh.get("graph"), "state", False, 99, Page()).plain.splitlines()
    header = next(at for at, line in enumerate(lines) if line.startswith("source"))
    return lines[header + 1].split()[:3]


async def state(mesh):
    edge = await mesh.edge()
    return edge["State"], edge["Waits"]["Unusual"]


@pytest.mark.parametrize("is_follower", [False, True])
async def test_waits_of_all_callers_and_ports_add_up_in_the_graph_and_its_history(mesh, orders, is_follower):
    second = await mesh.sidecar("orders", "orders-2", follower_of(mesh)[0] if is_follower else None)
    two_ports = pool(48, seconds=0.002, open=1, longest_ms=9000)
    two_ports.waits.append(waits_at("db:admin", 2, seconds=0.1, open=1, longest_ms=2000))
    await mesh.runs(70, (orders, pool(50, seconds=0.002, open=2, longest_ms=3000)), (second, two_ports))
    since = (await mesh.get("graph"))["HistorySince"]
    for query, seconds in ("window=10s", 10), (f"at={since}", 10), ("window=2m", 70):
        for found in await mesh.edge(query), (await mesh.services(query))["db"]:
            assert pick(found, "State", "Requests", "P99Ms") == ("ok", 0, 0)
            assert pick(found["Waits"], "Answered", "Open", "LongestMs") == (100 * seconds, 4, 9000)
            assert pick(found["Waits"], "P50Ms", "P99Ms") == pytest.approx((2, 100), rel=0.05)


async def test_service_has_the_waits_of_all_its_callers_and_an_http_service_has_none(mesh, orders):
    jobs = await mesh.sidecar("jobs")
    await mesh.runs(1, (orders, pool(open=2, longest_ms=3000)), (jobs, pool(open=1, longest_ms=7000)))
    mesh.calls("jobs", "orders", {200: 1})
    services = await mesh.services()
    assert pick(services["db"]["Waits"], "Answered", "Open", "LongestMs") == (200, 3, 7000)
    assert "Waits" not in services["orders"]


async def test_blocked_pool_comes_before_the_failures_that_it_causes(mesh, orders):
    web = await mesh.sidecar("web")
    await mesh.runs(40, (orders, pool()), (web, told(to("orders", ok=10))))
    assert not has_outage(await mesh.get("graph"))
    await mesh.runs(1, (orders, blocked(5)))
    assert has_outage(await mesh.get("graph"))
    await mesh.runs(15, (orders, blocked(5)), (web, told(to("orders", ok=2, failed=8))))
    assert await first_row(mesh) == ["orders", "db", "degraded"]
    graph = await mesh.get("graph")
    (origin,) = (it for it in graph["Services"] if it["Origin"])
    assert origin["Why"] == "from orders: 5 connections wait long for answers, far more than usual"
    assert origin["FailingSince"]
    for text in render_screen(graph, "state", False, 99, Page()).plain, render_graph(graph, Page()).plain:
        assert "10 open, wait p50 1.0 ms, p99 1.0 ms, 5 unanswered for up to 4s" in text
    assert "5 unanswered" in to_dot(graph) and "5 blocked" in to_svg(await mesh.get("picture"))
    await mesh.runs(15, (orders, pool()))
    assert (await mesh.services())["db"]["State"] == "ok"


async def test_one_blocked_connection_ranks_its_edge_first_without_an_alarm(mesh, orders):
    web = await mesh.sidecar("web")
    await mesh.runs(40, (orders, pool()), (web, told(to("orders", ok=10))))
    assert await first_row(mesh) == ["web", "orders", "ok"]
    await mesh.runs(1, (orders, blocked(1)))
    assert await first_row(mesh) == ["orders", "db", "ok"]
    await mesh.runs(1, (orders, blocked(1)), (web, told(to("stock", failed=99))))
    assert await first_row(mesh) == ["web", "stock", "failing"]
    await mesh.runs(1, (orders, blocked(1)), (web, told(to("orders", failed=99))))
    assert await first_row(mesh) == ["orders", "db", "ok"]


async def test_lock_shows_in_a_pool_that_has_been_quiet_since_its_start(mesh, orders):
    await mesh.runs(1, (orders, pool(5)))
    await mesh.runs(90, (orders, told(to("db", open=10))), period_s=10)
    await mesh.runs(3, (orders, blocked(5, answered=0)))
    assert await state(mesh) == ("degraded", 5)


async def test_queries_that_time_out_within_a_second_block_connections_too(mesh, orders):
    await mesh.runs(40, (orders, pool()))
    await mesh.runs(30, (orders, pool(8, seconds=0.5, long_ms=4000)))
    assert await state(mesh) == ("degraded", 4)


async def test_workers_that_block_on_purpose_may_be_busy_idle_or_more(mesh, orders):
    async def phase(seconds, workers):
        await mesh.runs(seconds, (orders, blocked(workers, 10)), period_s=10)
        return await state(mesh)

    for seconds, workers in (10, 1), (10, 8), (60, 8), (1200, 0), (60, 8), (60, 16):
        assert await phase(seconds, workers) == ("ok", 0)
    assert await phase(10, 40) == ("degraded", 40)


async def test_second_lock_shows_like_the_first_but_a_lasting_rise_becomes_usual(mesh, orders):
    for _ in range(2):
        await mesh.runs(60, (orders, pool()), period_s=10)
        assert await state(mesh) == ("ok", 0)
        await mesh.runs(120, (orders, blocked(5, 10, answered=0)), period_s=10)
        assert await state(mesh) == ("degraded", 5)
    await mesh.runs(300, (orders, blocked(5, 10, answered=0)), period_s=10)
    assert await state(mesh) == ("ok", 0)


async def test_denied_caller_cannot_report_waits_and_malformed_ones_are_refused(mesh, orders):
    await mesh.intend("orders", "db", "deny")
    await mesh.runs(1, (orders, told(to("db", denied=1), waits=[waits_at("db", 9, open=9)])))
    assert "Waits" not in await mesh.edge()
    for waits in Waits(fine_latency=b"123"), Waits(fine_latency=b"1234", fine_first=999), Waits(peer="\n"):
        with pytest.raises(InvalidMeasurement):
            orders.tells(told(waits=[waits]))


async def test_canary_sees_the_same_calls_with_and_without_waits(mesh):
    canary, registry = await step_of(mesh.client), mesh.client.registry
    web = await mesh.sidecar("web")
    call = to("orders", "v2.orders", ok=10, open=10)

    def seen():
        return registry.canaries.observe(registry.log.view(), canary).step.new.by_callers

    web.tells(told(call))
    once = seen()
    assert once.ended == 10
    waits = waits_at("orders", 99, "v2.orders", seconds=9, open=10, longest_ms=9000, long_ms=10_000)
    web.tells(told(call, waits=[waits]))
    assert (await mesh.edge())["Waits"]["Open"] == 10
    assert seen() == once.plus(once)._replace(open=10)


async def test_stop_conditions_ignore_waits(mesh, orders):
    web = await mesh.sidecar("web")
    await start(mesh.client, StopIf=["p99>100ms", "error-rate>1%"])

    def reports(**waits):
        web.tells(told(to("orders", ok=10, open=10), waits=[waits_at("orders", 99, **waits)]))
        orders.tells(told(by("web", ok=10, open=10)))

    await watched(mesh, 31, reports)
    assert await watched(mesh, 15, lambda: reports(seconds=9, open=10, longest_ms=9000)) == ""
    assert await state(mesh) == ("degraded", 10)
