"""An operator's undo or rollback moves calls only to a destination that is known to serve, unless forced."""

import pytest

from tests.registry.rollouts.way_back.shop import BAD, lose_agent, resolver, stop, subscribed
from tests.registry.rollouts.way_back.test_rollback import rolled_back, run_canary, start_canary
from tests.registry.rollouts.way_back.test_undo import harmful
from tests.support.control_plane.changes import intentions


async def begin(shop, command):
    """Moves calls to v2, and returns the path that takes them back."""
    if command == "undo":
        return f"/v1/mesh/undo/{await shop.apply(resolver('v2'))}"
    await start_canary(shop)
    return f"/v1/mesh/canary/{command}/orders"


COMMANDS = pytest.mark.parametrize("command", ["undo", "rollback", "abort"])


@COMMANDS
@pytest.mark.parametrize("lose", [stop, lose_agent])
async def test_way_back_to_lost_version_needs_force(shop, command, lose):
    path = await begin(shop, command)
    await lose(shop, "v1")
    entries = await shop.get("entries")
    status, text, *_ = await shop.call("PUT", path)
    assert status == 409 and "has no healthy instance" in text and "--force" in text
    assert await shop.get("entries") == entries
    await shop.told("PUT", path, {"Force": True})
    assert await shop.get("entries") != entries


@COMMANDS
async def test_way_back_that_the_leader_has_reversed_needs_force(shop, command):
    if command == "undo":
        await harmful(shop, resolver("v2"))
        await shop.run(13, lambda: shop.both(BAD))
        path = f"/v1/mesh/undo/{(await shop.get('changes'))[0]['Number']}"
    else:
        await rolled_back(shop)
        await run_canary(shop, 13, lambda: shop.both(BAD, target="v1.orders"))
        path = f"/v1/mesh/canary/{command}/orders"
    entries = await shop.get("entries")
    status, text, *_ = await shop.call("PUT", path)
    assert status == 409 and "callers fared worse" in text and "--force" in text
    assert await shop.get("entries") == entries
    await shop.told("PUT", path, {"Force": True})
    assert await shop.get("entries") != entries


@COMMANDS
async def test_way_back_is_open_if_only_the_agent_is_lost(shop, command):
    path = await begin(shop, command)
    await lose_agent(shop, "v1")
    with subscribed(shop, "v1"):
        assert (await shop.call("PUT", path))[0] == 200


@COMMANDS
async def test_way_back_is_open_if_neither_version_serves(shop, command):
    path = await begin(shop, command)
    await stop(shop, "v1")
    await stop(shop, "v2")
    assert (await shop.call("PUT", path))[0] == 200


@pytest.mark.parametrize("before", [{"jobs": "deny"}, {}], ids=["restores a deny", "removes an allow"])
async def test_undo_that_takes_access_away_is_never_refused(shop, before):
    await shop.apply(intentions(web="allow", **{"*": "deny"}, **before))
    entries = await shop.get("entries")
    number = await shop.apply(resolver("v2"), intentions(web="allow", jobs="allow", **{"*": "deny"}))
    await stop(shop, "v1")
    await shop.told("PUT", f"/v1/mesh/undo/{number}")
    assert await shop.get("entries") == entries
