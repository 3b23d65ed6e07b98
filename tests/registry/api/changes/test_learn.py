"""The audit mode, and the intentions that the calls seen need."""

from unittest.mock import patch

import pytest
from structlog.testing import capture_logs

from registry.errors import OutcomeUnknown
from registry.mesh.compile import ProxyCompiler, Settings
from registry.observe import seen_calls
from tests.support.control_plane.changes import default, entry, intentions


async def may_call(shop, source, destination="orders"):
    return (
        await shop.told("GET", f"/v1/connect/intentions/check?source={source}&destination={destination}")
    )["Allowed"]


async def test_learned_intentions_support_switch_to_default_deny(shop):
    await shop.apply(default("audit"), intentions(stock="deny", gone="allow"))
    with capture_logs() as logs:
        await shop.run(1, lambda: shop.received({200: 1}, by="monthly"))
        await shop.run(3, lambda: (shop.both({200: 10}), shop.both({403: 1}, by="stock-1", denied=1)))
        await shop.run(6, lambda: shop.both({}, to="stock", open_calls=2))
    assert sorted(it["source"] for it in logs if "audit mode" in it["event"]) == ["monthly", "web", "web"]
    lesson = await shop.get("learned-intentions")
    assert [tuple(it.values())[:3] for it in lesson["Calls"]] == [
        ("monthly", "orders", 1),
        ("web", "orders", 30),
        ("web", "stock", 0),
    ]
    assert lesson["Unused"] == [{"Source": "gone", "Destination": "orders"}]
    assert "An upstream of jobs leads to orders" in lesson["Notes"][-1]
    plan = await shop.plan(*lesson["Entries"])
    assert (plan["Warnings"], {it["Effect"] for it in plan["Traffic"]}) == ([], {"touched"})
    await shop.apply(*lesson["Entries"])
    assert [it for it in ("web", "monthly", "gone", "stock", "jobs") if await may_call(shop, it)] == [
        "web",
        "monthly",
        "gone",
    ]
    assert (await shop.get("learned-intentions"))["Entries"] == [default("deny")]


async def test_recorded_calls_are_not_looked_up_again_until_the_policy_changes(shop):
    await shop.run(3, lambda: shop.both({200: 10}))
    with patch.object(seen_calls, "routed_service", wraps=seen_calls.routed_service) as look_up:
        await shop.run(5, lambda: shop.both({200: 10}))
    assert not look_up.called
    await shop.apply(default("audit"))
    await shop.run(1, lambda: shop.both({200: 10}))
    assert shop.registry.seen_calls.audited == 10


@pytest.mark.parametrize("destination", ["orders", "*"])
async def test_audit_mode_keeps_explicit_denies_and_still_denies_peers(shop, destination):
    await shop.apply(default("deny"), default("audit", "orders"), intentions(destination, jobs="deny"))
    assert [it for it in ("web", "jobs", "web@east") if await may_call(shop, it)] == ["web"]
    assert not await may_call(shop, "web", "stock")


async def test_default_policy_changes_reach_sidecar_config(shop):
    compiler, key = ProxyCompiler(Settings(default_allow=True)), "dc1/n1/orders-1"
    for entries, allows in (
        ([default("deny")], False),
        ([default("audit")], True),
        ([default("deny", "orders")], False),
        ([], True),
    ):
        before = shop.state
        await shop.apply(*entries, Owner="git", Prune=True, Accept=["empty"])
        assert shop.state.has_changed(compiler.watch_keys(before, key), before.index)
        assert compiler.resources(shop.state, key)["intentions"].intentions.default_allow == allows


async def test_no_intention_is_learned_from_call_reported_only_by_caller(shop):
    await shop.run(1, lambda: shop.sent({200: 1}, to="vault"))
    assert (await shop.get("learned-intentions"))["Calls"] == []


async def test_write_with_unknown_outcome_does_not_double_count_calls(shop):
    await shop.apply(default("audit"))
    propose = shop.registry.log.propose

    async def unanswered(command):
        await propose(command)
        raise OutcomeUnknown("the answer was lost")

    with patch.object(shop.registry.log, "propose", unanswered), pytest.raises(OutcomeUnknown):
        await shop.run(1, lambda: shop.both({200: 10}))
    await shop.run(6)
    assert [it["Audited"] for it in (await shop.get("learned-intentions"))["Calls"]] == [10]


async def test_learned_intentions_cover_failover_targets(shop):
    await shop.apply(entry("resolver", Failover={"*": {"Service": "stock"}}))
    await shop.run(1, lambda: shop.both({200: 1}))
    for query in "?service=stock", "":
        lesson = await shop.get(f"learned-intentions{query}")
        assert lesson["Failovers"] == [{"Source": "web", "Destination": "stock"}]
    await shop.apply(*lesson["Entries"])
    assert [await may_call(shop, it, "stock") for it in ("web", "jobs")] == [True, False]
    assert not (await shop.get("learned-intentions"))["Unused"]


async def test_learned_intentions_cover_ext_authz_of_failover_target(shop):
    await shop.apply(
        entry("resolver", Failover={"*": {"Service": "stock"}}),
        entry("defaults", "stock", ExtAuthz={"Service": "jobs"}),
    )
    await shop.run(1, lambda: shop.both({200: 1}))
    await shop.apply(*(await shop.get("learned-intentions"))["Entries"])
    assert await may_call(shop, "stock", "jobs")
