"""Where calls fail and since when: by service, instance, route and method, over the hour."""

from datetime import datetime
from functools import partial

import pytest

from registry.api.mesh import history, service_states
from registry.api.mesh import service as mesh_service
from registry.api.mesh.traffic_view import PRESENT_NOTE
from registry.measurements import flows, wire
from registry.measurements.errors import InvalidMeasurement
from registry.processes.settings import AclSettings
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
from tests.support.control_plane.acl_registry import bootstrap, make
from tests.support.control_plane.registry import running_registry
from weft.protocol.instance_states import State

WELL, SICK = {"ok": 10}, {"ok": 6, "failed": 4}


@pytest.fixture
def mesh(client):
    return ReportingSidecars(client)


@pytest.fixture
async def guarded():
    """Its client holds the management token."""
    async with running_registry(acl=AclSettings()) as client:
        client.http.headers["X-Consul-Token"] = await bootstrap(client)
        yield ReportingSidecars(client)


async def hold_token(mesh, rules):
    headers = mesh.client.http.headers
    await make(mesh.client, headers["X-Consul-Token"], "/v1/acl/policy", {"Name": "some", "Rules": rules})
    token = await make(
        mesh.client, headers["X-Consul-Token"], "/v1/acl/token", {"Policies": [{"Name": "some"}]}
    )
    headers["X-Consul-Token"] = token["SecretID"]


async def shop(mesh):
    """web calls orders, which calls two instances of stock. Returns the reports for a state of stock-2."""
    web, orders = await mesh.sidecar("web"), await mesh.sidecar("orders")
    one, two = await mesh.sidecar("stock", "stock-1"), await mesh.sidecar("stock", "stock-2")

    def reports(second):
        both = second | {"ok": second["ok"] + 10}
        return (
            (web, told(to("orders", **both))),
            (orders, told(by("web", **both), to("stock", route="stock/0", **both))),
            (one, told(by("orders", **WELL), methods=[measured(method="Stock/Get", **WELL)])),
            (two, told(by("orders", **second), methods=[measured(method="Stock/Put", **second)])),
        )

    return reports


def unix(text):
    return int(datetime.fromisoformat(text).timestamp())


async def begin(mesh):
    return unix((await mesh.get("graph"))["HistorySince"])


async def test_failing_instance_is_reported_with_start_time(mesh):
    reports = await shop(mesh)
    await mesh.runs(100, *reports(WELL), period_s=10)
    await mesh.runs(200, *reports(SICK), period_s=10)
    services, onset = await mesh.services(), await begin(mesh) + 105
    assert [pick(services[it], "State", "Origin") for it in ("web", "orders", "stock")] == [
        ("ok", False),
        ("failing", False),
        ("failing", True),
    ]
    (box,) = (it for it in (await mesh.get("picture"))["Boxes"] if it["Origin"])
    found = await mesh.get("service/stock")
    for shown in (services["stock"], box, found):
        assert shown["SickInstances"] == [{"Node": "n1", "ID": "stock-2", "State": "failing"}]
        assert unix(shown["FailingSince"]) == onset
    assert [pick(it, "ID", "Status", "State", "ErrorRate", "FailingSince") for it in found["Instances"]] == [
        ("stock-2", "passing", "failing", 0.4, found["FailingSince"]),
        ("stock-1", "passing", "ok", 0, None),
    ]
    assert [pick(it, "Method", "State") for it in found["Methods"]] == [
        ("Stock/Put", "failing"),
        ("Stock/Get", "ok"),
    ]
    assert [pick(it, "Source", "Route", "Errors") for it in found["Routes"]] == [("orders", "stock/0", 12)]
    await mesh.runs(100, *reports(WELL), period_s=10)
    assert pick(await mesh.get("service/stock"), "Origin", "FailingSince", "SickInstances") == (
        False,
        None,
        [],
    )
    for query in ("window=1h", f"at={onset + 150}", f"at={onset + 150}&window=2m"):
        then = await mesh.get(f"service/stock?{query}")
        assert (then["Instances"][0]["ID"], unix(then["Instances"][0]["FailingSince"])) == ("stock-2", onset)
        assert then["Methods"] == [] and mesh_service.NO_ROUTES_NOTE in then["Notes"]
    await mesh.runs(30, *reports(SICK), period_s=10)
    assert unix((await mesh.get("service/stock"))["FailingSince"]) == onset + 300


