"""The leader runs a canary of a version, and ends its routing once the losers are gone."""

import asyncio

import pytest

from registry.rollouts.canary.losers import MEMORY_S, RESTART_S, Losers
from tests.support.control_plane.canaries import V2, bad, canary, ended, write
from tests.support.control_plane.registry import running_registry
from tests.support.waiting import until
from weft.protocol.supervised import APPLICATION_CHECK

CANARY = {"Kind": "service-canary", "Name": "orders", "Version": "1.5", "Steps": [10, 100], "Interval": "1m"}
A, B = ("vm1", "orders"), ("vm2", "orders")


async def deploy(client, number, version):
    row = {"Name": "orders", "ID": f"orders-{number}", "Port": number, "Meta": {"version": version}}
    await client.register(row | {"Connect": {"SidecarService": {"Checks": []}}})


async def is_plain(client):
    return (await client.get("/v1/discovery-chain/orders"))["Chain"]["Default"]


async def status(client):
    return (await canary(client))["Status"]


async def first_step(client):
    for number in 1, 2:
        await deploy(client, number, "1.4")
    await write(client, CANARY)
    await asyncio.sleep(3)
    assert (await canary(client))["Live"]["Next"] == "1.5 has no healthy instance; the instances have 1.4"
    await deploy(client, 1, "1.5")
    await asyncio.sleep(3)
    assert (await canary(client))["Weight"] == 10


def fail_calls(client):
    sent = V2._replace(target="canary-1-5.orders.default.default.dc1")
    got = sent._replace(inbound=True, route="", reporter="dc1/n1/orders-1")
    client.registry.aggregator.add_calls(iter([(sent, bad()), (got, bad())] * 4))


async def test_rollback_says_that_the_bad_version_still_serves_if_no_other_can():
    async with running_registry() as client:
        await first_step(client)
        await client.put("/v1/agent/service/maintenance/orders-2?enable=true")
        fail_calls(client)
        assert "it still gets calls" in (await ended(client, "rolled-back"))["History"][-1]["Reason"]


async def test_bad_version_is_rolled_back_and_leaves_no_routing_once_it_is_replaced():
    async with running_registry() as client:
        await first_step(client)
        fail_calls(client)
        assert (await ended(client, "rolled-back"))["Losers"] == ["1.5"]
        await asyncio.sleep(5)
        assert not await is_plain(client)
        await deploy(client, 1, "1.5.1")
        await until(lambda: is_plain(client), "the routing is gone")
        await deploy(client, 1, "1.5")  # by a plain deploy
        await asyncio.sleep(5)
        assert await is_plain(client) and (await status(client))["Phase"] == "rolled-back"


async def test_edit_of_the_splitter_does_not_end_it_and_a_promotion_can_be_rolled_back():
    async with running_registry() as client:
        await first_step(client)
        await write(client, {"Kind": "service-splitter", "Name": "orders", "Splits": [{"Weight": 100}]})
        await asyncio.sleep(3)
        await client.put("/v1/mesh/canary/promote/orders")
        assert (await status(client))["Losers"] == ["1.4"]
        await client.put("/v1/mesh/canary/rollback/orders")
        assert (await status(client))["Losers"] == ["1.5"]


async def test_job_under_the_services_name_is_no_loser():
    async with running_registry() as client:
        await first_step(client)
        check = {"CheckID": "service:migration", "Name": APPLICATION_CHECK, "TTL": "1h"}
        await client.register(
            {"Name": "orders", "ID": "migration", "Check": check, "Connect": {"SidecarService": {}}}
        )
        await client.put("/v1/mesh/canary/promote/orders")
        assert (await status(client))["Losers"] == ["1.4"]


async def test_promotion_is_not_rolled_back_to_a_version_that_is_gone():
    async with running_registry() as client:
        await first_step(client)
        await client.put("/v1/mesh/canary/promote/orders")
        await deploy(client, 2, "1.5")
        await until(lambda: is_plain(client), "the routing is gone")
        with pytest.raises(AssertionError, match="no healthy instance"):
            await client.put("/v1/mesh/canary/rollback/orders")


async def test_canary_whose_version_comes_too_late_ends_and_still_keeps_calls_from_it():
    async with running_registry() as client:
        await deploy(client, 1, "1.4")
        await write(client, CANARY, Interval="1s")
        await asyncio.sleep(15)
        assert (await status(client))["Phase"] == "running"  # a deploy may take longer than ten intervals
        await write(client, CANARY, Interval="1s", Patience="5s")
        assert "1.5 has no healthy instance" in (await ended(client, "rolled-back"))["History"][-1]["Reason"]
        await deploy(client, 2, "1.5")
        assert (await status(client))["Losers"] == ["1.5"]


async def test_version_without_an_instance_cannot_be_promoted_and_loses_before_it_lands():
    async with running_registry() as client:
        await deploy(client, 1, "1.4")
        await write(client, CANARY)
        with pytest.raises(AssertionError, match="has no instance of"):
            await client.put("/v1/mesh/canary/promote/orders")
        await client.put("/v1/mesh/canary/abort/orders")
        await asyncio.sleep(2 * RESTART_S)
        assert (await status(client))["Losers"] == ["1.5"]


def test_rejected_version_that_had_crashed_loses_when_it_returns():
    losers = Losers(0, "bad")
    assert losers.remaining(["bad"], {B: "good"}, 1) == ("bad",)
    assert losers.remaining(["bad"], {B: "good"}, RESTART_S) == ()
    assert losers.remaining([], {A: "bad", B: "good"}, 60) == ("bad",)


def test_rejected_version_that_never_comes_is_forgotten():
    losers = Losers(0, "bad", is_awaited=True)
    assert losers.remaining(["bad"], {B: "good"}, MEMORY_S - 1) == ("bad",)
    assert losers.remaining(["bad"], {B: "good"}, MEMORY_S + 1) == ()
    assert not losers


def test_loser_that_reboots_loses_again_unless_it_stays_away():
    losers = Losers(0)
    assert losers.remaining(["bad"], {A: "bad", B: "good"}, 5000) == ("bad",)
    assert losers.remaining(["bad"], {B: "good"}, 5001) == ()
    assert losers.remaining([], {A: "bad", B: "good"}, 5100) == ("bad",)
    assert losers.remaining(["bad"], {B: "good"}, 5101 + MEMORY_S) == ()
    assert losers.remaining([], {A: "bad", B: "good"}, 5102 + MEMORY_S) == ()


def test_losers_that_are_all_that_runs_are_forgiven_after_a_while():
    losers = Losers(0)
    assert losers.remaining(["old"], {A: "old", B: "old"}, MEMORY_S) == ("old",)
    assert losers.remaining(["old"], {A: "old", B: "old"}, MEMORY_S + 1) == ()
    assert not losers
