"""Late, missing and forbidden calls, unknown names, and a past that later changes leave alone."""

import pytest

from registry.measurements.reporter import FORBIDDEN_MAX
from tests.registry.api.mesh.reporting import ReportingSidecars, by, follower_of, pick, to, told

STEADY = told(to("orders", ok=10))


@pytest.fixture
async def mesh(client):
    mesh = ReportingSidecars(client)
    await mesh.intend("web", "orders", "allow")
    return mesh


def stand_still(mesh, server, seconds):
    lag_s = server._lag_s() + seconds
    server._lag_s = lambda: lag_s
    mesh.now += seconds


async def steps(mesh):
    points = (await mesh.get("history?service=orders"))["Points"]
    return [pick(point, "Requests", "Incomplete") for point in points]


async def stall_with_backlog(mesh, web, seconds):
    """The reports of the stall arrive after it, a tenth of a second apart."""
    stand_still(mesh, mesh.aggregator, seconds)
    await mesh.aggregator.tick()
    for _ in range(seconds):
        web.tells(STEADY)
        await mesh.passes(0.01)
    mesh.now -= seconds * 0.01


@pytest.mark.parametrize(("stall_s", "incomplete"), [(3, [0]), (22, [0, 1, 2, 3, 4, 5])])
async def test_reports_that_waited_through_a_stall_count_when_they_were_made(mesh, stall_s, incomplete):
    web = await mesh.sidecar("web")
    await mesh.runs(19, (web, STEADY))
    await stall_with_backlog(mesh, web, stall_s)
    await mesh.runs(51 - stall_s, (web, STEADY))
    assert await steps(mesh) == [(100, number in incomplete) for number in range(7)]


async def test_live_figures_are_incomplete_while_sidecars_return_after_a_start(mesh):
    web = await mesh.sidecar("web")
    mesh.now = mesh.aggregator.collecting_since_s
    assert pick(await mesh.get("graph?window=5s"), "Measured") == (False,)
    await mesh.runs(8, (web, STEADY))
    found = await mesh.get("graph")
    assert found["Incomplete"]
    assert "may be missing" in found["Notes"][-1]
    await mesh.runs(63, (web, STEADY))
    assert pick(await mesh.get("graph"), "Incomplete", "Notes") == (False, [])


async def test_late_reports_count_at_their_arrival_for_whatever_judges(mesh):
    web = await mesh.sidecar("web")
    await mesh.runs(19, (web, STEADY))
    await stall_with_backlog(mesh, web, 22)
    mesh.now += 0.3
    assert sum(tally.ended for tally in mesh.aggregator.calls_to({"orders"}, 2).values()) == 220
    (flow,) = (await mesh.aggregator.recent_traffic(2, 1)).traffic.flows
    assert flow.figures.requests == 220
    assert (await mesh.edge("window=2s"))["Requests"] == 20


async def test_burst_of_reports_without_a_stall_cannot_rewrite_the_past(mesh):
    web = await mesh.sidecar("web")
    await mesh.runs(1, (web, STEADY))
    await mesh.runs(24)
    for _ in range(20):
        web.tells(STEADY)
    await mesh.runs(5)
    assert [requests for requests, _ in await steps(mesh)] == [10, 0, 200]


async def test_time_with_lost_reports_is_unknown_and_not_idle(mesh):
    web = await mesh.sidecar("web")
    await mesh.sidecar("orders")
    await mesh.runs(20, (web, STEADY))
    stand_still(mesh, mesh.aggregator, 22)
    await mesh.runs(28)
    points = (await mesh.get("history"))["Points"]
    lost, quiet = points[3]["Time"], points[6]["Time"]
    found = await mesh.get(f"service/orders?at={lost}")
    assert pick(found, "State", "Why", "Measured") == ("unknown", "reports are missing for this time", False)
    assert any("a server stalled" in note for note in found["Notes"])
    assert (await mesh.get(f"picture?at={lost}"))["Empty"] == "no-reports"
    assert (await mesh.get(f"service/orders?at={quiet}"))["State"] == "idle"
    assert (await mesh.get("service/orders?at=1000"))["State"] == "unknown"