async def test_denied_calls_do_not_dilute_instance_error_rate(mesh):
    stock = await mesh.sidecar("stock")
    await mesh.intend("batch", "stock", "deny")
    await mesh.runs(30, (stock, told(by("web", failed=2), by("batch", denied=98))))
    (instance,) = (await mesh.get("service/stock"))["Instances"]
    assert pick(instance, "State", "ErrorRate") == ("failing", 1)


async def test_failure_start_time_resets_after_minutes_without_calls(mesh):
    failing = await mesh.sidecar("web"), told(to("orders", failed=10))
    await mesh.runs(10, failing, period_s=10)
    await mesh.runs(290, period_s=10)
    await mesh.runs(20, failing, period_s=10)
    assert unix((await mesh.get("service/orders"))["FailingSince"]) == await begin(mesh) + 305


async def test_failure_start_time_ignores_earlier_background_errors(mesh):
    web = await mesh.sidecar("web")
    await mesh.runs(100, (web, told(to("orders", ok=98, failed=2))), period_s=10)
    await mesh.runs(30, (web, told(to("orders", failed=100))), period_s=10)
    assert unix((await mesh.get("service/orders"))["FailingSince"]) == await begin(mesh) + 105


@pytest.mark.parametrize(("clean_calls", "onset_s"), [(20, 53), (2, 5)])
async def test_failure_start_time_resets_only_after_significant_error_free_gap(mesh, clean_calls, onset_s):
    async def onset():
        return unix((await mesh.get("service/orders"))["FailingSince"]) - await begin(mesh)

    web = await mesh.sidecar("web")
    sick, well = (web, told(to("orders", ok=7, failed=3))), (web, told(to("orders", ok=clean_calls)))
    await mesh.runs(10, sick, period_s=10)
    await mesh.runs(20, well, period_s=10)
    assert await onset() == 5
    await mesh.runs(20, well, period_s=10)
    for _ in range(2):  # before and after the step is recorded
        await mesh.runs(6, sick, period_s=6)
        assert await onset() == onset_s


async def test_ejected_instance_keeps_its_failure_start_time(mesh):
    web, _ = await mesh.sidecar("web"), await mesh.sidecar("orders")
    ejected = partial(trouble, "orders", "orders", is_ejected=True)
    mended = told(to("orders", ok=20, retries=5), instances=[ejected(failed=5, ejections=1)])
    await mesh.runs(10, (web, mended), period_s=10)
    found = await mesh.get("service/orders")
    assert pick(found, "State", "Retries", "Ejections", "Ejected") == ("ok", 5, 1, 1)
    assert pick(found["Instances"][0], "State", "Errors", "EjectedBy") == ("failing", 5, 1)
    await mesh.runs(100, (web, told(to("orders", ok=20), instances=[ejected()])), period_s=10)
    (instance,) = (await mesh.get("service/orders"))["Instances"]
    assert pick(instance, "State", "Why") == (
        "degraded",
        f"no calls; ejected by 1 caller: {State.EJECTED.reason}",
    )
    assert unix(instance["FailingSince"]) == await begin(mesh) + 5
    await mesh.runs(10, (web, told(to("orders", ok=20))), period_s=10)
    assert pick(await mesh.get("service/orders"), "Ejected", "SickInstances") == (0, [])


@pytest.mark.parametrize(
    ("code", "health", "why", "states"),
    [
        ("busy", "idle", "no calls; busy for 2 callers", {"busy": 2}),
        (
            "not_responding",
            "degraded",
            "no calls; avoided by 2 callers: it does not respond",
            {"not_responding": 2},
        ),
        ("of_tomorrow", "idle", "no calls", {}),
        ("critical", "idle", "no calls", {}),
    ],
)
async def test_instance_shows_the_states_that_callers_report(mesh, code, health, why, states):
    await mesh.sidecar("orders")
    callers = await mesh.sidecar("web"), await mesh.sidecar("job", server=follower_of(mesh)[0])
    report = told(instances=[trouble("orders", "orders", state=code)] * 2)
    await mesh.runs(100, *((it, report) for it in callers), period_s=10)
    for query in ("", "window=1h"):
        found = await mesh.get(f"service/orders?{query}")
        assert pick(found["Instances"][0], "State", "Why", "CallerStates", "EjectedBy") == (
            health,
            why,
            states,
            0,
        )
        assert (len(found["SickInstances"]), found["Ejected"]) == (health == "degraded", 0)
    assert await caller_states(mesh, "job") == dict.fromkeys(states, 1)
    assert await caller_states(mesh, "other") == {}
    await mesh.runs(20, period_s=10)
    assert await caller_states(mesh) == {}


