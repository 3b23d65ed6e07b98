"""The leader undoes a watched change on proof, and on nothing less."""

import pytest

from registry.catalog import snapshot
from registry.catalog.old_logs import Since
from registry.catalog.tables.change_watches import CHANGE_WATCHES
from registry.catalog.tables.cluster_version import COMMAND_VERSION
from registry.measurements.tally import Edge, Tally
from registry.measurements.wire import encode_report
from registry.replica.writer import Writer
from registry.rollouts.watch import runner as watches
from sidecar.telemetry.stats import Direction
from tests.registry.api.mesh.reporting import to, told, waits_at
from tests.registry.rollouts.canary.simulation import timed
from tests.support.control_plane.changes import GETS, default, entry, intentions, router
from weft.kernel.outcomes import OUTSIDE

GOOD, BAD = {200: 10}, {503: 10}
ANY = router(NumRetries=1)
LIMIT = entry("defaults", MaxInboundRequests=4)


async def watched(shop, *entries, before=GOOD, **options):
    """web calls steadily, and jobs has had a burst."""
    await shop.run(20, lambda: [shop.both(before, by=it) for it in ("web-1", "jobs-1")])
    await shop.run(11, lambda: shop.both(before))
    return await shop.apply(*entries, **{"Watch": "15s"} | options)


async def outcome(shop, number):
    return (await shop.get(f"change/{number}"))["Watch"]["Outcome"]


def claimed(shop, *callers, statuses=BAD, **more):
    for it in callers:
        shop.sent(statuses, by=it, **more)
        shop.received(GOOD, by=it)


CASES = {
    "good calls": (ANY, lambda it: it.both(GOOD), "good"),
    "few calls": (ANY, lambda it: it.both({200: 1}), "in-doubt"),
    "calls cease": (ANY, lambda it: it.both(GOOD, by="jobs-1"), "in-doubt"),
    "a redirect loop": (ANY, lambda it: it.both({301: 10}), "undone"),
    "slower calls": (ANY, lambda it: it.both(GOOD, took_s=0.2), "good"),
    "far slower calls": (ANY, lambda it: it.both(GOOD, took_s=0.8), "undone"),
    "one caller's word on latency": (
        ANY,
        lambda it: claimed(it, "web-1", statuses=GOOD, took_s=0.8),
        "in-doubt",
    ),
    "no proxy differs": (entry("defaults", Meta={"team": "shop"}), lambda it: it.both(BAD), "unjudged"),
    "another caller's limit": (
        entry("defaults", "jobs", UpstreamConfig={"Defaults": {"ConnectTimeoutMs": 9}}),
        lambda it: it.both(BAD),
        "unjudged",
    ),
    "silence after a new protocol": (entry("defaults", Protocol="http"), lambda it: None, "undone"),
    "failures": (ANY, lambda it: it.both({200: 7, 500: 3}), "undone"),
    "a wrong rewrite": (ANY, lambda it: it.both({404: 10}), "undone"),
    "a rate limit": (ANY, lambda it: it.both({200: 2, 429: 8}, rate_limited=8), "undone"),
    "hand-backs and a queue": (LIMIT, lambda it: it.both(GOOD, handed_back=50, queued=20), "good"),
    "shed calls": (LIMIT, lambda it: it.both({200: 7, 503: 3}, overloaded=3), "undone"),
    "hung calls": (ANY, lambda it: it.both({}, open_calls=8, waiting=8), "undone"),
    "a typo": (router(Service="ordrs"), lambda it: it.sent(BAD, target="ordrs", no_instance=10), "undone"),
    "a broken new target": (
        router(Service="stock"),
        lambda it: (it.sent(BAD, target="stock"), it.received(BAD, to="stock")),
        "undone",
    ),
    "a denial": (intentions(web="deny"), lambda it: it.sent({403: 1}, denied=1), "undone"),
    "a rare denied path": (GETS, lambda it: it.both({200: 500, 403: 1}, denied=1), "undone"),
    "two instances' word": (ANY, lambda it: claimed(it, "web-1", "web-2"), "undone"),
    "two services' word": (ANY, lambda it: claimed(it, "web-1", "jobs-1"), "undone"),
    "one caller's word": (ANY, lambda it: claimed(it, "web-1"), "in-doubt"),
    "an invented target": (ANY, lambda it: claimed(it, "web-1", target="ordrs", no_instance=10), "in-doubt"),
    "an invented denial": (GETS, lambda it: claimed(it, "web-1", statuses={403: 10}, denied=10), "in-doubt"),
    "invented hangs": (ANY, lambda it: claimed(it, "web-1", statuses={}, waiting=50), "in-doubt"),
    "failures that retries hide": (ANY, lambda it: (it.sent(GOOD), it.received(GOOD | BAD)), "good"),
    "failures elsewhere": (ANY, lambda it: (it.both(GOOD), it.both(BAD, to="stock")), "good"),
    "a stranger is denied": (
        intentions(stock="deny"),
        lambda it: (it.both(GOOD), it.both({403: 10}, by="stock-1", denied=10)),
        "good",
    ),
}


