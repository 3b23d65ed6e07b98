"""The undo of a watched change takes the way back."""

import pytest

from registry.observe.traffic import compute_in_slices
from registry.rollouts.watch.undo import put_back_plan, undo_plan
from registry.rollouts.way_back.destinations import find_move
from tests.registry.rollouts.way_back.shop import (
    BAD,
    GOOD,
    SOME_BAD,
    SUBSETS,
    alleged,
    lose_agent,
    resolver,
    stop,
    subscribed,
)
from tests.sidecar.gateways.jwt_rules import PROVIDER
from tests.support.control_plane.changes import default, entry, intentions, router
from tests.support.control_plane.registry import service
from tests.support.data_plane.ingress import gateway, listener, route, rule

PAY_TO_NOBODY = {"Match": {"HTTP": {"PathExact": "/pay"}}, "Destination": {"ServiceSubset": "v3"}}


async def harmful(shop, *entries):
    number = await shop.apply(*entries, Watch="1m")
    while (await watch(shop, number))["Outcome"] == "watching":
        await shop.run(1, lambda: shop.both(SOME_BAD))
    return number


async def watch(shop, number):
    return (await shop.get(f"change/{number}"))["Watch"]


@pytest.mark.parametrize(
    "change",
    [
        [resolver("v2")],
        [resolver("v1", Subsets={"v1": SUBSETS["v2"]})],
        [resolver("v1", Failover={"*": {"ServiceSubset": "v2"}})],
        [entry("splitter", Splits=[{"Weight": 50, "ServiceSubset": it} for it in ("v1", "v2")])],
        [entry("router", Routes=[{"Destination": {"ServiceSubset": "v2"}}])],
    ],
    ids=["default subset", "filter", "fail-over", "split", "route"],
)
async def test_undo_does_not_move_calls_to_stopped_version(shop, change):
    await stop(shop, "v1")
    number = await harmful(shop, *change)
    assert (await watch(shop, number))["Outcome"] == "stuck"
    assert (await watch(shop, number))["Reason"].endswith("within ten minutes, a person must decide")
    assert (await shop.get("changes"))[0]["Number"] == number


@pytest.mark.parametrize("more", [[], [intentions(jobs="allow")]], ids=["routing", "and an intention"])
async def test_undo_follows_once_old_version_has_restarted(shop, more):
    await stop(shop, "v1")
    number = await harmful(shop, resolver("v2"), *more)
    await shop.run(15, lambda: shop.both(SOME_BAD))
    await stop(shop, "v1", "false")
    await shop.run(1)
    assert (await watch(shop, number))["Outcome"] == "undone"
    assert await shop.get("entries") == [resolver("v1")]


@pytest.mark.parametrize("is_stopped", [True, False], ids=["before", "after"])
async def test_route_never_stays_without_the_allow_that_it_needs(shop, is_stopped):
    def calls(statuses):
        shop.sent(statuses, target="stock")
        shop.received(statuses, to="stock")

    stock = service("stock", ID="stock-1")
    stock["Connect"]["SidecarService"]["Checks"] = []
    await shop.told("PUT", "/v1/agent/service/register", stock)
    await shop.apply(default("deny"), intentions(web="allow"))
    before = await shop.get("entries")
    if is_stopped:
        await stop(shop, "v1")
    number = await shop.apply(router(Service="stock"), intentions("stock", web="allow"), Watch="1m")
    changed = await shop.get("entries")
    while (await watch(shop, number))["Outcome"] == "watching":
        await shop.run(1, lambda: calls(SOME_BAD))
    await shop.run(13, lambda: shop.both(BAD))
    assert (await watch(shop, number))["Reason"].endswith("a person must decide")
    assert await shop.get("entries") == (changed if is_stopped else before)


@pytest.mark.parametrize(("after", "outcome"), [(GOOD, "undone"), (BAD, "stuck")])
async def test_undo_is_checked_even_if_it_precedes_the_first_report_of_a_caller(shop, after, outcome):
    number = await shop.apply(resolver("v2"), Watch="1m", Strict=True)
    await shop.run(1, lambda: shop.received(SOME_BAD))
    found = await watch(shop, number)
    assert (found["Outcome"], found.get("Checking")) == ("undone", True)
    await shop.run(13, lambda: shop.both(after))
    found = await watch(shop, number)
    assert (found["Outcome"], found.get("Checking")) == (outcome, None)


async def test_retry_is_put_back_if_callers_fare_worse_without_it(shop):
    number = await harmful(shop, router(NumRetries=1))
    await shop.run(13, lambda: shop.both({200: 3, 500: 17}))
    assert (await watch(shop, number))["Outcome"] == "stuck"
    assert router(NumRetries=1) in await shop.get("entries")


@pytest.mark.parametrize("stopped", [[], ["v2"]], ids=["alone", "while the new one restarts"])
async def test_undo_does_not_move_calls_to_version_of_unknown_health(shop, stopped):
    await lose_agent(shop, "v1")
    for version in stopped:
        await stop(shop, version)
    assert (await watch(shop, await harmful(shop, resolver("v2"))))["Outcome"] == "stuck"
    assert await shop.get("entries") == [resolver("v2")]


@pytest.mark.parametrize(("is_silent", "outcome"), [(False, "undone"), (True, "stuck")])
async def test_idle_version_without_agent_is_known_to_serve_while_its_sidecar_answers(
    shop, is_silent, outcome
):
    await lose_agent(shop, "v1")
    with subscribed(shop, "v1") as status:
        status.is_silent = is_silent
        assert (await watch(shop, await harmful(shop, resolver("v2"))))["Outcome"] == outcome