@pytest.mark.parametrize(
    ("statuses", "health"),
    [(["warning"], "degraded"), (["warning", "critical"], "degraded"), (["critical"], "down")],
)
async def test_service_is_down_only_if_all_instances_are_critical(mesh, statuses, health):
    for status in statuses:
        await mesh.client.register({"Name": "orders", "ID": status, "Check": {"TTL": "1h", "Status": status}})
    assert (await mesh.get("service/orders"))["State"] == health


async def test_service_whose_agent_was_away_is_unknown_until_the_proxies_could_report(mesh):
    check = {"CheckID": "serfHealth", "Name": "Serf Health Status", "Status": "critical"}
    row = {"Node": "vm1", "Address": "127.0.0.1", "Service": {"Service": "orders"}, "Check": check}
    await mesh.client.put("/v1/catalog/register", row)
    assert (await mesh.get("service/orders"))["State"] == "unknown"
    await mesh.runs(12)
    assert (await mesh.get("service/orders"))["State"] == "down"


async def caller_states(mesh, source=""):
    return (await mesh.get(f"service/orders?source={source}"))["Instances"][0]["CallerStates"]


async def test_ejection_through_a_follower_counts_for_its_caller(mesh):
    follower, _ = follower_of(mesh)
    web, _ = await mesh.sidecar("web", server=follower), await mesh.sidecar("orders")
    await mesh.runs(1, (web, told(instances=[trouble("orders", "orders", is_ejected=True)])))
    assert [await caller_states(mesh, it) for it in ("", "web")] == [{"ejected": 1}] * 2


async def test_instance_failure_reports_from_unauthorized_caller_are_ignored(mesh):
    web, _, _ = [await mesh.sidecar(it) for it in ("web", "orders", "db")]
    await mesh.intend("web", "db", "deny")
    claims = [trouble(service, "db", failed=9, is_ejected=True) for service in ("db", "orders")]
    await mesh.runs(25, (web, told(instances=claims)))
    for service in ("db", "orders"):
        assert [it["State"] for it in (await mesh.get(f"service/{service}"))["Instances"]] == ["idle"]


@pytest.mark.parametrize(
    ("calls", "origins"),
    [
        ({"web a": {"failed": 50}, "a b": {"ok": 10, "failed": 2}}, "a b"),
        ({"web a": {"cancelled": 50, "seconds": 2}, "a b": {"waiting": 1}}, "b"),
        ({"web a": {"failed": 9, "reasons": {"fault": 9}}, "a b": {"failed": 9}}, "a b"),
        ({"web a": {"failed": 9}, "a b": {"denied": 9}}, "a"),
        ({"a b": {"failed": 10}, "b a": {"failed": 9}}, "b"),
    ],
)
async def test_service_is_root_cause_unless_its_upstreams_explain_its_errors(mesh, calls, origins):
    pairs = [(*pair.split(), fields) for pair, fields in calls.items()]
    await mesh.runs(8, *[(await mesh.sidecar(a), told(to(b, **fields))) for a, b, fields in pairs])
    assert [name for name, it in (await mesh.services()).items() if it["Origin"]] == origins.split()


async def test_failures_take_precedence_over_denials_in_service_state(mesh):
    web, job = await mesh.sidecar("web"), await mesh.sidecar("job")
    await mesh.intend("job", "orders", "deny")
    mixed = told(to("orders", ok=48, failed=2, denied=50))
    await mesh.runs(1, (web, mixed), (job, told(to("orders", denied=900))))
    found = await mesh.get("service/orders")
    assert [pick(it, "Source", "State") for it in found["Routes"]] == [("web", "degraded"), ("job", "denied")]
    assert found["State"] == "degraded" and found["Why"].startswith(
        "from web: 2 of 100 calls failed, 50 were"
    )


async def test_past_denials_are_explained_to_token_without_intention_read(guarded):
    web = await guarded.sidecar("web")
    await guarded.runs(1, (web, told(to("orders", denied=30))))
    await guarded.intend("web", "orders", "allow")
    said = "30 of 30 calls were denied earlier"
    assert pick(await guarded.edge(), "State", "Why") == ("ok", f"{said}; intention web => orders allows")
    await hold_token(guarded, 'service_prefix "" { policy = "read" intentions = "deny" }')
    found = await guarded.get("service/orders")
    assert pick(found, "State", "RefusedRate", "Why") == ("ok", 1, f"from web: {said}")
    assert (await guarded.edge())["Why"] == found["Routes"][0]["Why"] == said


