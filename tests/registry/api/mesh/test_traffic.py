"""Graph, picture and preview on a server whose measurements have the test's clock."""

import json
from functools import partial
from xml.etree import ElementTree

import pytest

from registry.api.mesh import traffic_view
from registry.config_entries.stop_conditions import parse
from registry.measurements import meter, report_interval, window
from registry.measurements.tally import Edge
from registry.observe import traffic
from registry.processes.settings import AclSettings
from registry.rollouts.experiments.runner import Experiments, evaluate_stop_condition
from tests.registry.api.mesh.reporting import ReportingSidecars, by, follower_of, to, told
from tests.support.control_plane.acl_registry import bootstrap, make
from tests.support.control_plane.canaries import V2
from tests.support.control_plane.canary_steps import step_of
from tests.support.control_plane.experiments import INBOUND, one, start
from tests.support.control_plane.mesh_streams import ORDERS, WEB, begun
from tests.support.control_plane.registry import running_registry
from tests.support.control_plane.tallies import message, tally
from tests.support.real_processes.dev_mesh import in_thread
from tests.support.waiting import until
from weft.pb.mesh.v1.observe_pb2 import Observation
from weft.pb.server.v1.server_pb2 import ReportRequest
from weft_cli.program import run
from weft_cli.views.figures_table import Page
from weft_cli.views.top import render_screen


@pytest.fixture
def mesh(client):
    return ReportingSidecars(client)


async def test_intention_change_updates_live_graph_but_not_traffic_history(mesh, monkeypatch):
    monkeypatch.setattr(traffic, "CHEAP_TALLIES_MAX", 0)
    await mesh.intend("*", "orders", "deny")
    mesh.calls("web", "orders", {403: 312}, denied=312)
    await mesh.passes(21)
    found = await mesh.edge()
    assert (found["State"], found["Refused"], found["Errors"]) == ("denied", 312, 0)
    assert found["Why"] == "312 of 312 calls were denied; intention * => orders denies"
    await mesh.intend("web", "orders", "allow")
    found = await mesh.edge()
    assert (found["State"], found["Rule"]["Name"]) == ("ok", "web => orders")
    span = await mesh.get("picture")
    then = await mesh.edge(f"at={span['HistorySince']}")
    assert (then["State"], then["RequestsPerSecond"], then["Rule"]["Name"]) == ("denied", 31.2, "* => orders")
    assert (await mesh.get(f"picture?at={span['HistoryUntil']}"))["Edges"] == []
    assert (await mesh.get("picture?at=1000"))["Empty"] == "no-history"


@pytest.mark.parametrize(
    "path", ["picture?at=soon", "picture?width=wide", f"graph?at={'9' * 400}", "intention-preview?source=a"]
)
async def test_invalid_query_returns_400_with_short_message(client, path):
    status, _, body = await client.call("GET", f"/v1/mesh/{path}")
    assert status == 400 and len(body) < 120


async def test_graph_attributes_errors_to_faults_and_rate_limits(mesh):
    await start(mesh.client, Fault={"Abort": {"HTTPStatus": 503}, "Match": {"Sources": ["web"]}})
    limits = [{"Name": "few", "RequestsPerSecond": 1}]
    await mesh.client.put("/v1/config", {"Kind": "service-rate-limits", "Name": "orders", "Limits": limits})
    mesh.calls("web", "orders", {200: 90, 503: 10}, fault=10)
    mesh.calls("job", "orders", {200: 90, 429: 10}, rate_limited=10)
    mesh.calls("app", "orders", {200: 98, 500: 2})
    assert [(it["State"], it["Why"]) for it in (await mesh.get("picture"))["Edges"]] == [
        ("failing", "10 of 100 calls failed (10 fault); experiment exp1"),
        ("degraded", "2 of 100 calls failed"),
        ("refused", "10 of 100 calls were refused (10 rate_limited); service-rate-limits orders"),
    ]
    (orders,) = (it for it in (await mesh.get("graph?edges=false"))["Services"] if it["Requests"])
    assert (orders["State"], orders["Requests"], orders["Errors"]) == ("failing", 300, 12)


async def test_large_graph_is_collapsed_and_searchable(mesh):
    for number in range(200):
        mesh.calls("web", f"s{number:03d}", {200: 1})
    found = await mesh.get("picture")
    assert found["Boxes"][-1]["Name"] == "184 more"
    assert sum(it["Requests"] for it in found["Edges"]) == 200
    mesh.calls("web", "s150", {200: 1000})
    assert (await mesh.get("picture"))["Layout"] == found["Layout"]
    for query in ("search=S199", "focus=s199"):
        boxes = (await mesh.get(f"picture?{query}"))["Boxes"]
        assert [(it["Name"], it["Match"]) for it in boxes] == [("web", False), ("s199", True)]
    assert (await mesh.get("picture?search=nobody"))["Empty"] == "no-match"
    lines = render_screen(await mesh.get("graph"), "requests", False, 10, Page()).plain.splitlines()
    assert "or was starting" in lines[2]
    assert (len(lines), lines[4].split()[1], lines[-1]) == (10, "s150", "195 more; --once prints all")