@pytest.mark.parametrize(("change", "calls", "expected"), CASES.values(), ids=CASES)
async def test_watched_change_is_kept_or_rolled_back_based_on_traffic(shop, change, calls, expected):
    number = await watched(shop, change)
    await shop.run(12 if expected == "undone" else 17, lambda: calls(shop))
    assert await outcome(shop, number) == expected
    assert bool(await shop.get("entries")) == (expected != "undone")


@pytest.mark.parametrize(
    ("change", "expected"), [(entry("resolver", Redirect={"Service": "nope"}), "undone"), (ANY, "in-doubt")]
)
async def test_errors_from_one_caller_cause_rollback_only_if_route_target_is_missing(shop, change, expected):
    await shop.apply(default("deny"), intentions(web="allow"))
    number = await watched(shop, change)
    await shop.run(2, lambda: claimed(shop, "web-1"))
    await shop.run(15, lambda: claimed(shop, "web-1", target="nope", no_instance=10))
    assert await outcome(shop, number) == expected


@pytest.mark.parametrize(
    ("case", "accepted", "expected"),
    [
        *((it, [], "undone") for it in ("calls cease", "one caller's word", "slower calls")),
        ("slower calls", ["slower"], "good"),
        ("good calls", [], "good"),
    ],
)
async def test_strict_mode_rolls_back_change_on_inconclusive_evidence(shop, case, accepted, expected):
    change, calls, _ = CASES[case]
    number = await watched(shop, change, Strict=True, Accept=accepted)
    await shop.run(12 if expected == "undone" else 17, lambda: calls(shop))
    assert await outcome(shop, number) == expected


@pytest.mark.parametrize(("old_s", "expected"), [(0.02, "undone"), (1.5, "unjudged")])
async def test_new_route_is_blamed_for_slow_calls_only_if_the_edge_had_none(shop, old_s, expected):
    def calls(route, took_s):
        shop.both({200: 40})
        (tally := Tally(2)).fine = timed(took_s) * 2
        sent = Edge(False, "web", "orders", route, reporter="web-1")
        received = Edge(True, "web", "orders", reporter="orders-1")
        shop.aggregator.on_follower_report(encode_report({sent: tally, received: tally}))

    await shop.run(20, lambda: calls("", old_s))
    number = await shop.apply(ANY, Watch="15s")
    await shop.run(17, lambda: calls("orders/0", 1.5))
    assert await outcome(shop, number) == expected


async def test_watch_ignores_the_waits_on_tcp_connections(shop):
    def calls(**waits):
        message = told(to("orders", ok=10, seconds=0.02), waits=[waits_at("orders", 99, **waits)])
        for caller in "web-1", "web-2":
            shop.deliver(caller, "orders", message)
            shop.received(GOOD, by=caller)

    await shop.run(31, calls)
    number = await shop.apply(ANY, Watch="15s")
    await shop.run(17, lambda: calls(seconds=9, open=10, longest_ms=9000, long_ms=10_000))
    assert [edge["State"] for edge in (await shop.get("graph"))["Edges"]] == ["degraded"]
    assert await outcome(shop, number) == "good"


async def test_plain_watch_can_accept_far_slower_calls(shop):
    number = await watched(shop, ANY, Accept=["slower"])
    await shop.run(17, lambda: shop.both(GOOD, took_s=0.8))
    assert await outcome(shop, number) == "good"