async def test_traffic_history_keeps_calls_routed_to_missing_or_denied_targets(mesh):
    web, _ = await mesh.sidecar("web"), await mesh.sidecar("vault")
    await mesh.intend("web", "vault", "deny")
    typo = to("orders", "ordres", failed=5, reasons={"no_instance": 5})
    await mesh.runs(130, (web, told(typo, to("shop", "vault", denied=5))), period_s=10)
    start = await begin(mesh)

    async def reasons(query):
        return [it["Why"].rpartition("; ")[2] for it in (await mesh.get(f"graph?{query}"))["Edges"]]

    missing = "ordres has no instance: its last one has left, or none has registered"
    expected = [missing, "a route leads to vault"]
    assert await reasons("") == await reasons("window=1h") == expected
    await mesh.sidecar("ordres")
    assert await reasons(f"at={start}") == await reasons(f"at={start + 110}&window=2m") == expected


async def test_service_whose_only_applications_are_down_is_listed_although_they_pass(mesh):
    web, first, second = [await mesh.sidecar(*it) for it in (["web"], ["orders", "o1"], ["orders", "o2"])]
    lost = web, told(to("orders", failed=5, reasons={"connect_failed": 5}))
    refusing = told(by("web", failed=5, reasons={"app_unreachable": 5}))
    await mesh.runs(2, lost, (first, refusing), (second, refusing))
    assert (await mesh.get("graph"))["Unserved"] == [
        {"Sources": ["web"], "Destination": "orders", "Errors": 10}
    ]
    await mesh.runs(2, lost, (first, refusing), (second, told(by("web", ok=1))))
    assert (await mesh.get("graph"))["Unserved"] == []


async def test_service_without_instance_is_listed_only_while_calls_to_it_fail(mesh):
    web = await mesh.sidecar("web")
    await mesh.runs(5, (web, told(to("stock", "stock", failed=5, reasons={"connect_failed": 5}))))
    assert (await mesh.get("graph"))["Unserved"] == []
    await mesh.runs(2, (web, told(to("orders", "orders", failed=5, reasons={"no_instance": 5}))))
    assert (await mesh.get("graph"))["Unserved"] == [
        {"Sources": ["web"], "Destination": "orders", "Errors": 10}
    ]
    await mesh.client.credential({"Name": "orders", "Port": 1, "Connect": {"Native": True}})
    assert (await mesh.get("graph"))["Unserved"] == []


async def test_query_outside_traffic_history_reports_available_time_range(mesh):
    assert "It is empty until 10 s after" in (await mesh.get("graph?at=1000"))["Notes"][0]
    await mesh.runs(30, period_s=10)
    for path in ("graph", "picture", "service/orders"):
        found = await mesh.get(f"{path}?at=1000")
        held = f"It holds {found['HistorySince']} to {found['HistoryUntil']}."
        assert found["Notes"] == [f"The history does not hold this time. {held}", PRESENT_NOTE]


async def test_time_windows_up_to_one_hour_count_each_call_once(mesh):
    web, orders = await mesh.sidecar("web"), await mesh.sidecar("orders")
    for step in range(400):
        await mesh.runs(
            10, (web, told(to("orders", ok=step))), (orders, told(by("web", ok=step))), period_s=10
        )
    start = await begin(mesh) - 400
    for window, steps in (("60s", 6), ("70s", 7), ("11m", 66), ("1h", 360)):
        found = await mesh.get(f"service/orders?window={window}")
        calls = sum(range(400 - steps, 400))
        assert found["Requests"] == found["Instances"][0]["Requests"] == calls
        assert found["RequestsPerSecond"] == pytest.approx(calls / steps / 10, abs=0.001)
    for window, first in (("", 200), ("15s", 199), ("25m", 51), ("1h", 40)):
        found = await mesh.get(f"graph?at={start + 2005}&window={window}")
        assert found["Edges"][0]["Requests"] == sum(range(first, 201))
        assert (unix(found["Since"]), unix(found["Until"])) == (start + 10 * first, start + 2010)
    assert "The metrics cover 1610 s, because the history holds no more." in found["Notes"]
    assert [it["Requests"] for it in (await mesh.get("history"))["Points"]] == list(range(40, 400))
    assert (await mesh.client.call("GET", "/v1/mesh/graph?window=61m"))[0] == 400


