"""Missing figures neither undo a change nor let it pass."""

from itertools import cycle
from uuid import uuid4

import pytest

from registry.catalog.cross_table.peerings import peering_command
from tests.registry.api.changes.test_watch import ANY, BAD, GOOD, LIMIT, outcome, watched
from tests.support.control_plane.acl_registry import MANAGEMENT
from tests.support.control_plane.changes import entry, intentions
from weft.pb.catalog.v1.peering_pb2 import InvitePeer, RedeemPeeringToken
from weft.pb.server.v1.server_pb2 import ReportRequest
from weft.protocol.changes import INTENTS

NEW_PROTOCOL = entry("defaults", Protocol="http")
PEER_ALLOWED = entry("intentions", Sources=[{"Name": "web", "Peer": "west", "Action": "allow"}])


def exports(name):
    return {
        "Kind": "exported-services",
        "Name": "default",
        "Services": [{"Name": name, "Consumers": [{"Peer": "west"}]}],
    }


def stall(shop):
    shop.now += 60


GAPS = pytest.mark.parametrize("gap", [lambda it: it.elect(), stall], ids=["election", "stall"])


@GAPS
async def test_strict_watch_begins_only_once_the_leader_has_a_baseline(shop, gap):
    await shop.run(20, lambda: shop.both(GOOD))
    assert "BaselineInS" not in await shop.plan(NEW_PROTOCOL)
    gap(shop)
    assert (await shop.plan(NEW_PROTOCOL))["BaselineInS"] == 20
    await shop.run(10)  # the sidecars are as late as they can be
    await shop.run(9, lambda: shop.both(GOOD))
    body = {"Entries": [NEW_PROTOCOL], "Watch": "15s", "Strict": True}
    status, *_, text = await shop.call("PUT", "/v1/mesh/apply", body, MANAGEMENT)
    assert status == 409 and "retry in 1 s" in str(text) and not await shop.get("entries")
    await shop.run(1, lambda: shop.both(GOOD))
    number = await shop.apply(NEW_PROTOCOL, Watch="15s", Strict=True)
    await shop.run(12)
    assert await outcome(shop, number) == "undone"


@pytest.mark.parametrize("elects_again", [False, True])
@pytest.mark.parametrize(
    ("change", "calls"), [(NEW_PROTOCOL, {}), (intentions(stock="deny"), {}), (ANY, GOOD)]
)
async def test_watch_without_baseline_neither_passes_nor_undoes(shop, change, calls, elects_again):
    await shop.run(2, lambda: shop.both(GOOD))
    shop.elect()
    await shop.run(3, lambda: shop.both(calls))
    number = await shop.apply(change, Watch="5s")
    if elects_again:
        shop.elect()
    await shop.run(21, lambda: shop.both(calls))
    watch = (await shop.get(f"change/{number}"))["Watch"]
    assert watch["Outcome"] == "in-doubt" and "had not yet measured" in watch["Reason"]


@GAPS
@pytest.mark.parametrize(("calls", "expected"), [(GOOD, "good"), ({}, "undone")])
async def test_late_reports_during_a_watch_are_no_outage(shop, gap, calls, expected):
    number = await watched(shop, ANY, Strict=True)
    await shop.run(3, lambda: shop.both(GOOD))
    gap(shop)
    await shop.run(10)
    assert await outcome(shop, number) == "watching"
    await shop.run(17, lambda: shop.both(calls))
    assert await outcome(shop, number) == expected


@GAPS
async def test_strict_watch_undoes_a_slow_callers_outage_also_after_a_gap(shop, gap):
    rates = cycle((1, 2))
    await shop.run(20, lambda: shop.both({200: next(rates)}))
    number = await shop.apply(NEW_PROTOCOL, Watch="15s", Strict=True)
    gap(shop)
    await shop.run(27)
    assert await outcome(shop, number) == "undone"


async def test_watch_with_lost_reports_does_not_pass(shop):
    number = await watched(shop, ANY)
    await shop.run(3, lambda: shop.aggregator.on_follower_report(ReportRequest(incomplete=["orders"])))
    await shop.run(14, lambda: shop.both(GOOD))
    assert await outcome(shop, number) == "in-doubt"


