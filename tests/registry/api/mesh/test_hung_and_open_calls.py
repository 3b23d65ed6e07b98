"""A call without an answer and a connection that stays open are traffic."""

from functools import partial

import pytest

from registry.measurements import gauges
from registry.observe import aggregator
from tests.registry.api.mesh.reporting import (
    ReportingSidecars,
    by,
    follower_of,
    measured,
    pick,
    to,
    told,
    trouble,
)
from tests.support.control_plane.mesh_streams import WEB, begun
from tests.support.waiting import until
from weft.pb.mesh.v1.observe_pb2 import Observation

PREVIEW = "intention-preview?source=web&destination=db&action=deny"


@pytest.fixture
def mesh(client):
    return ReportingSidecars(client)


@pytest.fixture(params=["leader", "follower"])
async def web(request, mesh):
    return await mesh.sidecar("web", server=follower_of(mesh)[0] if request.param == "follower" else None)


async def edges(mesh, query=""):
    return {it["Destination"]: it for it in (await mesh.get(f"graph?{query}"))["Edges"]}


async def states(mesh, query=""):
    return {name: it["State"] for name, it in (await edges(mesh, query)).items()}


async def test_late_cancels_degrade_graph_edge_but_quick_ones_only_if_dominant(mesh, web):
    calls = (
        to("hung", cancelled=100, seconds=2),
        to("slow", ok=98, cancelled=2, seconds=2),
        to("hedged", ok=10, cancelled=90),
        to("hasty", ok=9, cancelled=91),
        to("rare", cancelled=4),
    )
    await mesh.runs(1, (web, told(*calls)))
    await mesh.runs(70, period_s=10)
    for query in ("window=2m", f"at={(await mesh.get('graph'))['HistorySince']}"):
        found = await edges(mesh, query)
        assert {name: pick(it, "State", "GivenUp", "Errors") for name, it in found.items()} == {
            "hung": ("failing", 100, 0),
            "slow": ("degraded", 2, 0),
            "hedged": ("ok", 0, 0),
            "hasty": ("failing", 91, 0),
            "rare": ("ok", 0, 0),
        }
        assert found["hung"]["Why"] == "100 of 100 calls were given up without an answer"
        assert found["hasty"]["Why"] == "91 of 100 calls were cancelled quickly, without an answer"


@pytest.mark.invariant("measurement")
async def test_hung_calls_mark_graph_edge_failing_until_answered(mesh, web):
    await mesh.runs(3, (web, told(to("orders", waiting=8))))
    found = await mesh.edge()
    assert found["State"] == "ok" and found["Why"].startswith("8 calls are open, and none has an answer yet")
    await mesh.runs(10, (web, told(to("orders", waiting=8))))
    assert pick(await mesh.edge(), "State", "Requests", "Waiting") == ("failing", 0, 8)
    assert (await mesh.edge())["Why"] == "8 calls are waiting, and no answer comes"
    assert (await mesh.edge(f"at={(await mesh.get('graph'))['HistorySince']}"))["State"] == "failing"
    await mesh.runs(1, (web, told(to("orders", ok=8, seconds=14))))
    assert pick(await mesh.edge(), "State", "Waiting") == ("ok", 0)


async def test_slow_service_is_marked_failing_once_it_hangs(mesh, web):
    await mesh.runs(20, (web, told(to("pool", ok=5, seconds=2, waiting=5), to("lone", ok=1, waiting=1))))
    assert await states(mesh) == {"pool": "ok", "lone": "ok"}
    hung = web, told(to("pool", waiting=10), to("lone", waiting=1))
    await mesh.runs(10, hung)
    assert await states(mesh) == {"pool": "failing", "lone": "ok"}
    await mesh.runs(gauges.MEMORY_S, hung)
    assert await states(mesh) == {"pool": "failing", "lone": "failing"}