async def test_traffic_history_shows_zero_when_idle_and_gap_when_unobserved(mesh, monkeypatch):
    web = await mesh.sidecar("web")
    calls = told(to("orders", ok=4, failed=3, cancelled=2, denied=1, seconds=0.5), to("db", ok=5))
    await mesh.runs(10, (web, calls), period_s=10)
    await mesh.runs(10, period_s=10)
    await mesh.passes(160)
    found, start = await mesh.get("history?service=orders"), await begin(mesh)
    first, second, *_ = points = found["Points"]
    assert pick(first, "Requests", "Errors", "GivenUp", "Refused") == (10, 3, 2, 1)
    assert first["P99Ms"] == pytest.approx(500, rel=0.05) and second["Requests"] == 0
    assert [unix(it["Time"]) - start for it in points] == [0, 10, 120, 130, 140, 150, 160, 170]
    assert (await mesh.get("history"))["Points"][0]["Requests"] == 15
    monkeypatch.setattr(history, "FLOWS_MAX", 1)
    found = await mesh.get("history?service=orders")
    assert (found["StepSeconds"], [it["Requests"] for it in found["Points"]]) == (60, [10])


async def test_traffic_views_filter_services_nodes_and_hosts_by_acls(guarded):
    web, orders, secret = [await guarded.sidecar(it) for it in ("web", "orders", "secret")]
    detour = to("orders", "secret", route="orders/1", failed=1, reasons={"no_instance": 1})
    ejected = [trouble("orders", "orders", failed=9, is_ejected=True)]
    await guarded.runs(
        20,
        (web, told(to("orders", failed=9), detour, instances=ejected, refused_hosts={"a.test:443": 2})),
        (orders, told(by("web", failed=9), to("secret", failed=9))),
        (secret, told(to("orders", ok=100, open=1), refused_hosts={"secret.test:443": 3})),
        period_s=10,
    )
    found = await guarded.get("graph")
    assert [it["Host"] for it in found["RefusedHosts"]] == ["secret.test:443", "a.test:443"]
    assert (await guarded.get("history"))["Points"][0]["Requests"] == 119
    assert (await guarded.get("history?service=orders"))["Points"][0]["Requests"] == 110
    assert (await guarded.get("service/orders"))["Instances"][0]["Node"] == "n1"
    await hold_token(guarded, 'service "web" { policy = "read" } service "orders" { policy = "read" }')
    preview = "intention-preview?source=*&destination=orders&action=deny"
    for query in ("", "window=1h", f"at={found['HistorySince']}"):
        for path in ("graph?all", "picture?idle", "service/orders?", "history?", preview):
            status, _, body = await guarded.client.call("GET", f"/v1/mesh/{path}&{query}")
            assert status == 200 and b"secret" not in body and b"n1" not in body, (path, query)
    for path, calls in ("history", 119), ("history?service=orders", 110):
        assert (await guarded.get(path))["Points"][0]["Requests"] == calls
    assert (await guarded.get("graph"))["RefusedHosts"] == [
        {"Source": "web", "Host": "a.test:443", "Requests": 4}
    ]
    for path in ("service/secret", "service/orders?source=secret", "history?service=secret"):
        assert (await guarded.client.call("GET", f"/v1/mesh/{path}"))[0] == 403


async def test_truncated_lists_keep_worst_rows(mesh, monkeypatch):
    monkeypatch.setitem(mesh_service.ROWS_MAX, "Methods", 2)
    monkeypatch.setattr(service_states, "SICK_INSTANCES_MAX", 1)
    monkeypatch.setattr(flows, "LISTED_MAX", 2)
    one, two = await mesh.sidecar("orders", "a"), await mesh.sidecar("orders", "b")
    methods = [measured(method=f"M{it}", ok=9, failed=it) for it in range(4)]
    hosts = {f"h{it}:80": it for it in range(1, 5)} | {"line\nbreak:80": 9}
    first = told(by("web", ok=98, failed=2), methods=methods, refused_hosts=hosts)
    await mesh.runs(1, (one, first), (two, told(by("web", failed=9))))
    found = await mesh.get("service/orders")
    assert [it["Method"] for it in found["Methods"]] == ["M3", "M2"]
    assert "This lists the worst 2 of 4 methods." in found["Notes"]
    assert [it["ID"] for it in found["SickInstances"]] == ["b"]
    await mesh.runs(70, period_s=10)
    assert [it["Host"] for it in (await mesh.get("graph?window=1h"))["RefusedHosts"]] == ["h4:80", "h3:80"]
    with pytest.raises(InvalidMeasurement):
        one.tells(told(methods=methods[:1] * (wire.PARTS_MAX + 1)))