@pytest.mark.parametrize("trouble", ["stall", "cut"])
async def test_trouble_of_a_follower_is_a_gap_at_the_leader(mesh, trouble):
    follower, link = follower_of(mesh)
    web = await mesh.sidecar("web", server=follower)
    await mesh.runs(25, (web, STEADY))
    if trouble == "stall":
        stand_still(mesh, follower, 3)
    else:
        link.is_cut = True
        await mesh.runs(8, (web, STEADY))
        link.is_cut = False
    await mesh.runs(25, (web, STEADY))
    assert [incomplete for _, incomplete in await steps(mesh)] == [True, False, True, True, False]


@pytest.mark.parametrize("through_follower", [False, True])
async def test_successful_forbidden_calls_have_an_edge_but_judge_nothing(mesh, through_follower):
    server = follower_of(mesh)[0] if through_follower else None
    web = await mesh.sidecar("web", server=server)
    orders = await mesh.sidecar("orders", server=server)
    await mesh.intend("web", "orders", "deny")
    await mesh.runs(4)
    await mesh.runs(5, (web, told(to("orders", ok=14, failed=4))), (orders, told(by("web", ok=14))))
    await mesh.runs(1)
    for query in "", f"at={(await mesh.get('graph'))['HistorySince']}":
        edge = await mesh.edge(query)
        assert pick(edge, "State", "Forbidden", "Requests", "Errors") == ("forbidden", 70, 0, 0)
        assert edge["Why"].startswith("70 forbidden calls got through")
    assert (await mesh.services())["orders"]["State"] == "forbidden"
    assert (await mesh.get("graph"))["LeftOut"] == 20
    assert not mesh.aggregator.calls_to({"orders"}, 60)
    assert not (await mesh.aggregator.recent_traffic(60, 1)).traffic.flows


@pytest.mark.parametrize(("after_s", "expected"), [(1, ("denied", 0, 1)), (4, ("forbidden", 1, 0))])
async def test_first_call_of_a_quiet_edge_just_before_a_deny_is_not_forbidden(mesh, after_s, expected):
    web = await mesh.sidecar("web")
    orders = await mesh.sidecar("orders")
    await mesh.runs(1)
    await mesh.intend("web", "orders", "deny")
    await mesh.runs(after_s)
    await mesh.runs(1, (web, told(to("orders", ok=1))), (orders, told(by("web", ok=1))))
    assert pick(await mesh.edge(), "State", "Forbidden", "Requests") == expected


async def test_one_report_names_few_forbidden_edges(mesh):
    orders = await mesh.sidecar("orders")
    await mesh.intend("*", "orders", "deny")
    await mesh.runs(4)
    orders.tells(told(*(by(f"caller-{number}", ok=1) for number in range(100))))
    found = await mesh.get("graph")
    assert (len(found["Edges"]), found["LeftOut"]) == (FORBIDDEN_MAX, 100 - FORBIDDEN_MAX)


async def test_past_keeps_its_states_and_causes_after_the_repair(mesh):
    await mesh.sidecar("orders")
    await mesh.intend("job", "orders", "deny")
    limits = {
        "Kind": "service-rate-limits",
        "Name": "stock",
        "Limits": [{"Name": "few", "RequestsPerSecond": 1}],
    }
    await mesh.client.put("/v1/config", limits)
    await mesh.runs(11)
    mesh.calls("web", "orders", {200: 5})
    mesh.calls("job", "orders", {403: 5}, denied=5)
    mesh.calls("web", "stock", {429: 5}, rate_limited=5)
    await mesh.runs(10)
    at = (await mesh.get("history"))["Points"][1]["Time"]

    async def story():
        found = await mesh.get(f"graph?at={at}")
        assert not found["Live"]
        return [pick(row, "State", "Why") for row in (*found["Edges"], *found["Services"])]

    before = await story()
    assert before[:3] == [
        ("denied", "5 of 5 calls were denied; intention job => orders denies"),
        ("ok", "0 of 5 calls failed"),
        ("refused", "5 of 5 calls were refused (5 rate_limited); service-rate-limits stock"),
    ]
    await mesh.intend("job", "orders", "allow")
    await mesh.intend("web", "orders", "deny")
    assert (await mesh.client.call("DELETE", "/v1/config/service-rate-limits/stock"))[0] == 200
    await mesh.client.register({"Name": "web", "Check": {"TTL": "1h"}})
    assert await story() == before


