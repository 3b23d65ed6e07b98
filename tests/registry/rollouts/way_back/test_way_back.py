"""The leader looks at the destination of a rollback or an undo, before and after it takes the step."""

import pytest

from registry.observe.traffic import compute_in_slices
from registry.rollouts.watch.undo import put_back_plan, undo_plan
from registry.rollouts.way_back.destinations import find_move
from registry.rollouts.way_back.runner import RETURN_S
from tests.sidecar.gateways.jwt_rules import PROVIDER
from tests.support.control_plane.changes import default, entry, intentions, router, running_shop
from tests.support.control_plane.registry import service
from tests.support.data_plane.ingress import gateway, listener, route, rule

GOOD, SOME_BAD, BAD = {200: 20}, {200: 14, 500: 6}, {500: 20}
SUBSETS = {it: {"Filter": f"Service.Meta.version == {it}"} for it in ("v1", "v2", "v3")}
PAY_TO_NOBODY = {"Match": {"HTTP": {"PathExact": "/pay"}}, "Destination": {"ServiceSubset": "v3"}}


def resolver(version, **fields):
    return entry("resolver", Subsets=SUBSETS, DefaultSubset=version) | fields


@pytest.fixture
async def shop():
    async with running_shop() as shop:
        for number in 1, 2:
            definition = service("orders", ID=f"orders-{number}", Meta={"version": f"v{3 - number}"})
            definition["Connect"]["SidecarService"]["Checks"] = []
            await shop.told("PUT", "/v1/agent/service/register", definition)
        await shop.apply(resolver("v1"))
        await shop.run(20, lambda: shop.both(GOOD))
        yield shop


async def stop(shop, version, enable="true"):
    await shop.told("PUT", f"/v1/agent/service/maintenance/orders-{3 - int(version[1])}?enable={enable}")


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


async def test_retry_is_put_back_if_callers_fare_worse_without_it(shop):
    number = await harmful(shop, router(NumRetries=1))
    await shop.run(13, lambda: shop.both({200: 3, 500: 17}))
    assert (await watch(shop, number))["Outcome"] == "stuck"
    assert router(NumRetries=1) in await shop.get("entries")


async def test_undo_goes_ahead_if_no_version_is_healthy(shop):
    for version in "v1", "v2":
        await stop(shop, version)
    assert (await watch(shop, await harmful(shop, resolver("v2"))))["Outcome"] == "undone"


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


def alleged(shop, *callers):
    for it in callers:
        shop.sent({503: 20}, by=it, connect_failed=20)


AFTER_UNDO = {
    "better": (lambda it: it.both(GOOD), False),
    "as bad": (lambda it: it.both(SOME_BAD), False),
    "broken": (lambda it: it.both(BAD), True),
    "shed by the application": (lambda it: it.both({200: 4, 429: 16}), True),
    "refused": (lambda it: it.both({403: 20}, denied=20), False),
    "one caller's word": (lambda it: alleged(it, "web-1"), False),
    "another service fails": (lambda it: (it.both(GOOD), it.both(BAD, to="stock")), False),
}


@pytest.mark.parametrize(("calls", "is_put_back"), AFTER_UNDO.values(), ids=AFTER_UNDO)
async def test_routing_is_put_back_only_if_undo_made_things_worse(shop, calls, is_put_back):
    number = await harmful(shop, resolver("v2"))
    await shop.run(40, lambda: calls(shop))
    assert (await watch(shop, number))["Outcome"] == ("stuck" if is_put_back else "undone")
    assert await shop.get("entries") == [resolver("v2" if is_put_back else "v1")]
    assert (await shop.get("changes"))[0]["Number"] == number + 1 + is_put_back, "once"
    assert "Checking" not in await watch(shop, number)


async def test_one_caller_is_believed_once_catalog_confirms_that_destination_is_down(shop):
    number = await harmful(shop, resolver("v2"))
    await stop(shop, "v1")
    await shop.run(13, lambda: alleged(shop, "web-1"))
    assert (
        "100% of the calls failed with the old routing, against 30%" in (await watch(shop, number))["Reason"]
    )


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


async def run_canary(shop, seconds, calls):
    for _ in range(seconds):
        await shop.run(1, calls)
        await shop.registry.canaries.tick()
    (canary,) = await shop.get("canaries")
    return canary["Status"]["Phase"], canary["Weight"], canary["Status"]["History"][-1]["Reason"]


async def start_canary(shop):
    shop.registry.canaries._monotonic = lambda: shop.now
    await shop.told("PUT", "/v1/config", entry("canary", ServiceSubset="v2", Steps=[50, 100], Interval="1h"))
    await run_canary(shop, 2, lambda: None)


async def test_canary_stays_at_its_step_if_old_version_is_stopped(shop):
    await start_canary(shop)
    await stop(shop, "v1")
    phase, weight, reason = await run_canary(shop, 5, lambda: shop.both(SOME_BAD, target="v2.orders"))
    assert (phase, weight) == ("paused", 50)
    assert (
        reason.startswith("not rolled back, as the old destination has no") and "person must decide" in reason
    )
    for action in "rollback", "abort":
        status, *_ = await shop.call("PUT", f"/v1/mesh/canary/{action}/orders")
        assert status == 409, "a pipeline's clean-up must not take the step either"


@pytest.mark.parametrize(("down_s", "phase"), [(15, "rolled-back"), (RETURN_S, "paused")])
async def test_canary_is_rolled_back_once_old_version_has_restarted(shop, down_s, phase):
    await start_canary(shop)
    await stop(shop, "v1")
    await run_canary(shop, 5, lambda: shop.both(SOME_BAD, target="v2.orders"))
    shop.now += down_s
    await stop(shop, "v1", "false")
    assert (await run_canary(shop, 1, lambda: None))[0] == phase


@pytest.mark.parametrize("event", ["a short outage", "the new version stops", "an operator rolls back"])
async def test_rollback_stays(shop, event):
    await start_canary(shop)
    while (await run_canary(shop, 1, lambda: shop.both(SOME_BAD, target="v2.orders")))[0] == "running":
        pass
    await run_canary(shop, 6, lambda: shop.both(GOOD, target="v1.orders"))
    if event == "the new version stops":
        await stop(shop, "v2")
    elif event == "an operator rolls back":
        await shop.told("PUT", "/v1/mesh/canary/rollback/orders")
    await run_canary(shop, 6 if event == "a short outage" else 20, lambda: shop.both(BAD, target="v1.orders"))
    assert (await run_canary(shop, 20, lambda: shop.both(GOOD, target="v1.orders")))[0] == "rolled-back"


@pytest.mark.parametrize(("after", "expected"), [(GOOD, ("rolled-back", 0)), (BAD, ("paused", 50))])
async def test_canary_returns_to_its_step_if_rollback_made_things_worse(shop, after, expected):
    await start_canary(shop)
    while (await run_canary(shop, 1, lambda: shop.both(SOME_BAD, target="v2.orders")))[0] == "running":
        pass
    assert (await run_canary(shop, 40, lambda: shop.both(after, target="v1.orders")))[:2] == expected
    assert ("service-splitter" in [it["Kind"] for it in await shop.get("entries")]) == bool(expected[1])
