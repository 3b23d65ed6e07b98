"""What a plan says about a change before it happens."""

import pytest

from registry.observe.proxies import ConnectedProxy, ProxyStatus
from tests.support.control_plane.changes import GETS, default, entry, intentions, router
from weft.pb.mesh.v1.mesh_pb2 import DataPlane

EMPTY = entry("resolver", Subsets={"v2": {"Filter": "Service.Meta.version == v2"}})
PREFIXES = [{"Match": {"HTTP": {"PathPrefix": it}}} for it in ("/a", "/a/b")]


@pytest.mark.parametrize(
    ("entries", "words"),
    [
        ([router(Service="ordrs")], "leads to ordrs, but it has no instance"),
        ([router("ordrs")], "ordrs has no instance"),
        ([intentions("ordrs", web="allow")], "no service ordrs is registered"),
        ([EMPTY, entry("splitter", Splits=[{"Weight": 100, "ServiceSubset": "v2"}])], "subset v2 of orders"),
        ([router(Service="stock"), default("deny", "stock")], "no intention lets jobs, web call stock"),
        ([intentions(wbe="allow")], "Sources[0].Name: no service wbe"),
        ([GETS, entry("defaults", Protocol="tcp")], "would deny every call"),
        ([entry("router", Routes=PREFIXES)], "Routes[1]: can never match"),
        ([router(RequestTimeout="5ms")], "RequestTimeout: 5ms is less than recent calls took"),
        (
            [entry("rate-limits", Limits=[{"Name": "all", "RequestsPerSecond": 1}])],
            "1 is less than the 5.0 calls",
        ),
        ([router(RequestTimeout="1s"), EMPTY, intentions(web="allow")], None),
    ],
)
async def test_plan_warns_about_risky_entries(shop, entries, words):
    await shop.run(5, lambda: shop.both({200: 10}))
    warnings = [it["Text"] for it in (await shop.plan(*entries))["Warnings"]]
    assert [words in it for it in warnings] == ([True] if words else []), warnings


async def test_plan_warns_about_entry_of_other_owner(shop):
    await shop.apply(router(), Owner="git")
    plans = [await shop.plan(router(NumRetries=1), Owner=it) for it in ("git", "other", "")]
    assert [len(it["Warnings"]) for it in plans] == [0, 1, 1]


async def test_plan_does_not_warn_about_preexisting_mistake(shop):
    await shop.apply(router(Service="ordrs"))
    assert (await shop.plan(router(Service="ordrs", NumRetries=1)))["Warnings"] == []


@pytest.mark.parametrize(
    ("entries", "first"),
    [
        ([intentions(web="deny")], "web → orders: 312 calls and 4 open connections would be denied"),
        ([default("deny")], "web → orders: 312 calls and 4 open connections would be denied"),
        (
            [router(Service="stock"), intentions("stock", web="deny")],
            "web → stock: 312 calls would be denied",
        ),
        (
            [default("deny"), intentions(web="allow")],
            "web → orders: 312 calls would follow the new entries; "
            "4 open connections would keep the old route",
        ),
        ([router("stock")], None),
    ],
)
async def test_plan_reports_affected_calls_of_last_hour(shop, entries, first):
    await shop.run(104, lambda: shop.both({200: 3}, open_calls=4))
    assert next((it["Text"] for it in (await shop.plan(*entries))["Traffic"]), None) == first


async def test_plan_warns_about_denying_infrequent_caller(shop):
    await shop.run(1, lambda: shop.both({200: 1}, by="jobs-1"))
    shop.aggregator._reset(leads=True)
    (warning,) = (await shop.plan(default("deny")))["Warnings"]
    assert warning["Text"].startswith("jobs → orders would be denied; its last call was on 20")


async def test_plan_diff_lists_changed_fields(shop):
    await shop.apply(entry("router", Routes=PREFIXES[:1]), intentions(web="allow", jobs="allow"))
    plan = await shop.plan(entry("router", Routes=PREFIXES[::-1]), intentions(jobs="deny", web="allow"))
    assert [tuple(field.values()) for it in plan["Entries"] for field in it["Fields"]] == [
        ("Sources.jobs.Action", "allow", "deny"),
        ("Routes[0].Match.HTTP.PathPrefix", None, "/a/b"),
    ]


async def test_plan_warns_about_features_unsupported_by_connected_data_plane(shop, monkeypatch):
    async def everywhere():
        status = ProxyStatus("dc1/n1/orders-1", "orders", "", 0)
        status.data_plane = DataPlane(name="grpc-go")
        return [ConnectedProxy("n1", status)], []

    limit = entry("rate-limits", Limits=[{"Name": "all", "RequestsPerSecond": 100}])
    assert (await shop.plan(limit))["Warnings"] == []
    monkeypatch.setattr(shop.registry.proxies, "list_all", everywhere)
    plan = await shop.plan(limit)
    assert plan["Warnings"][2:] == [{"Text": "service orders: gRPC ignores RateLimits (at orders)"}]
    assert "report no calls" in plan["Notes"][-1]


@pytest.mark.parametrize(
    "change", [GETS, entry("defaults", Protocol="http"), entry("defaults", ExtAuthz={"Service": "stock"})]
)
async def test_plan_warns_if_a_port_with_streams_begins_to_need_http(shop, change):
    async def warnings():
        return [it for it in (await shop.plan(change))["Warnings"] if "TCP streams" in it["Text"]]

    await shop.run(2, lambda: shop.both({200: 3}))
    assert not await warnings()
    await shop.run(2, lambda: shop.both({200: 3}, streamed=100))
    await shop.run(70)
    text = "some calls of the last hour may be TCP streams, which are refused from now on at orders"
    assert await warnings() == [{"Text": text}]