async def test_graph_response_is_cached_per_permission_set(monkeypatch):
    made, encode = [], traffic_view.json_bytes
    monkeypatch.setattr(
        traffic_view, "json_bytes", lambda it, pretty: made.append(it) or encode(it, pretty=pretty)
    )
    monkeypatch.setattr(traffic, "CHEAP_TALLIES_MAX", 0)
    async with running_registry(acl=AclSettings()) as client:
        mesh, management = ReportingSidecars(client), await bootstrap(client)
        rules = 'service_prefix "o" { policy = "read" intentions = "deny" }'
        await make(client, management, "/v1/acl/policy", {"Name": "some", "Rules": rules})
        token = await make(client, management, "/v1/acl/token", {"Policies": [{"Name": "some"}]})
        get = partial(client.call, "GET", "/v1/mesh/picture")
        for _ in range(3):
            mesh.calls("web", "orders", {200: 1})
            mesh.calls("office", "orders", {200: 1})
            assert b"web" in (await get(X_Consul_Token=management))[2]
            _, headers, body = await get(X_Consul_Token=token["SecretID"])
            assert b"web" not in body and headers["X-Consul-Results-Filtered-By-ACLs"] == "true"
            assert json.loads(body)["Edges"][0]["Rule"] is None
        assert len(made) == 2
        await mesh.passes(1)
        assert json.loads((await get(X_Consul_Token=management))[2])["Edges"][0]["Requests"] == 3


async def test_measurement_overflow_shortens_time_window_then_reports_dropped_calls(mesh, monkeypatch):
    monkeypatch.setattr(window, "TALLIES_MAX", 25)
    for _ in range(40):
        await mesh.passes(1)
        mesh.calls("web", "orders", {200: 10})
    mesh.now += 0.001
    found = await mesh.get("graph")
    assert found["Edges"][0]["RequestsPerSecond"] == pytest.approx(10, abs=0.01)
    assert found["Notes"] == ["The metrics cover 25 s, because the window is full."]
    for number in range(8):
        mesh.calls(f"job-{number}", "orders", {200: 10})
    found = await mesh.get("graph")
    assert found["LeftOut"] == 30 and "30 calls are left out" in found["Notes"][-1]


async def test_intention_preview_respects_precedence_and_routing(mesh):
    await mesh.intend("job", "orders", "allow")
    await mesh.intend("bot", "orders", "deny")
    await mesh.intend("*@east", "orders", "allow")
    mesh.calls("web", "orders", {200: 300})
    mesh.calls("job", "orders", {200: 50, 403: 7}, denied=7)
    mesh.calls("bot", "orders", {403: 1}, denied=1)
    mesh.calls("web@east", "orders", {200: 9})
    for _ in range(4):
        await mesh.passes(30)
    mesh.calls("web", "shop", {200: 12}, "orders.default.default.dc1")
    for source, action, said in (
        ("web", "deny", "denied 312 requests from web"),
        ("*", "deny", "denied 312 requests from web"),
        ("*@east", "deny", "denied 9 requests from web@east"),
        ("bot", "delete", "allowed 1 request from bot"),
        ("job", "delete", "changed no request"),
        ("job", "allow", "changed no request"),
    ):
        found = await mesh.get(f"intention-preview?source={source}&destination=orders&action={action}")
        assert found["Summary"] == f"This would have {said}."


async def test_calls_made_just_before_deny_intention_are_still_counted(mesh):
    web = await mesh.client.credential(WEB)

    async def has(calls):
        found = await mesh.get("graph")
        return sum(edge["Requests"] + edge["Forbidden"] for edge in found["Edges"]) == calls and found

    async with mesh.client.channel() as channel:
        stream = await begun(channel, web.metadata())
        await stream.write(Observation(measurements=message({200: 10})))
        await until(partial(has, 10), "the first report")
        await mesh.intend("web", "orders", "deny")
        await mesh.passes(4)  # the reports are late
        for _ in range(3):
            await stream.write(Observation(measurements=message({200: 7, 403: 3}, denied=3)))
        found = await until(partial(has, 40), "three more")
    assert (found["Edges"][0]["Refused"], found["Edges"][0]["Forbidden"], found["LeftOut"]) == (9, 7, 0)