async def test_growing_request_backlog_marks_graph_edge_failing_despite_successes(mesh, web):
    for second in range(1, 13):
        piles = to("half", ok=2, waiting=2 * second)
        varies = to("busy", ok=2, waiting=second + second % 2 * 3)
        await mesh.runs(1, (web, told(piles, varies, to("polls", ok=2, seconds=9, waiting=second))))
    assert await states(mesh) == {"half": "failing", "busy": "ok", "polls": "ok"}
    await mesh.runs(1, (web, told(to("half", ok=9, waiting=20))))
    assert (await states(mesh))["half"] == "ok"


async def test_one_long_poll_per_caller_is_not_a_backlog(mesh):
    db, started = await mesh.sidecar("db"), []
    for number in range(1, 13):
        started.append((await mesh.sidecar("web", f"web-{number}"), told(to("db", ok=1, waiting=1))))
        await mesh.runs(1, *started, (db, told(by("web", ok=number, waiting=number))))
    assert pick(await mesh.get("service/db"), "State", "Waiting", "SickInstances") == ("ok", 12, [])


async def test_answered_long_poll_and_active_upload_do_not_count_as_hung(mesh, web):
    upload = to("files", waiting=1, request_bytes=1000)
    await mesh.runs(100, (web, told(to("poll", waiting=1), upload)), period_s=10)
    assert await states(mesh) == {"poll": "failing", "files": "ok"}
    await mesh.runs(10, (web, told(to("poll", ok=1, seconds=100))), period_s=10)
    for _ in range(10):
        await mesh.runs(10, (web, told(to("poll", waiting=1))), period_s=10)
        assert (await states(mesh))["poll"] == "ok"


async def test_very_old_pending_calls_stop_counting_as_hung_but_new_ones_count(mesh, web):
    runs, watch = partial(mesh.runs, period_s=10), (web, told(to("orders", waiting=2)))
    await runs(gauges.WATCH_S, watch)
    assert (await mesh.edge())["State"] == "failing"
    await runs(20, watch)
    assert pick(await mesh.edge(), "State", "Waiting") == ("ok", 2)
    await runs(10, (web, told(to("orders", ok=1, waiting=2))))
    await runs(2 * gauges.WATCH_S, watch)
    assert (await mesh.edge())["State"] == "ok"
    await runs(10, (web, told(to("orders", waiting=3))))
    assert (await mesh.edge())["State"] == "ok"
    await runs(10, (web, told(to("orders", waiting=3))))
    assert (await mesh.edge())["State"] == "failing"


async def test_open_connections_and_bytes_appear_in_live_graph_and_history(mesh, web):
    db, counts = await mesh.sidecar("db"), {"open": 3, "request_bytes": 10, "response_bytes": 200}
    await mesh.runs(200, (web, told(to("db", **counts))), (db, told(by("web", **counts))), period_s=2)
    at = (await mesh.get("graph"))["HistorySince"]
    for query, reports in (("window=10s", 5), (f"at={at}", 5), ("window=2m", 60), ("window=1h", 100)):
        found = pick(await mesh.edge(query), "State", "Requests", "Open", "RequestBytes", "ResponseBytes")
        assert found == ("ok", 0, 3, 10 * reports, 200 * reports), query
    assert (await mesh.edge())["Why"].startswith("3 calls are open, and none has ended")
    assert {it["Open"] for it in (await mesh.get("history?service=db"))["Points"]} == {3}
    await mesh.runs(1, (web, told(to("db", ok=3))), (db, told(by("web", ok=3))))
    assert pick(await mesh.edge("window=1h"), "Requests", "Open") == (3, 0)


async def test_open_call_gauges_sum_across_sidecars_and_expire_without_reports(mesh, web):
    slow = await mesh.sidecar("web", "web-2")
    for second in range(20):
        if second % 10 == 0:
            slow.tells(told(to("db", open=10)), period_s=10)
        await mesh.runs(1, (web, told(to("db", open=1))))
        assert (await mesh.edge())["Open"] == 11
    await mesh.runs(gauges.LATE_S + 1, (web, told(to("db", open=1))))
    assert (await mesh.edge())["Open"] == 1
    await mesh.passes(gauges.LATE_S + 1)
    assert await edges(mesh) == {}


