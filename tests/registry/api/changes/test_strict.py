"""What a strict apply refuses, and what a plan says of it."""

import pytest

from registry.catalog.cross_table import history
from registry.observe.proxies import ConnectedProxy, ProxyStatus
from tests.support.control_plane.acl_registry import MANAGEMENT
from tests.support.control_plane.changes import default, entry, intentions, router
from weft.pb.mesh.v1.mesh_pb2 import DataPlane

ONCE, TWICE, THRICE = (router(NumRetries=it) for it in (1, 2, 3))
GIT = {"Owner": "git", "Prune": True}


async def risks(shop, *entries, **options):
    return {
        it["Risk"]: it["Text"]
        for it in (await shop.plan(*entries, **GIT | options))["Warnings"]
        if "Risk" in it
    }


async def strictly(shop, *entries, **options):
    body = {"Entries": entries, "Strict": True, **GIT, **options}
    return (await shop.call("PUT", "/v1/mesh/apply", body, MANAGEMENT))[0]


@pytest.mark.parametrize(
    ("risk", "first", "owner", "then"),
    [
        ("lost-guard", [default("deny")], "git", [default("deny"), intentions("*", **{"*": "allow"})]),
        ("empty", [ONCE], "git", []),
        ("takeover", [ONCE], "other", [TWICE]),
        ("lost-guard", [ONCE, intentions(web="deny")], "git", [ONCE]),
    ],
)
async def test_strict_apply_requires_each_risk_to_be_accepted(shop, risk, first, owner, then):
    await shop.apply(*first, Owner=owner)
    assert list(await risks(shop, *then)) == [risk]
    assert await strictly(shop, *then, Accept=["drift"]) == 409
    assert len(await shop.get("changes")) == 1
    assert await strictly(shop, *then, Accept=[(await shop.plan(*then, **GIT))["Accept"]]) == 200


@pytest.mark.parametrize(
    "write",
    [
        ("PUT", "/v1/config?note=on%20fire", TWICE),
        ("PUT", "/v1/mesh/apply?note=on%20fire", {"Entries": [TWICE], "Accept": ["takeover"]}),
        ("DELETE", "/v1/config/service-router/orders?note=on%20fire"),
        ("PUT", "/v1/mesh/undo/1?note=on%20fire"),
    ],
)
async def test_drift_warning_includes_actor_and_reason(shop, write):
    await shop.apply(ONCE, **GIT)
    await shop.told(*write)
    await shop.apply(router("stock"), Owner="git")  # another folder of the same owner
    text = (await risks(shop, ONCE))["drift"]
    assert (
        "change 2 " in text and "(on fire)" in text and f"by {(await shop.get('change/2'))['Actor']}" in text
    )
    assert await strictly(shop, ONCE) == 409


async def test_audit_mode_is_drift_only_for_a_folder_that_has_ended_it_before(shop):
    await shop.apply(ONCE, **GIT)
    for status in (200, 409):
        await shop.told("PUT", "/v1/config", default("audit"))
        assert await strictly(shop, ONCE, default("deny")) == status
    assert "drift" in await risks(shop, ONCE, default("deny"))


async def test_drift_is_reported_after_history_pruning_until_applied_config_matches(shop, monkeypatch):
    monkeypatch.setattr(history, "CHANGES_MAX", 1)
    await shop.apply(ONCE, **GIT)
    for it in TWICE, router("stock"):
        await shop.told("PUT", "/v1/config", it)
    assert "drift" in await risks(shop, THRICE)
    assert await shop.apply(TWICE, **GIT) == 0
    assert not await risks(shop, THRICE)


@pytest.mark.parametrize("first", [ONCE, router("stock")])
async def test_automatic_rollback_is_not_drift(shop, first):
    await shop.apply(first, **GIT)
    await shop.run(20, lambda: shop.both({200: 10}))
    await shop.apply(TWICE, Watch="15s", Accept=["empty"], **GIT)
    await shop.run(3, lambda: shop.both({500: 10}))
    assert await shop.get("entries") == [first]
    assert set(await risks(shop, THRICE)) <= {"empty"}


