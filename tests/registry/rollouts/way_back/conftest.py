import pytest

from tests.registry.rollouts.way_back.shop import GOOD, INSTANCES, resolver
from tests.support.control_plane.changes import running_shop
from tests.support.control_plane.registry import service


@pytest.fixture
async def shop():
    async with running_shop() as shop:
        for version, name in INSTANCES.items():
            definition = service("orders", ID=name, Meta={"version": version})
            definition["Connect"]["SidecarService"]["Checks"] = []
            await shop.told("PUT", "/v1/agent/service/register", definition)
        await shop.apply(resolver("v1"))
        await shop.run(20, lambda: shop.both(GOOD))
        yield shop