async def test_short_timeouts_that_replace_successes_trigger_rollback(shop):
    def time_out():
        (tally := Tally(10, unanswered=10)).fine = timed(0.2) * 10
        edges = (
            Edge(False, "web", "orders", reporter="web-1"),
            Edge(True, "web", "orders", reporter="orders-1"),
        )
        shop.aggregator.on_follower_report(encode_report(dict.fromkeys(edges, tally)))

    number = await watched(shop, ANY, Accept=["slower"])
    await shop.run(12, time_out)
    assert await outcome(shop, number) == "undone"


@pytest.mark.parametrize("is_old", [False, True], ids=["as data", "as an old command's sentence"])
async def test_stored_verdict_is_shown(shop, monkeypatch, is_old):
    def in_words(_, number, verdict):
        return watches.verdict_to_pb(number, watches._in_words(verdict))

    if is_old:
        monkeypatch.setattr(watches.Watches, "_ending", in_words)
    number = await watched(shop, ANY)
    await shop.run(1, lambda: shop.both(BAD))
    watch = (await shop.get(f"change/{number}"))["Watch"]
    assert watch["Reason"].startswith("web → orders: 10 of 10 calls failed (100.0%), against 0.0% before")
    (row,) = snapshot.decode(snapshot.encode(shop.state))[CHANGE_WATCHES].values()
    if is_old:
        assert "Findings" not in watch and row.verdict.reason and not row.findings
    else:
        (finding,) = watch["Findings"]
        assert (
            finding.items()
            >= {"Kind": "failed", "Doubt": "", "Source": "web", "Bad": 10, "OldBad": 0}.items()
        )
        assert not row.verdict.reason and row.findings[0].bad == 10


@pytest.mark.parametrize(("failures", "expected"), [(0, "good"), (1, "in-doubt"), (10, "undone")])
async def test_low_traffic_caller_is_evaluated_separately_from_busy_caller(shop, failures, expected):
    await shop.run(2, lambda: shop.both({200: 1}, by="jobs-1"))
    await shop.run(70, lambda: shop.both(GOOD))
    number = await shop.apply(ANY, Watch="15s")
    shop.both({503: failures}, by="jobs-1")
    await shop.run(17, lambda: shop.both(GOOD))
    assert await outcome(shop, number) == expected


async def test_retried_change_does_not_use_first_attempt_as_baseline(shop, monkeypatch):
    offset_s = shop.state.time_ms / 1000 - shop.now
    monkeypatch.setattr(shop.registry._writer, "now_ms", lambda: round((shop.now + offset_s) * 1000))
    await shop.run(20, lambda: shop.both(GOOD))
    for _ in range(2):
        number = await shop.apply(entry("defaults", Protocol="http"), Watch="15s")
        await shop.run(12)
        assert await outcome(shop, number) == "undone"


@pytest.mark.parametrize(("calls", "expected"), [(GOOD, "unjudged"), ({}, "in-doubt")])
@pytest.mark.parametrize("version", [Since.FOLDERS - 1, COMMAND_VERSION])
async def test_rollback_watch_evaluates_calls_reported_only_by_destination(
    shop, monkeypatch, version, calls, expected
):
    def build_at_version(writer, build, today=Writer.build_command):
        command = today(writer, build)
        if command.HasField("apply_entries"):
            command.version = version
        return command

    monkeypatch.setattr(Writer, "build_command", build_at_version)
    await shop.run(20, lambda: shop.received(GOOD, by="native"))
    number = await shop.apply(ANY, Watch="15s")
    await shop.run(17, lambda: shop.received(calls, by="native"))
    assert await outcome(shop, number) == expected


async def test_refused_reconnects_leave_the_change_in_doubt(shop):
    await shop.run(20, lambda: shop.both({}, open_calls=4))
    number = await shop.apply(entry("defaults", Protocol="http"), Watch="15s")
    await shop.run(17, lambda: shop.refuse_connections("web", 1))
    assert await outcome(shop, number) == "in-doubt"


async def test_stalled_leader_reads_pending_reports_before_evaluating(shop):
    number = await watched(shop, ANY, Strict=True)
    await shop.run(2, lambda: shop.both(GOOD))
    shop.now += 10
    await shop.run(1)
    shop.both({200: 110})
    await shop.run(5, lambda: shop.both(GOOD))
    assert await outcome(shop, number) == "good"