@pytest.mark.parametrize(
    ("was_used", "elects", "strict", "expected"),
    [
        (True, False, True, "in-doubt"),
        (True, True, True, "in-doubt"),
        (True, False, False, "unjudged"),
        (False, False, True, "unjudged"),
    ],
)
async def test_strict_watch_without_calls_passes_only_an_unused_service(
    shop, was_used, elects, strict, expected
):
    await shop.run(1, lambda: was_used and shop.both(GOOD))
    if elects:
        shop.elect()
    await shop.run(20)
    number = await shop.apply(ANY, Watch="5s", Strict=strict)
    await shop.run(7)
    assert await outcome(shop, number) == expected


async def test_silence_of_a_slow_caller_does_not_pass_beside_a_busy_one(shop):
    await shop.run(20, lambda: (shop.both(GOOD), shop.both({200: 1}, by="jobs-1")))
    number = await shop.apply(ANY, Watch="5s", Strict=True)
    await shop.run(12, lambda: shop.both(GOOD))
    assert await outcome(shop, number) == "in-doubt"


async def test_pause_of_a_slow_caller_that_has_succeeded_since_the_change_is_no_doubt(shop):
    async def call_slowly(seconds):
        for _ in range(seconds // 5):
            shop.both({200: 2}, by="jobs-1")
            await shop.run(5, lambda: shop.both(GOOD))

    await call_slowly(60)
    number = await shop.apply(ANY, Watch="50s")
    await call_slowly(30)
    await shop.run(22, lambda: shop.both(GOOD))
    assert await outcome(shop, number) == "good"


async def test_calls_from_a_peer_are_enough_to_pass_a_change(shop):
    await shop.apply(PEER_ALLOWED)
    await shop.run(20, lambda: shop.received(GOOD, by="web@west"))
    number = await shop.apply(LIMIT, Watch="15s", Strict=True)
    await shop.run(17, lambda: shop.received(GOOD, by="web@west"))
    assert await outcome(shop, number) == "good"


async def test_strict_watch_sees_failures_that_only_calls_from_a_peer_get(shop):
    def calls(statuses):
        shop.both(GOOD)
        shop.received(statuses, by="web@west")

    await shop.apply(PEER_ALLOWED)
    await shop.run(20, lambda: calls({200: 100}))
    number = await shop.apply(LIMIT, Watch="15s", Strict=True)
    await shop.run(17, lambda: calls({200: 90} | BAD))
    assert await outcome(shop, number) == "undone"


@pytest.mark.parametrize(("waits_s", "strict"), [(0, False), (20, True)])
async def test_new_leader_does_not_pass_the_end_of_an_export_that_the_log_knows_a_caller_of(
    shop, waits_s, strict
):
    link = {"id": str(uuid4()), "token_digest": bytes(32)}
    west = {"datacenter": "west", "trust_domain": "west.weft"}
    for body in (
        {"invite_peer": InvitePeer(name="west", expires_ms=2**62, **link)},
        {"redeem_peering_token": RedeemPeeringToken(peer_id=str(uuid4()), peer=west, **link)},
    ):
        await shop.registry._writer.propose(peering_command(**body))
    await shop.apply(PEER_ALLOWED, exports("orders"))
    await shop.run(2, lambda: shop.received(GOOD, by="web@west"))
    shop.elect()
    await shop.run(waits_s)
    number = await shop.apply(exports("stock"), Watch="5s", Strict=strict, Accept=list(INTENTS))
    await shop.run(17)
    assert await outcome(shop, number) == "in-doubt"


@pytest.mark.parametrize(
    ("calls", "strict", "expected"),
    [
        ({200: 17, 500: 3}, True, "in-doubt"),
        ({200: 17, 500: 3}, False, "in-doubt"),
        ({200: 17, 404: 3}, False, "in-doubt"),
        ({200: 39, 500: 1}, True, "good"),
    ],
)
async def test_few_earlier_calls_do_not_let_a_far_worse_change_pass(shop, calls, strict, expected):
    await shop.run(30, lambda: shop.both({200: 1}))
    number = await shop.apply(ANY, Watch="15s", Strict=strict)
    await shop.run(17, lambda: shop.both(calls))
    assert await outcome(shop, number) == expected
