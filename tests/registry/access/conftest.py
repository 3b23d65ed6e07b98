"""The fixture `site`: a machine that is an agent, or the server itself."""

from contextlib import AsyncExitStack

import pytest

from tests.registry.access.machine_site import Site
from tests.support.control_plane.acl_registry import guarded_registry
from tests.support.control_plane.local_agent import quick_leases


@pytest.fixture(params=["agent", "server"])
async def site(request, tmp_path):
    with quick_leases():
        async with guarded_registry(tmp_path / "server") as server, AsyncExitStack() as agents:
            found = Site(server, server, server.client.registry.node, tmp_path, agents)
            if request.param == "agent":
                await found.start_agent()
            yield found
