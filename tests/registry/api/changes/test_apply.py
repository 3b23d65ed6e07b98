"""An apply writes all entries or none, and only those of its token."""

import asyncio
import gzip
import json
from itertools import permutations

import pytest

from tests.support.control_plane.changes import entry, intentions, router
from weft.protocol.changes import BYTES_MAX, ENTRIES_MAX

RESOLVER = entry("resolver", Subsets={"v2": {}})
TEAM = 'service "orders" { policy = "write", intentions = "write" }'


async def test_interdependent_entries_are_applied_and_pruned_in_any_order(shop):
    group = {"Kind": "sameness-group", "Name": "shops", "Members": [{"Peer": "east"}]}
    denial = entry("intentions", Sources=[{"Name": "web", "SamenessGroup": "shops", "Action": "deny"}])
    for entries in permutations((router(ServiceSubset="v2"), RESOLVER, denial, group)):
        assert await shop.apply(*entries, Owner="git")
        stored = [await shop.told("GET", f"/v1/config/{it['Kind']}/{it['Name']}") for it in entries]
        assert len({it["ModifyIndex"] for it in stored}) == 1
        assert not await shop.apply(*entries, Owner="git")
        assert await shop.apply(Owner="git", Prune=True, Accept=["empty"])
        assert await shop.get("entries") == []


async def test_apply_changes_protocol_of_two_dependent_services_atomically(shop):
    def speaking(protocol):
        return [entry("defaults", it, Protocol=protocol) for it in ("orders", "stock")]

    await shop.apply(*speaking("http"), router(Service="stock"))
    assert (await shop.plan(speaking("grpc")[0]))["Errors"][0]["Field"] == "Protocol"
    assert await shop.apply(*speaking("grpc"))


@pytest.mark.parametrize(
    ("bad", "field"),
    [
        (router(ServiceSubset="v3"), "Routes[0].Destination.ServiceSubset"),
        (router(NumRetrys=1), "Routes[0].Destination.NumRetrys"),
        (
            entry(
                "intentions", Sources=[{"Name": "a", "Action": "allow"}], JWT={"Providers": [{"Name": "sso"}]}
            ),
            "JWT.Providers[0].Name",
        ),
        (entry("resolver", "stock", Redirect={"Datacenter": "far"}), "Redirect.Datacenter"),
        (entry("canary", ServiceSubset="v2", Steps=[100], Interval="1m"), "Kind"),
        (RESOLVER, "Name"),
    ],
)
async def test_invalid_entry_is_reported_and_nothing_is_written(shop, bad, field):
    (error,) = (await shop.plan(RESOLVER, bad))["Errors"]
    assert (error["Entry"], error["Field"]) == (1, field)
    assert (await shop.call("PUT", "/v1/mesh/apply", {"Entries": [RESOLVER, bad]}))[0] == 400
    assert await shop.get("entries") == []


async def test_concurrent_applies_of_same_folder_conflict(shop):
    old = [router(NumRetries=1), router("stock", NumRetries=1)]
    since = await shop.apply(*old)
    folders = [router(NumRetries=2), old[1]], [old[0], router("stock", NumRetries=2)]
    won, lost = sorted(
        await asyncio.gather(
            *(shop.call("PUT", "/v1/mesh/apply", {"Entries": it, "Since": since}) for it in folders)
        )
    )
    assert (won[0], lost[0]) == (200, 409)
    assert "change 2 by" in lost[1]
    assert "has touched service-router/" in lost[1]
    assert await shop.get("entries") in folders
    assert await shop.apply(intentions(web="allow"), Since=since), "another entry is no conflict"


async def test_prune_deletes_only_entries_of_same_owner(shop):
    await shop.apply(router(), router("stock"), router("remade"), Owner="git")
    await shop.apply(router("web"), Owner="other")
    await shop.told("DELETE", "/v1/config/service-router/remade")
    await shop.told("PUT", "/v1/config", router("remade"))
    team = await shop.secret(TEAM)
    assert [it["Name"] for it in (await shop.plan(Owner="git", Prune=True, token=team))["Entries"]] == [
        "orders"
    ]
    await shop.apply(router(), Owner="git", Prune=True)
    assert [it["Name"] for it in await shop.get("entries")] == ["orders", "remade", "web"]
    assert (await shop.call("PUT", "/v1/mesh/apply", {"Entries": [], "Prune": True}))[0] == 400


async def test_prune_warns_about_entries_token_cannot_delete(shop):
    await shop.apply(router(), intentions(web="allow"), router("stock"), Owner="git")
    team = await shop.secret('service "orders" { policy = "write" }')
    left = "service-intentions/orders is not pruned: the token may not write it"
    assert (await shop.plan(router(), Owner="git", Prune=True, token=team))["Notes"] == [f"{left}."]
    for entries in [router()], []:
        body = {"Entries": entries, "Owner": "git", "Prune": True, "Accept": ["empty"]}
        _, headers, _ = await shop.client.call("PUT", "/v1/mesh/apply", body, X_Consul_Token=team)
        assert json.loads(headers["X-Weft-Warnings"]) == [left]


async def test_team_token_sees_no_other_teams_services(shop):
    await shop.apply(RESOLVER, router("stock", Service="orders", ServiceSubset="v2"))
    await shop.run(3, lambda: shop.both({200: 10}))
    team = await shop.secret(TEAM)
    broken = await shop.plan(entry("defaults", Protocol="tcp"), token=team)
    assert "may not read" in broken["Errors"][0]["Text"]
    closed = await shop.plan(intentions(**{"*": "deny"}), token=team)
    assert closed["Traffic"][0]["Text"] == "(hidden callers) → orders: 30 calls would be denied"
    told = json.dumps([broken, closed, await shop.get("changes", team), await shop.get("change/1", team)])
    assert not [it for it in ("stock", "web", "jobs") if it in told]
    assert (await shop.call("PUT", "/v1/mesh/undo/1", token=team))[0] == 403


@pytest.mark.parametrize(
    ("body", "status"),
    [
        (gzip.compress(b" " * (BYTES_MAX + 1)), 413),
        (json.dumps({"Entries": [{}] * (ENTRIES_MAX + 1)}).encode(), 413),
        (b"\x1f\x8bnot gzip", 400),
        (b'{"Entries":' + b"[" * 100_000, 400),
        (b'{"Entries":["\\ud800"]}', 400),
        (b'{"Entries":["Kind = {"]}', 400),
        (b'{"Entries":[7, ""]}', 400),
        (b'{"Entries":[],"Watch":"1s"}', 400),
    ],
    ids=range(8),
)
async def test_a_bad_body_is_refused(shop, body, status):
    assert (await shop.call("PUT", "/v1/mesh/apply", body))[0] == status
