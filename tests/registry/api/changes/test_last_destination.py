"""An instance may go, or change its labels, unless live calls would find no other."""

import pytest

from tests.registry.api.changes.test_watch import GOOD
from tests.support.control_plane.changes import entry, intentions
from tests.support.control_plane.registry import service
from tests.support.refusals import id_in

BOTH = "id=orders-1&id=orders-2"


async def ask(shop, query):
    status, *_, text = await shop.call("GET", f"/v1/impact/instances?{query}")
    return status, text


async def test_only_the_last_instance_of_a_called_service_needs_the_id(shop):
    assert (await ask(shop, BOTH))[0] == 200, "nobody calls it"
    await shop.run(5, lambda: shop.both(GOOD))
    for harmless in "id=orders-1", "id=stock-1&id=stock-2", "id=unknown", f"{BOTH}&stays&tag=new":
        assert (await ask(shop, harmless))[0] == 200, harmless
    status, text = await ask(shop, BOTH)
    assert status == 409 and "calls from web to orders would find no instance" in text
    await shop.run(5, lambda: shop.both(GOOD, by="jobs-1"))
    assert (await ask(shop, f"{BOTH}&accept={id_in(text)}"))[0] == 200, "the id does not cover traffic"


async def test_caller_that_is_denied_now_does_not_count(shop):
    await shop.run(5, lambda: shop.both(GOOD))
    await shop.apply(intentions(web="deny"))
    assert (await ask(shop, BOTH))[0] == 200


async def test_caller_that_has_left_does_not_count(shop):
    await shop.run(5, lambda: shop.both(GOOD))
    for instance in "web-1", "web-2":
        await shop.told("PUT", f"/v1/agent/service/deregister/{instance}")
    assert (await ask(shop, BOTH))[0] == 200


@pytest.mark.parametrize(("label", "status"), [("version=v1", 200), ("version=v2", 409)])
async def test_last_instance_keeps_the_label_that_routes_select(shop, label, status):
    await shop.told(
        "PUT", "/v1/agent/service/register", service("orders", ID="orders-1", Meta={"version": "v1"})
    )
    subsets = {"v1": {"Filter": "Service.Meta.version == v1"}}
    await shop.apply(entry("resolver", DefaultSubset="v1", Subsets=subsets))
    await shop.run(5, lambda: shop.both(GOOD))
    assert (await ask(shop, f"id=orders-1&stays&meta={label}"))[0] == status
