"""The clients of inner traffic, with every proxy variable set."""

import asyncio

import grpc
import pytest

from tests.support.identity.key_server import OUTSIDE_NAME
from weft.kernel.outgoing.blocking_sessions import inner_session
from weft.kernel.outgoing.channels import open_channel
from weft.kernel.outgoing.sessions import open_session

pytestmark = pytest.mark.real_time

PATIENCE_S = 20.0


async def test_aiohttp_session_is_direct_and_trusts_machine(server, proxy):
    async with open_session() as session, session.get(f"https://{OUTSIDE_NAME}:{server.port}") as response:
        assert await response.read() == b"{}"
    assert not proxy.asked


async def test_requests_session_is_direct_and_trusts_machine(server, proxy):
    def get():
        with inner_session() as session:
            return session.get(f"https://{OUTSIDE_NAME}:{server.port}", timeout=PATIENCE_S).content

    assert await asyncio.to_thread(get) == b"{}"
    assert not proxy.asked


async def test_grpc_channels_are_direct(proxy):
    server = grpc.aio.server()
    target = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    await server.start()
    try:
        async with asyncio.timeout(PATIENCE_S), open_channel(target, None) as channel:
            await channel.channel_ready()
    finally:
        await server.stop(None)
    assert not proxy.asked