async def test_unused_service_that_leads_nowhere_either_way_does_not_hold_up_undo(shop):
    await shop.apply(entry("resolver", "legacy", Redirect={"Service": "gone"}))
    number = await harmful(shop, resolver("v2"), entry("resolver", "legacy"))
    assert (await watch(shop, number))["Outcome"] == "undone"


async def test_route_that_led_nowhere_before_and_after_does_not_hold_up_undo(shop):
    await shop.apply(entry("router", Routes=[PAY_TO_NOBODY]))
    new = {"Match": {"HTTP": {"PathPrefix": "/a"}}, "Destination": {"ServiceSubset": "v2"}}
    number = await harmful(shop, entry("router", Routes=[new, PAY_TO_NOBODY]))
    assert (await watch(shop, number))["Outcome"] == "undone"


@pytest.mark.parametrize("is_stopped", [True, False], ids=["before", "after"])
async def test_restored_deny_stays_while_routing_does_not_go_back(shop, is_stopped):
    await shop.apply(intentions(jobs="deny"))
    if is_stopped:
        await stop(shop, "v1")
    number = await harmful(shop, resolver("v2"), intentions(jobs="allow"))
    await shop.run(13, lambda: shop.both(BAD))
    assert (await watch(shop, number))["Outcome"] == "stuck"
    assert await shop.get("entries") == [intentions(jobs="deny"), resolver("v2")]


@pytest.mark.parametrize("guard", [{}, {"JWT": {"Providers": [{"Name": "idp"}]}}], ids=["plain", "guarded"])
async def test_gateway_route_may_stay_only_if_the_old_one_had_no_further_guard(shop, guard):
    provider = PROVIDER | {"Kind": "jwt-provider", "Name": "idp", "Issuer": "idp"}
    await shop.told(
        "PUT", "/v1/agent/service/register", {"Name": "new", "Port": 1, "Connect": {"Native": True}}
    )
    await shop.apply(*(entry("defaults", it, Protocol="http") for it in ("old", "new")))
    await shop.apply(provider, gateway(listener(8443)), route(rule("/", "old", **guard)))
    number = await shop.apply(route(rule("/", "new")))
    undo = await compute_in_slices(undo_plan(shop.state, number))
    move = await compute_in_slices(find_move(undo.before, undo.after, undo.writes, "new"))
    assert [place.can_serve(shop.state) for place in move.destinations] == [False]
    assert (await compute_in_slices(put_back_plan(undo.after, undo.edits, True)) is None) == bool(guard)


AFTER_UNDO = {
    "better": (lambda shop: shop.both(GOOD), False),
    "as bad": (lambda shop: shop.both(SOME_BAD), False),
    "broken": (lambda shop: shop.both(BAD), True),
    "shed by the application": (lambda shop: shop.both({200: 4, 429: 16}), True),
    "refused": (lambda shop: shop.both({403: 20}, denied=20), True),
    "the only caller's word": (alleged, True),
    "another service fails": (lambda shop: (shop.both(GOOD), shop.both(BAD, to="stock")), False),
}


@pytest.mark.parametrize(("calls", "is_put_back"), AFTER_UNDO.values(), ids=AFTER_UNDO)
async def test_routing_is_put_back_only_if_undo_made_things_worse(shop, calls, is_put_back):
    number = await harmful(shop, resolver("v2"))
    await shop.run(40, lambda: calls(shop))
    assert (await watch(shop, number))["Outcome"] == ("stuck" if is_put_back else "undone")
    assert await shop.get("entries") == [resolver("v2" if is_put_back else "v1")]
    assert (await shop.get("changes"))[0]["Number"] == number + 1 + is_put_back, "once"
    assert "Checking" not in await watch(shop, number)


async def test_refusals_of_restored_deny_reverse_nothing(shop):
    await shop.apply(intentions(web="deny"))
    number = await harmful(shop, resolver("v2"), intentions(web="allow"))
    await shop.run(40, lambda: shop.both({403: 20}, denied=20))
    assert (await watch(shop, number))["Outcome"] == "undone"


async def test_undo_is_checking_until_callers_are_known_to_fare_no_worse(shop):
    number = await harmful(shop, resolver("v2"))
    assert (await watch(shop, number))["Checking"]
    await shop.run(5, lambda: shop.both(GOOD))
    assert "Checking" not in await watch(shop, number)


@pytest.mark.parametrize("elects", [False, True], ids=["same leader", "new leader"])
async def test_undo_to_dead_machine_is_checking_until_it_is_put_back(shop, elects):
    number = await harmful(shop, resolver("v2"))
    if elects:
        shop.elect()
    for _ in range(12):
        assert (await watch(shop, number))["Checking"]
        await shop.run(1, lambda: alleged(shop))
    verdict = await watch(shop, number)
    assert "100% of the calls failed with the old routing, against 30%" in verdict["Reason"]
    assert await shop.get("entries") == [resolver("v2")]


async def test_put_back_never_overwrites_later_change(shop):
    await harmful(shop, resolver("v2"))
    await shop.apply(edited := resolver("v1", ConnectTimeout="1s"))
    await shop.run(13, lambda: shop.both(BAD))
    assert await shop.get("entries") == [edited]


async def test_rerun_of_pipeline_does_not_pass_a_change_that_was_put_back(shop):
    number = await harmful(shop, resolver("v2"))
    await shop.run(13, lambda: shop.both(BAD))
    assert (await watch(shop, number))["Outcome"] == "stuck"
    answer = await shop.told("PUT", "/v1/mesh/apply", {"Entries": [resolver("v2")], "Watch": "1m"})
    assert answer == {"Number": 0, "Unsettled": number}