async def test_route_to_unknown_service_shows_as_failing_in_service_graph(mesh):
    web = await mesh.client.credential(WEB)
    await mesh.intend("*", "*", "deny")
    told = message({503: 12}, no_instance=12)
    told.calls[0].target = "ordres.default.default.dc1"

    async def edges():
        return (await mesh.get("graph"))["Edges"]

    async with mesh.client.channel() as channel:
        stream = await begun(channel, web.metadata())
        await stream.write(Observation(measurements=told))
        (found,) = await until(edges, "the report")
    assert (found["Destination"], found["State"], found["Errors"]) == ("orders", "failing", 12)
    assert found["Why"].startswith("12 of 12 calls failed (12 no_instance); ordres has no instance: ")


async def test_sidecars_in_large_mesh_report_less_often_unless_service_is_watched(mesh, monkeypatch):
    orders = await mesh.client.credential(ORDERS)
    async with mesh.client.channel() as channel:
        stream = await begun(channel, orders.metadata())
        monkeypatch.setattr(report_interval, "REPORTS_PER_S", 0.1)
        await mesh.passes(30)
        await stream.write(Observation(measurements=message({200: 100})))
        assert (await stream.read()).pace.period_ms == 10_000
        assert (await mesh.edge("window=1s"))["RequestsPerSecond"] == 10
        await start(mesh.client, StopIf=["p99>1s"])
        assert (await stream.read()).pace.period_ms == 1000


async def watched(mesh, seconds, each_second=lambda: None):
    """Why the experiment has ended after so many looks; "" while it runs."""
    registry = mesh.client.registry
    experiments = Experiments(registry._writer, mesh.aggregator, registry.audit)
    for _ in range(seconds):
        await mesh.passes(1)
        each_second()
        await experiments.poll()
    return (await one(mesh.client)).get("Reason") or ""


async def test_an_experiment_stops_when_no_sidecar_reports(mesh):
    await start(mesh.client, StopIf=["error-rate>5%"])
    assert await watched(mesh, 5) == ""
    assert await watched(mesh, 14) == "a stop condition is blind: no sidecar reports (limit: error-rate>5%)"


async def test_experiment_stops_on_underreported_calls_but_not_on_a_short_pause(mesh):
    orders = await mesh.client.credential(ORDERS)
    await start(mesh.client, StopIf=["error-rate>5%"])
    async with mesh.client.channel() as channel:
        stream = await begun(channel, orders.metadata())
        assert await watched(mesh, 25) == ""
        assert "sidecars report 0 of" in await watched(
            mesh, 14, partial(mesh.calls, "web", "orders", {200: 50})
        )
        stream.cancel()


async def test_experiment_stops_when_its_condition_sees_no_calls(mesh):
    orders = await mesh.client.credential(ORDERS)
    await start(mesh.client, StopIf=["error-rate>5%"])
    async with mesh.client.channel() as channel:
        stream = await begun(channel, orders.metadata())
        assert "blind: its service got under 20 calls through the mesh in 30 s" in await watched(mesh, 32)
        stream.cancel()


TIMED_OUT = {"failed": 5, "reasons": {"deadline_exceeded": 5}}
UNCONNECTED = {"failed": 5, "reasons": {"connect_failed": 5}}
INJECTED = {"failed": 5, "injected": 5}


@pytest.mark.parametrize(
    ("sent", "received", "stops_experiment", "stops_canary"),
    [
        (TIMED_OUT, {"cancelled": 5}, True, True),
        (UNCONNECTED, {}, True, False),
        ({"ok": 10}, {"failed": 5}, True, True),
        ({"cancelled": 5}, {"cancelled": 5}, False, False),
        ({"failed": 5, "reasons": {"fault": 5}}, INJECTED, False, False),
        ({"failed": 5, "reasons": {"upstream_lost": 5}}, INJECTED, False, False),
    ],
    ids=["time-outs", "one caller's word", "hidden by retries", "hedging", "injected", "injected resets"],
)
async def test_stop_condition_adds_what_only_callers_see(
    mesh, sent, received, stops_experiment, stops_canary
):
    web, orders = await mesh.sidecar("web"), await mesh.sidecar("orders")
    await start(mesh.client, StopIf=["error-rate>20%"])
    reports = (web, told(to("orders", **{"ok": 5} | sent))), (orders, told(by("web", ok=5, **received)))
    await mesh.runs(5, *reports)
    condition = parse("error-rate>20%", "")
    assert evaluate_stop_condition(mesh.aggregator, condition, "orders").is_met == stops_canary
    assert ("error-rate of orders" in await watched(mesh, 1)) == stops_experiment