async def test_open_call_gauge_is_dropped_when_sidecar_disconnects(mesh):
    async def has(count):
        return len(await edges(mesh)) == count

    credential = await mesh.client.credential(WEB)
    async with mesh.client.channel() as channel:
        stream = await begun(channel, credential.metadata())
        await stream.write(Observation(measurements=told(to("db", open=1))))
        await until(partial(has, 1), "the edge")
        stream.cancel()
        await until(partial(has, 0), "its end")


async def test_a_new_leader_knows_open_connections_after_one_report(mesh):
    follower, link = follower_of(mesh)
    web, gone = await mesh.sidecar("web", server=follower), await mesh.sidecar("job", server=follower)
    gone.tells(told(to("db", open=7)))
    link.is_elsewhere = False
    await mesh.runs(1, (web, told(to("db", open=2))))
    (flow,) = (await follower.recent_traffic(30, 1)).traffic.flows
    assert (flow.source, flow.figures.open) == ("web", 2)


async def test_follower_forwards_large_report_in_several_messages(mesh, monkeypatch):
    monkeypatch.setattr(aggregator, "REPORT_EDGES", 2)
    follower, _ = follower_of(mesh)
    web, db = await mesh.sidecar("web", server=follower), await mesh.sidecar("db", server=follower)
    ejection = trouble("db", "db", ejections=1, is_ejected=True)
    calls = told(to("db", ok=1, open=2, retries=3, failed_mirrors=4), instances=[ejection])
    methods = [measured(method=f"Db/M{it}", ok=1, open=it) for it in range(5)]
    await mesh.runs(1, (web, calls), (db, told(by("web", ok=1), methods=methods)))
    found = await mesh.get("service/db")
    assert pick(found, "Open", "Retries", "FailedMirrors", "Ejections", "Ejected") == (2, 3, 4, 1, 1)
    assert sorted(pick(it, "Requests", "Open") for it in found["Methods"]) == [(1, it) for it in range(5)]


async def test_intention_preview_counts_connections_it_would_close(mesh, web):
    db = await mesh.sidecar("db")
    inbound = told(by("web", open=2), by("envoy", open=1))
    await mesh.runs(1, (web, told(to("db", open=2), to("cache", open=5))), (db, inbound))
    found = await mesh.get(PREVIEW)
    assert pick(found, "Summary", "WouldCut") == ("This would cut 2 open connections from web.", 2)
    assert [pick(it, "Source", "Requests", "Open") for it in found["Edges"]] == [("web", 0, 2)]
    assert any("Only Weft's sidecars report" in it for it in found["Notes"])
    await mesh.runs(1, (web, told(to("db", ok=4, open=2))), (db, inbound))
    assert (await mesh.get(PREVIEW.replace("web", "*")))["Summary"] == (
        "This would have denied 4 requests from web. It would cut 3 open connections from web, envoy."
    )
    assert (await mesh.get(PREVIEW.replace("deny", "allow")))["WouldCut"] == 0


async def test_open_calls_come_from_the_called_side_if_no_caller_reports_them(mesh, web):
    db = await mesh.sidecar("db")
    await mesh.runs(1, (web, told(to("db", ok=1))), (db, told(by("web", ok=1, open=2, response_bytes=9))))
    assert pick((await edges(mesh))["db"], "Requests", "Open", "ResponseBytes") == (1, 2, 9)


async def test_gauge_count_is_limited_per_sidecar_and_in_total(mesh, monkeypatch):
    monkeypatch.setattr(gauges, "SAMPLE_GAUGES_MAX", 3)
    monkeypatch.setattr(gauges, "GAUGES_MAX", 5)
    web, job = await mesh.sidecar("web"), await mesh.sidecar("job")
    many = told(*(to(f"s{it}", open=1) for it in range(10)))
    await mesh.runs(3, (web, many), (job, many))
    assert [it["Source"] for it in (await mesh.get("graph"))["Edges"]] == ["web"] * 3
    await mesh.runs(gauges.LATE_S + 2, (job, many))
    assert [it["Source"] for it in (await mesh.get("graph"))["Edges"]] == ["job"] * 3
