"""The record of gRPC methods, and the permissions that are learned from it."""

from unittest.mock import patch

import pytest

from registry.catalog.tables.seen_calls import METHODS_PER_PAIR_MAX, SEEN_METHODS, record_calls
from registry.changes import learn
from registry.changes.methods.record import REFLECTION
from registry.errors import OutcomeUnknown
from registry.observe import seen_calls, seen_methods
from tests.registry.api.changes.seen_methods import (
    CHECK,
    EMPTY,
    GET,
    WATCH,
    allow,
    called,
    permissions,
    with_old_sidecar,
)
from tests.support.control_plane.changes import default, entry, intentions
from weft.pb.catalog.v1.change_pb2 import NoteCalls

LEARN = "learned-intentions?methods"


async def grant(shop, source="web", destination="orders"):
    """The methods that the entries allow, or the obstacle."""
    lesson = await shop.get(LEARN)
    (row,) = (it for it in lesson["Methods"] if (it["Source"], it["Destination"]) == (source, destination))
    sources = (each for it in lesson["Entries"] if it["Name"] == destination for each in it["Sources"])
    written = [each for it in sources if it["Name"] == source for each in it.get("Permissions", ())]
    assert written == list(map(allow, row["Methods"]))
    return row["Methods"] or row["Obstacle"]


async def test_new_and_stored_intentions_get_the_methods_of_their_caller(shop):
    await shop.apply(intentions(jobs="allow", stock="deny"))
    await called(shop, GET, CHECK)
    await called(shop, "shop.Cart/Newer", status=12)
    await called(shop, "shop.Cart/Refused", status=7, reason="denied")
    await called(shop, EMPTY, by="jobs")
    assert (await grant(shop), await grant(shop, "jobs")) == ([GET, "shop.Cart/Newer"], [EMPTY])
    assert "Permissions" not in str(await shop.get("learned-intentions"))
    entries = (await shop.get(LEARN))["Entries"]
    assert (await shop.plan(*entries))["Warnings"] == []
    await shop.apply(*entries)
    assert (await shop.get(LEARN))["Entries"] == [default("deny")]


async def test_health_and_reflection_are_allowed_as_a_whole(shop):
    await called(shop, CHECK)
    await called(shop, max(REFLECTION), by="jobs")
    assert (await grant(shop), await grant(shop, "jobs")) == ([CHECK, WATCH], sorted(REFLECTION))
    assert (await shop.plan(*(await shop.get(LEARN))["Entries"]))["Warnings"] == []


async def test_written_permissions_and_wildcards_stay(shop):
    await shop.apply(permissions(allow("shop.Cart/")), intentions("*", jobs="allow"))
    for caller in "web", "jobs":
        await called(shop, GET, by=caller)
    assert await grant(shop, "jobs") == "the intention jobs => * allows it"
    assert (await shop.get(LEARN))["Entries"] == [default("deny")]


def record_without_methods(stamp, pairs):
    """Builds the command as releases did that knew no methods."""
    command = record_calls(
        stamp, [NoteCalls.Pair(source=pair.source, destination=pair.destination) for pair in pairs]
    )
    command.note_calls.by_method = False
    return command


@pytest.mark.parametrize("gap", ["http", "tcp", "invalid name", "old command"])
async def test_caller_with_unnamed_calls_keeps_all_methods(shop, gap):
    await shop.apply(entry("defaults", Protocol="grpc"))
    if gap == "http":
        await shop.run(1, lambda: shop.received({200: 1}))
    elif gap == "old command":
        with patch.object(seen_calls, "record_calls", record_without_methods):
            await called(shop, EMPTY)
        assert not len(shop.state[SEEN_METHODS])
    else:
        await called(shop, GET if gap == "tcp" else "1.Cart/Get", open_tcp=int(gap == "tcp"))
    for caller in "web", "jobs":
        await called(shop, GET, by=caller)
    assert "had no known method" in await grant(shop)
    assert await grant(shop, "jobs") == [GET]


async def test_permissions_do_not_cut_the_tcp_of_another_caller(shop):
    await called(shop, GET)
    await called(shop, by="jobs", open_tcp=1)
    assert "any TCP of jobs; declare the Protocol of orders" in await grant(shop)
    assert await grant(shop, "jobs") == "no sidecar has reported a gRPC method"


