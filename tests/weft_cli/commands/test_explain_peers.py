"""`weft explain` across the border, against two peered registries."""

import json

import pytest

from registry.catalog.tables.peer_health import health_of
from tests.support.control_plane.peering import export, imported, join
from tests.support.control_plane.registry import running_registry
from tests.support.waiting import until
from tests.weft_cli.commands.explaining import Pair, explain, pair, register, register_mesh_gateway, says

__all__ = ["explain", "pair"]  # fixtures


async def test_explain_reports_each_missing_peering_step(pair: Pair, explain) -> None:
    east, west = pair
    assert "west does not export orders" in await explain(east, "web", "orders@west")
    assert "does not list orders for east" in await explain(west, "web@east", "orders")
    await export(west, "east", "orders")
    await imported(east, "west", "orders")
    told = await explain(east, "web", "orders@west")
    for line in (
        "the data is current",
        "calls go directly",
        "1 of 1 instance",
        "weft explain web@PEER orders",
    ):
        assert line in told
    assert "no intention names this service of east" in await explain(west, "web@east", "orders")
    await west.put("/v1/connect/intentions/exact?source=web@east&destination=orders", {"Action": "allow"})
    assert "orders allows the request" in await explain(west, "web@east", "orders")
    assert "no established peering north" in await explain(west, "web@north", "orders", code=1)


@pytest.mark.system
async def test_explain_shows_failover_shares_and_stale_imports(explain) -> None:
    async with running_registry() as east:
        async with running_registry() as west:
            await register(west, "orders")
            await join(east, west)
            await export(west, "east", "orders")
            await imported(east, "west", "orders")
        await until(lambda: not health_of(east.registry.log.view(), "west").is_live)
        failover = {"*": {"Targets": [{"Peer": "west"}]}}
        await east.put("/v1/config", {"Kind": "service-resolver", "Name": "orders", "Failover": failover})
        await register(east, "web")
        for number, status in enumerate(("passing", "critical", "critical")):
            await register(east, f"orders-{number}", status)
        told = await explain(east, "web", "orders")
    assert "66.67 % go to orders.default.default.external.west" in told
    assert "old, because the stream is down" in told


WEST, NORTH = (f"orders.default.default.external.{it}" for it in ("west", "north"))
BOTH = [{"Peer": "west"}, {"Peer": "north"}]
ABROAD = [{"Service": f"orders-{it}"} for it in ("west", "north")]


@pytest.mark.parametrize(
    ("entry", "lines"),
    [
        (
            {"Kind": "service-resolver", "Failover": {"*": {"Targets": BOTH}}},
            [f"fails over to {WEST}", f"would fail over to {NORTH}"],
        ),
        (
            {"Kind": "service-splitter", "Splits": [it | {"Weight": 50} for it in ABROAD]},
            [f"50 % of requests go to {WEST}", f"50 % of requests go to {NORTH}"],
        ),
        (
            {
                "Kind": "service-router",
                "Routes": [{"Destination": {"Mirrors": [it | {"Percent": 10} for it in ABROAD]}}],
            },
            [f"mirrored to {WEST}", f"mirrored to {NORTH}"],
        ),
    ],
)
async def test_explain_shows_steps_for_every_peer(pair: Pair, explain, entry: dict, lines: list[str]) -> None:
    east, west = pair
    await east.put("/v1/config", {"Kind": "proxy-defaults", "Config": {"protocol": "http"}})
    async with running_registry() as north:
        await register(north, "orders-north")
        await join(east, north, ("east", "north"))
        for name, owner in (("west", west), ("north", north)):
            await export(owner, "east", "orders")
            await imported(east, name, "orders")
            redirect = {"Redirect": {"Service": "orders", "Peer": name}}
            await east.put("/v1/config", {"Kind": "service-resolver", "Name": f"orders-{name}", **redirect})
        await east.put("/v1/config", entry | {"Name": "orders"})
        told = await explain(east, "web", "orders")
        document = json.loads(await explain(east, "web", "orders", "--format=json"))
    for line in (*lines, "- orders at ", "- orders-north at "):
        assert line in told
    for peer, target in (("west", WEST), ("north", NORTH)):
        assert f"orders@{peer} is imported, and the data is current" in told
        assert told.count(f"the decision of orders@{peer} is not known") == 1
        assert [it["Takes"] for it in document["Targets"][target]["Instances"]] == [True]
    assert told.index("the decision of orders@west") < told.index("- orders-north at ")
    assert {it["Peer"] for it in document["Crossings"]} == {"west", "north"}


async def test_the_gateways_of_both_clusters_are_shown(pair: Pair, explain) -> None:
    east, west = pair
    await export(west, "east", "orders")
    await register_mesh_gateway(east, "192.0.2.1")
    for status, line in (
        ("critical", "west has no healthy mesh gateway"),
        ("passing", "192.0.2.2 port 8444"),
    ):
        await register_mesh_gateway(west, "192.0.2.2", status)
        await says(explain, line, east, "web", "orders@west")


@pytest.mark.invariant("exports")
async def test_consul_service_cannot_be_exported() -> None:
    async with running_registry() as client:
        entry = {
            "Kind": "exported-services",
            "Services": [{"Name": "consul", "Consumers": [{"Peer": "east"}]}],
        }
        status, _, said = await client.call("PUT", "/v1/config", entry)
    assert (status, b"never exported" in said) == (400, True)