async def test_a_watch_takes_its_whole_time_again_after_a_stall_of_the_leader(shop):
    number = await watched(shop, ANY)
    await shop.run(10, lambda: shop.both(GOOD))
    shop.now += 8
    shop.aggregator._lag_s = lambda: 8
    await shop.run(20, lambda: shop.both(GOOD))
    assert await outcome(shop, number) == "watching"
    await shop.run(7, lambda: shop.both(GOOD))
    assert await outcome(shop, number) == "good"


def gateway_on(port, **more):
    listeners = [{"Port": port, "Protocol": "http", "Services": [{"Name": "orders", **more}]}]
    return {"Kind": "ingress-gateway", "Name": "edge", "Listeners": listeners}


@pytest.fixture
async def site(shop):
    await shop.told("PUT", "/v1/agent/service/register", {"Kind": "ingress-gateway", "Name": "edge"})
    await shop.apply(gateway_on(80))
    await shop.run(30, lambda: shop.both({200: 100}, by="edge"))
    return shop


async def test_long_report_interval_is_not_mistaken_for_closed_port(site, monkeypatch):
    monkeypatch.setattr("registry.measurements.report_interval.REPORTS_PER_S", 1)
    number = await site.apply(gateway_on(81), Watch="25s")
    for _ in range(3):
        await site.run(1, lambda: site.both({200: 1000}, by="edge"))
        await site.run(9)
    assert await outcome(site, number) == "good"


@pytest.mark.parametrize(("accepts", "expected"), [(False, "undone"), (True, "unjudged")])
async def test_closing_busy_port_is_rolled_back_unless_accepted(site, accepts, expected):
    assert "closes port 80" in (await site.plan(gateway_on(81)))["Warnings"][0]["Text"]
    number = await site.apply(gateway_on(81), Watch="5s", AcceptDenials=accepts)
    await site.run(12)
    assert await outcome(site, number) == expected


@pytest.mark.parametrize(
    ("calls", "handshakes", "expected"),
    [
        ({200: 100, 404: 500, 500: 500}, 500, "unjudged"),
        ({200: 60}, 0, "unjudged"),
        ({200: 35}, 0, "undone"),
        ({200: 50}, 50, "undone"),
        ({200: 50, 404: 50}, 0, "undone"),
    ],
)
async def test_gateway_errors_cause_rollback_only_when_successful_calls_drop(
    site, calls, handshakes, expected
):
    number = await site.apply(gateway_on(80, Hosts=["shop.test"]), Watch="15s", Strict=True)
    await site.run(17, lambda: (site.both(calls, by="edge"), site.refuse_connections("edge", handshakes)))
    assert await outcome(site, number) == expected


async def test_gateway_that_refuses_most_of_ten_calls_a_second_is_undone_within_15_s(shop):
    await shop.told("PUT", "/v1/agent/service/register", {"Kind": "ingress-gateway", "Name": "edge"})
    await shop.apply(gateway_on(80))
    await shop.run(60, lambda: shop.both({200: 10}, by="edge"))
    number = await shop.apply(gateway_on(80, Hosts=["shop.test"]), Watch="1m")
    await shop.run(12, lambda: shop.both({200: 5, 404: 5}, by="edge"))
    assert await outcome(shop, number) == "undone"


@pytest.mark.parametrize(
    ("calls", "took_s", "expected"), [(200, 0.02, "good"), (404, 0.02, "undone"), (200, 0.2, "undone")]
)
async def test_retargeted_route_is_compared_with_traffic_of_previous_backend(site, calls, took_s, expected):
    change = gateway_on(80, Name="stock")
    assert not (await site.plan(change))["Warnings"]
    number = await site.apply(change, Watch="15s", Strict=True, AcceptDenials=True)
    await site.run(17, lambda: site.both({calls: 100}, by="edge", to="stock", took_s=took_s))
    assert await outcome(site, number) == expected


async def test_accepting_one_closed_port_still_rolls_back_on_outage_of_other_port(site):
    await site.apply(gateway_on(80) | {"Listeners": [gateway_on(it)["Listeners"][0] for it in (80, 81)]})
    number = await site.apply(gateway_on(80) | {"TLS": {"Enabled": True}}, Watch="15s", AcceptDenials=True)
    await site.run(12)
    assert await outcome(site, number) == "undone"