async def test_repeated_apply_reports_running_or_failed_rollback_watch(shop):
    await shop.run(20, lambda: shop.both({200: 10}))
    await shop.apply(ONCE, Watch="15s")
    body = {"Entries": [ONCE], "Strict": True}
    for seconds in 0, 17:
        await shop.run(seconds)
        assert await shop.told("PUT", "/v1/mesh/apply", body) == {"Number": 0, "Unsettled": 1}
        assert (await shop.told("PUT", "/v1/mesh/apply", {"Entries": [ONCE], "Watch": "15s"}))[
            "Unsettled"
        ] == 1
        assert await strictly(shop, TWICE) == 409
    assert await shop.told("PUT", "/v1/mesh/apply", body | {"Accept": ["failed-watch"]}) == {"Number": 0}


async def test_rollback_watch_without_traffic_reports_is_refused_or_inconclusive(shop, monkeypatch):
    async def everywhere():
        status = ProxyStatus("dc1/n1/jobs-1", "jobs", "", 0, data_plane=DataPlane(name="envoy"))
        return [ConnectedProxy("n1", status)], []

    monkeypatch.setattr(shop.registry.proxies, "list_all", everywhere)
    team = await shop.secret('service "orders" { policy = "read" }')
    await shop.run(20, lambda: shop.both({200: 10}))
    assert not await risks(shop, entry("defaults", "stock", Protocol="http"))
    assert "blind at 1 other service," in (await risks(shop, ONCE, token=team))["blind"]
    assert await strictly(shop, ONCE, Watch="15s") == 409
    assert await strictly(shop, ONCE, Watch="15s", Accept=["blind"]) == 200
    await shop.run(17, lambda: shop.both({200: 10}))
    watch = (await shop.get("change/1"))["Watch"]
    assert (watch["Outcome"], watch["Reason"][:25]) == ("unjudged", "a watch is blind at jobs,")


async def test_read_only_token_can_plan_but_not_apply(shop):
    await shop.apply(ONCE, entry("resolver", ConnectTimeout="1s"), router("stock"), **GIT)
    await shop.run(1, lambda: shop.both({200: 10}))
    team = await shop.secret('service "orders" { policy = "read" }')
    plan = await shop.plan(TWICE, token=team, **GIT)
    assert [it["Action"] for it in plan["Entries"]] == ["delete", "update"]
    assert "stock" not in str(plan) and "web" not in str(plan)
    for method, what, one in (
        ("PUT", "apply", ONCE),
        ("POST", "plan", router("stock")),
        ("POST", "plan", router(Service="stock")),
    ):
        assert (await shop.call(method, f"/v1/mesh/{what}", {"Entries": [one]}, team))[0] == 403


@pytest.mark.parametrize("rules", [None, [{"Name": "all", "Hosts": ["0.0.0.0/0"]}]])
async def test_strict_apply_refuses_to_prune_or_open_the_egress_allow_list(shop, rules):
    egress = {"Kind": "egress", "Name": "global", "Rules": [{"Name": "api", "Hosts": ["api.a.test"]}]}
    await shop.apply(ONCE, egress, **GIT)
    then = [ONCE, egress | {"Rules": rules}] if rules else [ONCE]
    assert "egress allow-list" in (await risks(shop, *then))["lost-guard"]
    assert await strictly(shop, *then) == 409


@pytest.mark.parametrize(("streamed", "status"), [(0, 409), (100, 200)], ids=["requests", "tcp streams"])
async def test_declaring_tcp_loses_a_guard_only_if_http_calls_were_seen(shop, streamed, status):
    await shop.run(5, lambda: shop.both({200: 3}, streamed=streamed))
    tcp = entry("defaults", Protocol="tcp")
    assert list(await risks(shop, tcp)) == ["lost-guard"] * (not streamed)
    assert await strictly(shop, tcp) == status


async def test_tcp_for_a_new_service_or_one_more_port_is_no_risk(shop):
    await shop.run(5, lambda: shop.both({200: 3}))
    assert not await risks(shop, entry("defaults", Ports=[{"Name": "sql", "Protocol": "tcp"}]))
    await shop.apply({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}})
    assert not await risks(shop, entry("defaults", "db", Protocol="tcp"))
    assert "lost-guard" in await risks(shop, entry("defaults", "stock", Protocol="tcp"))


async def test_pruning_intentions_in_use_warns_but_passes(shop):
    await shop.apply(default("deny"), intentions(web="allow"), **GIT)
    await shop.run(5, lambda: shop.both({200: 3}))
    warnings = (await shop.plan(default("deny"), **GIT))["Warnings"]
    assert warnings == [{"Text": "this denies callers of the last hour: web → orders"}]
    assert await strictly(shop, default("deny")) == 200