@pytest.mark.parametrize(("protocol", "result"), [("tcp", "TCP port"), ("", "declare"), ("http", GET)])
async def test_permissions_do_not_close_another_port(shop, protocol, result):
    ports = [{"Name": "api", "Protocol": "grpc"}, {"Name": "admin", "Protocol": protocol}]
    await shop.apply(entry("defaults", Ports=ports))
    await called(shop, GET)
    assert result in await grant(shop)


async def test_instances_that_report_no_methods_prevent_permissions(shop):
    await called(shop, GET)
    with with_old_sidecar(shop, "orders"):
        assert "reports no methods" in await grant(shop)
    native = {"Name": "orders", "ID": "orders-3", "Port": 80, "Connect": {"Native": True}}
    await shop.told("PUT", "/v1/agent/service/register", native)
    assert "native instance" in await grant(shop)


async def test_calls_from_and_to_peers_keep_all_methods(shop):
    await shop.apply(entry("intentions", Sources=[{"Name": "web", "Peer": "east", "Action": "allow"}]))
    await called(shop, GET, by="web@east")
    assert "peer's failover" in await grant(shop, "web@east")
    await shop.apply(entry("splitter", Splits=[{"Weight": 1}, {"Weight": 99, "Peer": "east"}]))
    await called(shop, GET, by="jobs")
    assert "orders@east" in await grant(shop, "jobs")


def route_to_stock(**match):
    return entry("router", Routes=[{"Match": {"HTTP": match}, "Destination": {"Service": "stock"}}])


@pytest.mark.parametrize(
    ("routing", "is_shared"),
    [
        (entry("resolver", Failover={"*": {"Service": "stock"}}), True),
        (entry("splitter", Splits=[{"Weight": 99}, {"Weight": 1, "Service": "stock"}]), True),
        (route_to_stock(Header=[{"Name": "beta", "Present": True}]), True),
        (route_to_stock(PathExact=f"/{EMPTY}"), False),
    ],
)
async def test_services_that_stand_in_for_each_other_share_methods(shop, routing, is_shared):
    await shop.apply(routing)
    await called(shop, GET)
    await called(shop, EMPTY, to="stock")
    expected = [[EMPTY, GET]] * 2 if is_shared else [[GET], [EMPTY]]
    assert [await grant(shop, "web", it) for it in ("orders", "stock")] == expected
    assert (await shop.plan(*(await shop.get(LEARN))["Entries"]))["Warnings"] == []


async def test_unused_failover_target_gets_the_methods_of_its_primary(shop):
    await shop.apply(entry("resolver", Failover={"*": {"Service": "stock"}}))
    await called(shop, GET)
    assert await grant(shop, "web", "stock") == [GET]


async def test_entry_that_would_be_too_large_gets_no_permissions(shop, monkeypatch):
    monkeypatch.setattr(learn, "ENTRY_BYTES_MAX", 100)
    await called(shop, GET)
    assert "do not fit" in await grant(shop)


async def test_known_methods_and_those_past_the_bound_cause_no_writes(shop, monkeypatch):
    async def writes():
        with patch.object(seen_calls, "record_calls", wraps=seen_calls.record_calls) as record:
            for name in "AB":
                await called(shop, *(f"a.{name}/M{it}" for it in range(70)))
        return record.call_count

    assert [await writes() for _ in range(3)] == [2, 0, 0]
    assert len(shop.state[SEEN_METHODS]) == METHODS_PER_PAIR_MAX
    assert "had no known method" in await grant(shop)
    monkeypatch.setattr(seen_methods, "REFRESH_MS", 0)
    assert await writes() == 2


async def test_method_that_is_called_once_during_an_election_is_recorded(shop):
    await called(shop, GET)
    lost = patch.object(shop.registry.log, "propose", side_effect=OutcomeUnknown("the leader has changed"))
    with lost, pytest.raises(OutcomeUnknown):
        await called(shop, EMPTY)
    await shop.run(1)
    assert await grant(shop) == [EMPTY, GET]
