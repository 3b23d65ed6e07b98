"""A folder may name its own datacenter, here dc1, as a peer."""

import orjson
import pytest

from registry.changes.offline import validate_offline
from tests.support.control_plane.changes import default, entry, router
from tests.support.control_plane.old_entries import store_as_before
from weft_cli.folders.files import write_folder

OWN, WEST = {"Peer": "dc1"}, {"Peer": "west"}
ALLOW, DENY = ({"Name": "web", "Action": it} for it in ("allow", "deny"))
GET, PUT = (
    {"Name": "web", "Permissions": [{"Action": "allow", "HTTP": {"Methods": [it]}}]} for it in ("GET", "PUT")
)
ANY, STOCK, HALF = {"Name": "*"}, {"Name": "stock"}, {"Weight": 50}


def sources(*items):
    return entry("intentions", Sources=items)


def exports(*items):
    return {"Kind": "exported-services", "Name": "default", "Services": [STOCK | {"Consumers": items}]}


def group(*items):
    return {"Kind": "sameness-group", "Name": "shops", "Members": items}


def failover(*items):
    return entry("resolver", Failover={"*": {"Targets": items}})


def overrides(*items):
    return entry("defaults", UpstreamConfig={"Overrides": items})


def limit(*callers):
    return entry("rate-limits", Limits=[{"Name": "a", "RequestsPerSecond": 5, "Match": {"Sources": callers}}])


async def is_allowed(shop):
    return (await shop.told("GET", "/v1/connect/intentions/check?source=web&destination=orders"))["Allowed"]


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        (sources(ALLOW | OWN, ALLOW | WEST), sources(ALLOW, ALLOW | WEST)),
        (sources(ALLOW | OWN, DENY), sources(DENY)),
        (sources(ALLOW, DENY | OWN), sources(DENY)),
        (sources(ALLOW | OWN, GET), sources(GET)),
        (sources(GET | OWN, GET), sources(GET)),
        (sources(DENY | ANY | OWN), sources(DENY | ANY)),
        (exports(OWN, WEST), exports(WEST)),
        (exports(OWN), exports()),
        (group(OWN, WEST), group({"Partition": "default"}, WEST)),
        (group(OWN, {"Partition": "default"}), group({"Partition": "default"})),
        (failover(OWN, WEST), failover({"Datacenter": "dc1"}, WEST)),
        (entry("resolver", Redirect=OWN), entry("resolver", Redirect={"Datacenter": "dc1"})),
        (router(Service="stock", **OWN), router(Service="stock")),
        (router(**OWN), router()),
        (entry("splitter", Splits=[HALF, HALF | OWN]), entry("splitter", Splits=[{"Weight": 100}])),
        (overrides(STOCK | OWN), overrides(STOCK)),
        (overrides(STOCK | OWN | {"ConnectTimeoutMs": 9}, STOCK), overrides(STOCK)),
        (limit("web@dc1", "web@west"), limit("web", "web@west")),
    ],
)
async def test_peer_named_like_local_datacenter_resolves_to_local_cluster(shop, tmp_path, written, meant):
    assert not validate_offline([orjson.dumps(written)])["Errors"]
    assert await shop.apply(written, Owner="git")
    for it in written, meant:
        assert (await shop.plan(it, Owner="git"))["Entries"] == []
    (tmp_path / "a.json").write_bytes(orjson.dumps(written))
    assert write_folder(tmp_path, await shop.get("entries"), force=False, datacenter="dc1") == []
    edited = await shop.plan(written | {"Meta": {"a": "b"}}, Owner="git")
    assert not [it for it in edited["Warnings"] if "Risk" in it or "this cluster" in it["Text"]]


@pytest.mark.parametrize("written", [sources(ALLOW | ANY | OWN), sources(GET, PUT | OWN)])
async def test_wildcard_or_conflicting_source_with_own_cluster_as_peer_is_ignored(shop, written):
    await shop.apply(default("deny"))
    assert "matches nothing here" in str((await shop.plan(written))["Warnings"])
    await shop.apply(written)
    assert not await is_allowed(shop)
    assert (await shop.plan(written))["Entries"] == []


async def test_unrelated_edit_does_not_activate_intention_with_own_cluster_as_peer(shop):
    await shop.apply(default("deny"))
    await shop.told("PUT", "/v1/config", sources(ALLOW | OWN))
    assert (await shop.plan(*await shop.get("entries")))["Entries"] == []
    await shop.apply(sources(ALLOW | OWN, ALLOW | WEST), Accept=["drift"])
    assert not await is_allowed(shop)
    await shop.apply(sources(ALLOW | WEST))
    await shop.apply(sources(ALLOW | OWN, ALLOW | WEST))
    assert await is_allowed(shop)


async def test_stored_deny_with_own_cluster_as_peer_takes_effect_with_next_apply(shop, tmp_path, monkeypatch):
    written = sources(ALLOW | OWN | {"Action": "deny"})
    await store_as_before(shop, monkeypatch, written)
    assert await is_allowed(shop)
    (tmp_path / "a.json").write_bytes(orjson.dumps(written))
    assert write_folder(tmp_path, await shop.get("entries"), force=False, datacenter="dc1") == []
    await shop.apply(written)
    assert not await is_allowed(shop)


async def test_plan_flags_joining_sameness_group_that_has_wildcard_allow(shop):
    await shop.apply(default("deny"), group(WEST), sources(ALLOW | ANY | {"SamenessGroup": "shops"}))
    assert "lost-guard" in [it.get("Risk") for it in (await shop.plan(group(OWN, WEST)))["Warnings"]]