@pytest.mark.parametrize(("calls", "is_met"), [({"failed": 1}, True), ({"ok": 1}, False)])
async def test_stop_condition_on_quiet_service_looks_further_back(mesh, calls, is_met):
    orders = await mesh.sidecar("orders")
    await start(mesh.client, StopIf=["error-rate>20%"])
    reason = await watched(mesh, 40, lambda: orders.tells(told(by("web", **calls))))
    assert reason == "error-rate of orders is 100% (limit: error-rate>20%)" * is_met


async def test_stop_condition_on_busy_service_ignores_the_failures_of_an_earlier_experiment(mesh):
    orders = await mesh.sidecar("orders")
    await start(mesh.client, StopIf=["error-rate>20%"])
    assert "is 100%" in await watched(mesh, 1, lambda: orders.tells(told(by("web", failed=30))))
    unwatched = [(INBOUND.without_reporter, tally({200: 10}))]
    await watched(mesh, 12, lambda: mesh.aggregator.add_calls(iter(unwatched)))
    await start(mesh.client, StopIf=["error-rate>20%"])
    assert await watched(mesh, 1) == ""


async def test_lost_measurement_report_shows_in_graph_and_stops_chaos_experiment(mesh):
    follower, link = follower_of(mesh)
    await mesh.passes(10)
    await start(mesh.client, StopIf=["error-rate>5%"])
    for link.is_cut in (True, True, False):
        follower.add_calls(iter([(INBOUND, tally({200: 40}))]))
        await follower.tick()
    found = await mesh.get("graph")
    assert (found["Edges"][0]["Requests"], found["LeftOut"]) == (40, 80)
    assert "measurements were lost" in await watched(mesh, 1)


async def test_stopping_follower_flushes_pending_measurements(mesh):
    follower, _ = follower_of(mesh)
    await mesh.passes(10)
    follower.add_calls(iter([(INBOUND, tally({200: 40}))]))
    await follower.flush()
    assert (await mesh.get("graph"))["Edges"][0]["Requests"] == 40


async def test_follower_forwards_all_measurements_and_clears_them_when_elected(mesh):
    follower, link = follower_of(mesh)
    calls = tally({200: 1})
    follower.add_calls((Edge(False, "web", f"s{it}"), calls) for it in range(2500))
    follower.rules.watched[object()] = "orders"
    await follower.tick()
    assert (await mesh.get("picture"))["Totals"]["Edges"] == 2500
    assert mesh.aggregator.coverage("orders", 10).gap == ""
    link.is_elsewhere = False
    assert (await follower.recent_traffic(30, 1)).traffic.flows == []


async def test_cli_shows_denial_and_escapes_markup_in_names(mesh, command_output):
    name = '<b>&"[red]'
    await mesh.intend("*", "orders", "deny")
    mesh.calls(name, "orders", {403: 5}, denied=5)

    async def weft(*words):
        command_output.readouterr()
        assert await in_thread(run, [*words, "--http-addr", mesh.client.registry.http]) == 0
        return command_output.readouterr().out

    for words in (["graph"], ["top"], ["top", "--services"]):
        out = " ".join((await weft(*words)).split())
        assert name in out and "5 of 5 calls were denied; intention * => orders denies" in out
        assert "The metrics begin at" in out and " ms" not in out
    assert "10s at 2020-01-01T00:00:00Z: no calls" in await weft("top", "--at", "2020-01-01T00:00:00Z")
    assert "denied" in await weft("graph", "--format", "dot")
    texts = [*ElementTree.fromstring(await weft("graph", "--format", "svg")).itertext()]
    assert name in texts and "denied" in texts


async def test_stop_condition_works_with_maximum_length_service_name(mesh):
    name = "n" * 128
    await start(mesh.client, StopIf=[f"{name} error-rate>5%"])
    mesh.aggregator.add_calls(iter([(INBOUND._replace(destination=name), tally({500: 40}))]))
    assert "is 100%" in await watched(mesh, 1)


@pytest.mark.parametrize("cause", ["a lost report", "too much evidence"])
async def test_canary_restarts_interval_after_lost_measurements(mesh, monkeypatch, cause):
    canary, registry = await step_of(mesh.client), mesh.client.registry
    await mesh.passes(10)
    registry.canaries.trial(canary).since_s -= 3600
    if cause == "a lost report":
        mesh.aggregator.on_follower_report(ReportRequest(incomplete=["orders"]))
    else:
        monkeypatch.setattr(meter, "WITNESSES_MAX", 0)
        mesh.aggregator.add_calls(iter([(V2, tally({500: 9}))]))
    for _ in range(2):
        assert registry.canaries.observe(registry.log.view(), canary).step.watched_s < 3600
        await registry.canaries.tick()