async def test_closing_https_redirect_port_triggers_rollback(site):
    secure = gateway_on(443, Hosts=["shop.test"])
    secure["Listeners"][0]["TLS"] = {"Enabled": True}
    plain = {"Port": 80, "Protocol": "http", "RedirectToHTTPS": True}
    await site.apply(secure | {"Listeners": [*secure["Listeners"], plain]})
    await site.run(20, lambda: site.report("edge", Direction.INBOUND, OUTSIDE, {308: 5}))
    assert "closes port 80" in str(await site.plan(secure))
    number = await site.apply(secure, Watch="15s")
    await site.run(12)
    assert await outcome(site, number) == "undone"


async def test_preexisting_failures_cause_no_rollback(shop):
    number = await watched(shop, ANY, before={200: 7, 500: 2, 404: 1})
    await shop.run(17, lambda: shop.both({200: 7, 500: 2, 404: 1}))
    assert await outcome(shop, number) == "good"


async def test_outage_that_began_just_before_change_causes_no_rollback(shop):
    await shop.run(50, lambda: shop.both(GOOD))
    await shop.run(10, lambda: shop.both(BAD))
    number = await shop.apply(ANY, Watch="15s")
    await shop.run(17, lambda: shop.both(BAD))
    assert await outcome(shop, number) == "good"


async def test_new_leader_takes_baseline_calls_from_raft_log(shop):
    await shop.run(1, lambda: shop.both(GOOD))
    shop.elect()
    number = await shop.apply(default("deny"), Watch="15s")
    await shop.run(1, lambda: shop.both({403: 1}, denied=1))
    assert await outcome(shop, number) == "undone"


async def test_failures_late_in_observation_period_trigger_rollback(shop):
    number = await watched(shop, ANY, Watch="10m")
    await shop.run(400, lambda: shop.both(GOOD))
    await shop.run(10, lambda: shop.both(BAD))
    assert await outcome(shop, number) == "undone"


async def test_accept_denials_option_still_monitors_other_callers(shop):
    number = await watched(shop, default("deny"), intentions(jobs="allow"), AcceptDenials=True)
    await shop.run(8, lambda: shop.both({403: 10}, denied=10))
    assert await outcome(shop, number) == "watching"
    await shop.run(3, lambda: shop.both(BAD, by="jobs-1"))
    assert (await shop.get(f"change/{number}"))["Watch"]["Reason"].startswith("jobs → orders: ")
    team = await shop.secret('service "orders" { policy = "write" }')
    assert "jobs" not in str((await shop.get(f"change/{number}", team))["Watch"])


async def test_rollback_never_overwrites_later_change(shop):
    number = await watched(shop, ANY, intentions(web="allow"))
    await shop.told("PUT", "/v1/config", router(NumRetries=2))
    await shop.run(10, lambda: shop.both(BAD))
    assert await outcome(shop, number) == "superseded"
    assert await shop.get("entries") == [intentions(web="allow"), router(NumRetries=2)]


async def test_rollback_that_would_break_later_entry_is_reported_as_stuck(shop):
    number = await watched(shop, entry("resolver", Subsets={"v2": {}}, ConnectTimeout="1s"))
    await shop.apply(router(ServiceSubset="v2"))
    await shop.run(10, lambda: shop.both(BAD))
    assert await outcome(shop, number) == "stuck"


async def test_newer_of_two_watched_changes_is_rolled_back(shop):
    older, newer = await watched(shop, intentions(web="allow")), await shop.apply(ANY, Watch="15s")
    await shop.run(3, lambda: shop.both(BAD))
    await shop.run(22, lambda: shop.both(GOOD))
    assert [await outcome(shop, it) for it in (older, newer)] == ["good", "undone"]


async def test_new_leader_resumes_rollback_watch_from_raft_log(shop):
    number = await watched(shop, ANY, intentions(jobs="deny"))
    restored = snapshot.decode(snapshot.encode(shop.state))
    assert list(restored[CHANGE_WATCHES].values()) == list(shop.state[CHANGE_WATCHES].values())
    for leads in False, True:
        shop.aggregator._reset(leads=leads)
        await shop.registry.watches.tick()
    await shop.run(3, lambda: shop.both(BAD))
    assert await outcome(shop, number) == "undone"
