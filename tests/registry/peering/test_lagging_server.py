"""A server that has fallen behind sends peers to another one."""

import asyncio

import pytest

from registry.peering.errors import LinkBroken
from tests.support.control_plane.peering import hand_driven


async def test_server_that_is_behind_refuses_a_stream_without_waiting_for_its_log(west):
    async with hand_driven(west) as dial:
        west.registry.log.read_index = asyncio.Event().wait
        west.registry._admission.is_behind = True
        with pytest.raises(LinkBroken, match="fallen behind"):
            await dial()
