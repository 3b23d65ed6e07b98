"""A proxy leaves a server whose event loop is silent, although gRPC's threads keep the connection alive."""

import asyncio
from contextlib import AsyncExitStack, suppress

import pytest

from tests.support.data_plane.fake_registry import FakeRegistry
from weft.mesh_client import heartbeats
from weft.mesh_client.errors import RegistryUnreachable
from weft.mesh_client.heartbeats import Watchdog
from weft.mesh_client.session import Session
from weft.pb.mesh.v1 import mesh_pb2 as pb


async def seconds_until_fired(watchdog, within_s=600, can_move=True):
    now = asyncio.get_running_loop().time
    began = now()
    with suppress(TimeoutError):
        async with asyncio.timeout(within_s):
            await watchdog.wait_for_silence(lambda: asyncio.sleep(0, can_move))
            return round(now() - began)


def opened(heartbeat_ms):
    watchdog = Watchdog(0)
    watchdog.on_open()
    watchdog.on_message(heartbeat_ms)
    return watchdog


@pytest.mark.parametrize(("failed", "seconds"), [(0, 9), (1, 17), (100, 129)])
async def test_wait_for_a_busy_server_grows_with_each_failed_opening(failed, seconds):
    assert await seconds_until_fired(Watchdog(failed)) == seconds


@pytest.mark.parametrize(("heartbeat_ms", "seconds"), [(3000, 11), (25_000, 33), (0, None)])
async def test_server_says_how_long_it_may_be_silent(heartbeat_ms, seconds):
    assert await seconds_until_fired(opened(heartbeat_ms)) == seconds


async def test_proxy_stays_with_the_only_server():
    assert await seconds_until_fired(opened(3000), can_move=False) is None


async def test_proxy_does_not_blame_the_server_for_its_own_delays(virtual_clock):
    watchdog = opened(3000)
    asyncio.get_running_loop().call_later(1, virtual_clock.advance, 60)
    assert await seconds_until_fired(watchdog, within_s=66) is None
    watchdog.is_listening = False
    assert await seconds_until_fired(watchdog) is None


class HungRegistry(FakeRegistry):
    first = ()

    async def Subscribe(self, request_iterator, context):
        for it in self.first:
            yield it
        await asyncio.Event().wait()


@pytest.mark.parametrize("first", [(), (pb.Delta(heartbeat_ms=1),)], ids=["at once", "later"])
async def test_subscription_ends_when_the_servers_event_loop_hangs(monkeypatch, first):
    monkeypatch.setattr(heartbeats, "TICK_S", 0.01)
    monkeypatch.setattr(heartbeats, "GRACE_S" if first else "OPENING_S", 0.1)
    async with AsyncExitStack() as stack:
        registry = HungRegistry()
        registry.first = first
        await registry.start()
        stack.push_async_callback(registry.stop)
        session = Session(registry.credential, [f"127.0.0.1:{registry.port}", "127.0.0.1:1"])
        stack.push_async_callback(session.close)
        with pytest.raises(RegistryUnreachable, match="does not respond"):
            await session.subscribe(pb.Hello(), pytest.fail)