async def test_service_without_a_sidecar_is_unknown_and_not_idle(mesh):
    await mesh.client.register({"Name": "plain", "Port": 80})
    await mesh.runs(25)
    found = await mesh.get("service/plain")
    assert pick(found, "State", "Why") == ("unknown", "it has no sidecar, so nothing counts its calls")


async def test_name_is_known_by_an_instance_an_entry_or_a_call(mesh):
    await mesh.sidecar("payments")
    await mesh.client.put("/v1/config", {"Kind": "service-defaults", "Name": "virtual", "Protocol": "http"})
    mesh.calls("web", "gone", {503: 1})
    await mesh.runs(70)
    names = "payments", "virtual", "gone", "Payments", "zzz"
    found = [pick(await mesh.get(f"service/{name}"), "Known", "Similar") for name in names]
    assert found == [(True, ""), (True, ""), (True, ""), (False, "payments"), (False, "")]


async def test_step_that_holds_the_repair_names_the_rules_and_their_changes(mesh):
    limits = {
        "Kind": "service-rate-limits",
        "Name": "stock",
        "Limits": [{"Name": "few", "RequestsPerSecond": 1}],
    }
    await mesh.intend("job", "orders", "deny")
    await mesh.client.put("/v1/config", limits)
    await mesh.intend("bot", "orders", "allow")
    await mesh.runs(13)
    mesh.calls("job", "orders", {403: 24, 200: 16}, denied=24)
    mesh.calls("web", "stock", {429: 31, 200: 9}, rate_limited=31)
    await mesh.intend("job", "orders", "allow")
    assert (await mesh.client.call("DELETE", "/v1/config/service-rate-limits/stock"))[0] == 200
    await mesh.runs(10)
    mesh.calls("job", "orders", {503: 1, 200: 39})
    mesh.calls("web", "stock", {503: 1, 200: 39})
    await mesh.runs(10)
    _, repair, later = (point["Time"] for point in (await mesh.get("history"))["Points"])
    for query, states in (
        (f"at={repair}", ["denied", "refused"]),
        (f"at={later}&window=30s", ["degraded"] * 2),
    ):
        edges = (await mesh.get(f"graph?{query}"))["Edges"]
        assert [edge["State"] for edge in edges] == states
        assert [pick(edge["Rule"], "Name", "Action", "Change") for edge in edges] == [
            ("job => orders", "deny", 2),
            ("stock", "", 3),
        ]


async def test_few_good_calls_in_a_gap_do_not_make_it_ok(mesh):
    web = await mesh.sidecar("web")
    await mesh.sidecar("orders")
    await mesh.runs(20, (web, STEADY))
    stand_still(mesh, mesh.aggregator, 22)
    await mesh.runs(6)
    await mesh.runs(22, (web, STEADY))
    points = (await mesh.get("history"))["Points"]
    for point, state in (points[4], "unknown"), (points[6], "ok"):
        found = await mesh.get(f"graph?at={point['Time']}")
        assert [row["State"] for row in (*found["Edges"], *found["Services"])] == [state] * 3
        assert found["Incomplete"] is (state == "unknown")


@pytest.mark.parametrize("day", ["2020-01-01", "2999-01-01"])
async def test_answer_for_a_time_outside_the_history_is_about_that_time(mesh, day):
    found = await mesh.get(f"graph?at={day}T04:33:20Z")
    assert (found["Since"][:19], found["Until"][:19]) == (f"{day}T04:33:10", f"{day}T04:33:20")
    assert not found["Measured"]


@pytest.mark.parametrize("at", ["0", "0001-01-01T00:00:00Z", "9999-12-31T23:59:59Z"])
async def test_ends_of_the_calendar_are_outside_the_history(mesh, at):
    assert (await mesh.get(f"picture?at={at}&window=1h"))["Empty"] == "no-history"
