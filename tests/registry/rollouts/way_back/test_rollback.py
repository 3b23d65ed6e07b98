"""The rollback of a canary takes the way back."""

import pytest

from registry.rollouts.way_back.runner import RETURN_S
from tests.registry.rollouts.way_back.shop import (
    BAD,
    GOOD,
    SOME_BAD,
    alleged,
    lose_agent,
    stop,
    subscribed,
)
from tests.support.control_plane.changes import entry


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


async def rolled_back(shop):
    await start_canary(shop)
    while (await run_canary(shop, 1, lambda: shop.both(SOME_BAD, target="v2.orders")))[0] == "running":
        pass


async def test_canary_stays_at_its_step_if_old_version_is_stopped(shop):
    await start_canary(shop)
    await stop(shop, "v1")
    phase, weight, reason = await run_canary(shop, 5, lambda: shop.both(SOME_BAD, target="v2.orders"))
    assert (phase, weight) == ("paused", 50)
    assert (
        reason.startswith("not rolled back, as the old destination has no") and "person must decide" in reason
    )
    assert "50 % of the calls still go to the old version" in reason
    for action in "rollback", "abort":
        status, *_ = await shop.call("PUT", f"/v1/mesh/canary/{action}/orders")
        assert status == 409, "a pipeline's clean-up must not take the step either"
    (canary,) = await shop.get("canaries")
    assert (canary["Stuck"], canary["Commands"]) == (True, ["resume", "promote", "abort", "rollback"])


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
    await rolled_back(shop)
    await run_canary(shop, 6, lambda: shop.both(GOOD, target="v1.orders"))
    if event == "the new version stops":
        await stop(shop, "v2")
    elif event == "an operator rolls back":
        await shop.told("PUT", "/v1/mesh/canary/rollback/orders")
    await run_canary(shop, 6 if event == "a short outage" else 20, lambda: shop.both(BAD, target="v1.orders"))
    assert (await run_canary(shop, 20, lambda: shop.both(GOOD, target="v1.orders")))[0] == "rolled-back"


@pytest.mark.parametrize(("after", "expected"), [(GOOD, ("rolled-back", 0)), (BAD, ("paused", 50))])
async def test_canary_returns_to_its_step_if_rollback_made_things_worse(shop, after, expected):
    await rolled_back(shop)
    assert (await run_canary(shop, 40, lambda: shop.both(after, target="v1.orders")))[:2] == expected
    assert ("service-splitter" in [entry["Kind"] for entry in await shop.get("entries")]) == bool(expected[1])


async def rolled_back_by_version(shop):
    await shop.apply(entry("resolver"))
    shop.registry.canaries._monotonic = lambda: shop.now
    await shop.told("PUT", "/v1/config", entry("canary", Version="v2", Steps=[50, 100], Interval="1h"))
    await run_canary(shop, 2, lambda: None)
    phase, *_ = await run_canary(shop, 5, lambda: shop.both(SOME_BAD, target="canary-v2.orders"))
    assert phase == "rolled-back"


async def test_rollback_stays_if_the_rejected_version_fails_as_the_last_resort(shop):
    await rolled_back_by_version(shop)
    await stop(shop, "v1")
    assert (await run_canary(shop, 40, lambda: shop.both(BAD)))[:2] == ("rolled-back", 0)


@pytest.mark.parametrize(("version", "status"), [("v2", 409), ("v3", 200)])
async def test_last_good_instance_does_not_get_the_rejected_version(shop, version, status):
    await rolled_back_by_version(shop)
    await shop.run(5, lambda: shop.both(GOOD))
    answer = await shop.call("GET", f"/v1/impact/instances?id=orders-2&stays&meta=version={version}")
    assert answer[0] == status and ("was rolled back" in str(answer[-1])) == (status == 409)


@pytest.mark.parametrize(("is_silent", "phase"), [(False, "rolled-back"), (True, "paused")])
async def test_old_version_without_agent_is_known_to_serve_while_its_sidecar_answers(shop, is_silent, phase):
    await start_canary(shop)
    await lose_agent(shop, "v1")
    with subscribed(shop, "v1") as status:
        status.is_silent = is_silent
        assert (await run_canary(shop, 8, lambda: shop.both(SOME_BAD, target="v2.orders")))[0] == phase


async def test_new_leader_goes_on_checking_a_rollback(shop):
    await rolled_back(shop)
    shop.elect()
    assert (await shop.get("canaries"))[0]["Checking"]
    assert (await run_canary(shop, 13, lambda: alleged(shop)))[:2] == ("paused", 50)
    assert "Checking" not in (await shop.get("canaries"))[0]


async def test_new_leader_takes_no_early_report_as_proof_that_a_rollback_has_helped(shop):
    await rolled_back(shop)
    shop.elect()
    await run_canary(shop, 8, lambda: shop.both(GOOD, target="v1.orders"))
    assert (await shop.get("canaries"))[0].get("Checking")
    await run_canary(shop, 8, lambda: shop.both(GOOD, target="v1.orders"))
    assert "Checking" not in (await shop.get("canaries"))[0]


async def test_rollback_that_cannot_be_put_back_says_so(shop):
    await rolled_back(shop)
    await stop(shop, "v2")
    phase, weight, reason = await run_canary(shop, 13, lambda: alleged(shop))
    assert (phase, weight) == ("rolled-back", 0)
    assert reason.startswith("a person must decide: 100% of the calls failed")
