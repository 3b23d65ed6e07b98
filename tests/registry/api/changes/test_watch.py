"""The leader undoes a watched change on proof, and on nothing less."""

import pytest

from registry.catalog import snapshot
from registry.catalog.tables.change_watches import CHANGE_WATCHES
from tests.support.changes import GETS, default, entry, intentions, router

GOOD, BAD = {200: 10}, {503: 10}
ANY = router(NumRetries=1)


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
    "few calls": (ANY, lambda it: it.both({200: 1}), "unjudged"),
    "calls cease": (ANY, lambda it: it.both(GOOD, by="jobs-1"), "in-doubt"),
    "failures": (ANY, lambda it: it.both({200: 7, 500: 3}), "undone"),
    "a wrong rewrite": (ANY, lambda it: it.both({404: 10}), "undone"),
    "a rate limit": (ANY, lambda it: it.both({200: 2, 429: 8}, rate_limited=8), "undone"),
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
async def test_verdicts(shop, change, calls, expected):
    number = await watched(shop, change)
    await shop.run(10 if expected == "undone" else 17, lambda: calls(shop))
    assert await outcome(shop, number) == expected
    assert bool(await shop.get("entries")) == (expected != "undone")


@pytest.mark.parametrize(
    ("change", "expected"), [(entry("resolver", Redirect={"Service": "nope"}), "undone"), (ANY, "in-doubt")]
)
async def test_under_default_deny_one_caller_counts_once(shop, change, expected):
    await shop.apply(default("deny"), intentions(web="allow"))
    number = await watched(shop, change)
    await shop.run(2, lambda: claimed(shop, "web-1"))
    await shop.run(15, lambda: shop.sent(BAD, target="nope", no_instance=10))
    assert await outcome(shop, number) == expected


def gateway_on(port):
    listeners = [{"Port": port, "Services": [{"Name": "orders"}]}]
    return {"Kind": "ingress-gateway", "Name": "web", "Listeners": listeners}


async def test_the_pause_between_the_reports_of_a_large_mesh_is_no_closed_port(shop, monkeypatch):
    await shop.apply(gateway_on(80))
    await shop.run(60, lambda: shop.both({200: 100}))
    number = await shop.apply(gateway_on(81), Watch="5s")
    monkeypatch.setattr("registry.measurements.pace.REPORTS_PER_S", 1)
    await shop.run(8)
    assert await outcome(shop, number) == "unjudged"


@pytest.mark.parametrize(("accepts", "expected"), [(False, "undone"), (True, "unjudged")])
async def test_a_port_closes_under_steady_calls(shop, accepts, expected):
    old, new = gateway_on(80), gateway_on(81)
    await shop.apply(old)
    await shop.run(1, lambda: shop.both(GOOD))
    assert "closes port 80" in (await shop.plan(new))["Warnings"][0]["Text"]
    number = await watched(shop, new, AcceptDenials=accepts)
    await shop.run(17)
    assert await outcome(shop, number) == expected


async def test_failures_as_before_are_not_the_changes_fault(shop):
    number = await watched(shop, ANY, before={200: 7, 500: 2, 404: 1})
    await shop.run(17, lambda: shop.both({200: 7, 500: 2, 404: 1}))
    assert await outcome(shop, number) == "good"


async def test_nor_is_an_outage_that_has_just_begun(shop):
    await shop.run(50, lambda: shop.both(GOOD))
    await shop.run(10, lambda: shop.both(BAD))
    number = await shop.apply(ANY, Watch="15s")
    await shop.run(17, lambda: shop.both(BAD))
    assert await outcome(shop, number) == "good"


async def test_a_new_leader_knows_from_the_log_which_calls_flowed(shop):
    await shop.run(1, lambda: shop.both(GOOD))
    shop.aggregator._begin(leads=True)
    number = await shop.apply(default("deny"), Watch="15s")
    await shop.run(1, lambda: shop.both({403: 1}, denied=1))
    assert await outcome(shop, number) == "undone"


async def test_late_failures_are_not_diluted(shop):
    number = await watched(shop, ANY, Watch="10m")
    await shop.run(400, lambda: shop.both(GOOD))
    await shop.run(10, lambda: shop.both(BAD))
    assert await outcome(shop, number) == "undone"


async def test_accepted_denials_leave_other_edges_guarded(shop):
    number = await watched(shop, default("deny"), intentions(jobs="allow"), AcceptDenials=True)
    await shop.run(8, lambda: shop.both({403: 10}, denied=10))
    assert await outcome(shop, number) == "watching"
    await shop.run(3, lambda: shop.both(BAD, by="jobs-1"))
    assert (await shop.get(f"change/{number}"))["Watch"]["Reason"].startswith("jobs → orders: ")
    team = await shop.secret('service "orders" { policy = "write" }')
    assert "jobs" not in (await shop.get(f"change/{number}", team))["Watch"]["Reason"]


async def test_a_later_change_is_never_overwritten(shop):
    number = await watched(shop, ANY, intentions(web="allow"))
    await shop.told("PUT", "/v1/config", router(NumRetries=2))
    await shop.run(10, lambda: shop.both(BAD))
    assert await outcome(shop, number) == "superseded"
    assert await shop.get("entries") == [intentions(web="allow"), router(NumRetries=2)]


async def test_an_undo_that_would_break_a_later_entry_is_reported(shop):
    number = await watched(shop, entry("resolver", Subsets={"v2": {}}))
    await shop.apply(router(ServiceSubset="v2"))
    await shop.run(10, lambda: shop.both(BAD))
    assert await outcome(shop, number) == "stuck"


async def test_of_two_watched_changes_the_newer_is_blamed(shop):
    older, newer = await watched(shop, intentions(web="allow")), await shop.apply(ANY, Watch="15s")
    await shop.run(3, lambda: shop.both(BAD))
    await shop.run(22, lambda: shop.both(GOOD))
    assert [await outcome(shop, it) for it in (older, newer)] == ["good", "undone"]


async def test_a_leader_without_measurements_goes_on_from_the_log(shop):
    number = await watched(shop, ANY, intentions(jobs="deny"))
    restored = snapshot.decode(snapshot.encode(shop.state))
    assert list(restored[CHANGE_WATCHES].values()) == list(shop.state[CHANGE_WATCHES].values())
    for leads in False, True:
        shop.aggregator._begin(leads=leads)
        await shop.registry.watches.turn()
    await shop.run(3, lambda: shop.both(BAD))
    assert await outcome(shop, number) == "undone"