async def test_graph_lists_instance_while_it_is_unreachable(mesh):
    web, _ = await mesh.sidecar("web"), await mesh.sidecar("orders")
    await mesh.runs(
        100, (web, told(instances=[trouble("orders", "orders", is_unreachable=True)])), period_s=10
    )
    (row,) = (await mesh.get("graph"))["Unreachable"]
    assert pick(row, "Sources", "Destination", "ID") == (["web"], "orders", "orders")
    await mesh.runs(10, (web, told(to("orders", ok=1))), period_s=10)
    assert (await mesh.get("graph"))["Unreachable"] == []


@pytest.mark.parametrize(
    ("failing", "calls", "health"), [("a", 0, "ok"), ("ab", 0, "failing"), ("ab", 5, "degraded")]
)
async def test_edge_is_not_ok_while_all_instances_fail_the_callers_check(mesh, failing, calls, health):
    for name in "ab":
        await mesh.sidecar("orders", name)
    failed = [trouble("orders", it, state="check_failed") for it in failing]
    await mesh.runs(2, (await mesh.sidecar("web"), told(to("orders", ok=calls, open=1), instances=failed)))
    edge = await mesh.edge()
    assert (edge["State"], "health check" in edge["Why"]) == (health, health != "ok")


async def test_slow_dependency_is_the_origin_of_its_callers_timeouts(mesh):
    user, web = await mesh.sidecar("user"), await mesh.sidecar("web")
    timed_out = to("web", failed=10, seconds=0.5, reasons={"deadline_exceeded": 10})
    slow = web, told(to("orders", ok=10, seconds=0.8))
    await mesh.runs(33, (user, told(to("web", ok=10))), (web, told(to("orders", ok=10))))
    for seconds, state in (3, "ok"), (300, "degraded"):
        await mesh.runs(seconds, (user, told(timed_out)), slow)
        services = await mesh.services()
        assert [pick(services[it], "State", "Origin") for it in ("web", "orders")] == [
            ("failing", False),
            (state, True),
        ]
    assert services["orders"]["Why"] == "from web: 300 of 300 calls took far longer than usual"
    assert unix(services["web"]["FailingSince"]) >= await begin(mesh) + 33, "not before the cause"
    await mesh.runs(30, (user, told(to("web", ok=10))), slow)
    assert pick((await mesh.services())["orders"], "State", "Origin") == ("degraded", False)
    await mesh.runs(1500, slow, period_s=10)
    assert (await mesh.services())["orders"]["State"] == "ok", "it has become the usual"


async def test_failing_path_is_named_but_is_no_method(mesh):
    paths = [measured(method="/pay", failed=5), measured(method="/items/*", ok=50)]
    await mesh.runs(5, (await mesh.sidecar("shop"), told(by("web", ok=50, failed=5), methods=paths)))
    assert pick(await mesh.get("service/shop"), "FailingOperation", "Methods") == ("path /pay", [])


async def test_long_poll_is_not_blamed_for_its_callers_failures(mesh):
    user, web = await mesh.sidecar("user"), await mesh.sidecar("web")
    await mesh.runs(40, (user, told(to("web", failed=10))), (web, told(to("orders", ok=10, seconds=5))))
    assert [name for name, it in (await mesh.services()).items() if it["Origin"]] == ["web"]


@pytest.mark.parametrize(("pay", "get", "named"), [(10, 0, "method shop.Shop/Pay"), (6, 5, "")])
async def test_operation_and_instance_are_blamed_only_if_the_others_do_better(mesh, pay, get, named):
    web, one, two = await mesh.sidecar("web"), *[await mesh.sidecar("shop", it) for it in ("one", "two")]
    reports = [(web, told(to("shop", ok=20 - pay - get, failed=pay + get)))]
    for sidecar, name, failed in (one, "Pay", pay), (two, "Get", get):
        calls = {"ok": 10 - failed, "failed": failed}
        reports.append(
            (sidecar, told(by("web", **calls), methods=[measured(method=f"shop.Shop/{name}", **calls)]))
        )
    await mesh.runs(10, *reports)
    found = (await mesh.services())["shop"]
    assert (found["FailingOperation"], [it["ID"] for it in found["SickInstances"]]) == (
        named,
        ["one"] * bool(named),
    )
