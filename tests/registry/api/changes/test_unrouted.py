"""Which instances the routes leave out, and whether calls fail meanwhile."""

import pytest

from tests.support.control_plane.changes import entry
from tests.support.control_plane.registry import service
from tests.support.waiting import until

SUBSETS = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2", "v3")}
HTTP = entry("defaults", Protocol="http")
TO_V2 = {"Service": "orders", "ServiceSubset": "v2"}
NO_ROUTE = "no route leads to it"


def resolver(default="v1", **fields):
    return entry("resolver", DefaultSubset=default, Subsets=SUBSETS, **fields)


def splitter(**weights):
    return entry("splitter", Splits=[{"Weight": it, "ServiceSubset": name} for name, it in weights.items()])


def router(**fields):
    return entry("router", Routes=[{"Match": {"HTTP": {"PathPrefix": "/beta"}}, **fields}])


def failover(*subsets):
    return {"*": {"Targets": [{"ServiceSubset": name} for name in subsets]}}


@pytest.fixture
async def orders(shop):
    """orders-1 has the version v1, and orders-2 has v2."""
    for number in 1, 2:
        row = service("orders", ID=f"orders-{number}", Meta={"version": f"v{number}"})
        await shop.told("PUT", "/v1/agent/service/register", row)
    return shop


async def left_out(shop, query="", **options):
    rows = await shop.get(f"unrouted/orders{query}", **options)
    return {row["ID"]: (row["Reason"], *row["Unserved"]) for row in rows}


async def write(shop, *entries):
    for it in (HTTP, *entries):
        await shop.told("PUT", "/v1/config", it)


async def take_out(shop, instance):
    await shop.told("PUT", f"/v1/agent/service/maintenance/{instance}?enable=true")


@pytest.mark.parametrize(
    ("entries", "reason"),
    [
        ([], None),
        ([resolver()], NO_ROUTE),
        ([resolver(), splitter(v1=99, v2=1)], None),
        ([resolver(), splitter(v1=100, v2=0)], "its split has the weight 0"),
        ([resolver(Failover=failover("v2"))], "it is only a failover"),
        ([resolver(), router(Destination=TO_V2)], None),
        ([resolver(), router(Destination={"Mirrors": [TO_V2]})], None),
        ([resolver(), entry("resolver", "legacy", Redirect=TO_V2)], None),
    ],
    ids=["plain", "default", "split", "weight 0", "fail-over", "route", "mirror", "another service"],
)
async def test_instance_beside_one_that_serves(orders, entries, reason):
    await write(orders, *entries)
    assert await left_out(orders) == ({"orders-2": (reason,)} if reason else {})


async def test_leftover_default_subset_leaves_the_calls_unserved(orders):
    await write(orders, resolver("v3"))
    assert await left_out(orders) == dict.fromkeys(
        ["orders-1", "orders-2"], (NO_ROUTE, "subset v3 of orders")
    )


async def test_instances_own_health_does_not_count(orders):
    await write(orders, resolver())
    await take_out(orders, "orders-1")
    assert await left_out(orders) == {"orders-2": (NO_ROUTE, "subset v1 of orders")}


async def test_fail_over_gets_calls_once_the_earlier_choices_cannot_serve(orders):
    await write(orders, resolver(Failover=failover("v3", "v2")))
    await take_out(orders, "orders-1")
    assert await left_out(orders) == {}


async def test_special_route_does_not_hide_that_the_other_calls_are_unserved(orders):
    await write(orders, resolver(), router(Destination=TO_V2))
    await take_out(orders, "orders-1")
    assert await left_out(orders) == {"orders-2": ("", "subset v1 of orders")}


async def test_unserved_share_counts_only_against_an_instance_without_one(orders):
    await write(orders, resolver(), splitter(v1=50, v3=50))
    assert await left_out(orders) == {"orders-2": (NO_ROUTE, "subset v3 of orders")}


async def test_canary_of_a_version_holds_back_the_new_instance_and_then_the_loser(orders):
    await take_out(orders, "orders-2")
    await write(orders, entry("canary", Version="v2", Steps=[10, 100], Interval="1m"))
    assert await left_out(orders) == {"orders-2": ("its canary gives it no share yet",)}
    await orders.told("PUT", "/v1/agent/service/maintenance/orders-2?enable=false")

    async def has_share():
        return not await left_out(orders)

    await until(has_share, "the first step begins")
    await orders.told("PUT", "/v1/mesh/canary/promote/orders")
    assert await left_out(orders) == {"orders-1": ("its version has lost a canary",)}
    await take_out(orders, "orders-2")
    assert await left_out(orders) == {}


async def test_instance_without_a_port_is_not_listed(orders):
    await orders.told("PUT", "/v1/agent/service/register", service("orders", ID="migration", Port=0))
    await write(orders, resolver())
    assert (await left_out(orders)).keys() == {"orders-2"}


async def test_sidecar_asks_only_for_itself(orders):
    await write(orders, resolver("v3"))
    (row, _) = await orders.get("unrouted/orders")
    for instance, listed in ("orders-2", {"orders-2"}), ("stock-1", set()), ("unknown", set()):
        query = f"?instance=dc1/{row['Node']}/{instance}"
        assert (await left_out(orders, query)).keys() == listed


async def test_token_learns_nothing_of_another_services_health(orders):
    await write(
        orders, entry("defaults", "gone", Protocol="http"), entry("resolver", Redirect={"Service": "gone"})
    )
    assert (await left_out(orders))["orders-1"] == (NO_ROUTE, "gone")
    token = await orders.secret('service "orders" { policy = "read" } node_prefix "" { policy = "read" }')
    assert (await left_out(orders, token=token))["orders-1"] == (NO_ROUTE,)
