from contextlib import AsyncExitStack

import aiohttp
import pytest

from tests.support.control_plane.registry import running_registry
from tests.traffic.traffic_mesh import TrafficMesh


@pytest.fixture
async def mesh(tmp_path, virtual_clock):
    async with running_registry() as client, AsyncExitStack() as stack:
        made = TrafficMesh(client, tmp_path, stack)
        made.http = await stack.enter_async_context(aiohttp.ClientSession(timeout=aiohttp.ClientTimeout()))
        yield made
        assert virtual_clock.is_virtual
