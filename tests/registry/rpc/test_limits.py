"""Limits of the gRPC face: rates, and calls under way."""

import asyncio
import contextlib
import time

import grpc
import pytest

from registry.limits.refusals import Limit
from registry.limits.settings import LimitSettings, Mode, RequestRates
from registry.rpc import server
from tests.registry.rpc.callers import call
from tests.support.control_plane.mesh_streams import Sidecar
from tests.support.control_plane.registry import running_registry
from tests.support.waiting import until

WEB: dict[str, object] = {"Name": "web", "Connect": {"SidecarService": {"Checks": []}}}
REVOKE = "/weft.registration.v1.Registration/RevokeCredential"


async def test_calls_over_rate_limit_get_resource_exhausted() -> None:
    rates = RequestRates(Mode.ENFORCING, source_write=0.2)
    async with running_registry(limits=LimitSettings(rates=rates)) as client:
        codes = [(await call(client, REVOKE))[0] for _ in range(3)]
        assert codes == [grpc.StatusCode.NOT_FOUND] * 2 + [grpc.StatusCode.RESOURCE_EXHAUSTED]
        assert client.registry.limits.counts()[Limit.SOURCE_WRITE_RATE] == 1


async def test_concurrent_calls_per_source_are_limited_and_slots_are_released(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("registry.limits.settings.GRPC_CALLS_PER_SOURCE_MAX", 2)
    async with running_registry() as client:
        credential = await client.credential(WEB)
        calls = client.registry.limits.calls
        async with client.channel() as channel:
            first, second = [await Sidecar(channel, credential.metadata()).hello() for _ in range(2)]
            await asyncio.gather(first.delta(), second.delta())
            third = await Sidecar(channel, credential.metadata()).hello()
            assert await third.ended() is grpc.StatusCode.RESOURCE_EXHAUSTED
            first.call.cancel()
            await until(lambda: calls.total == 1)
            fourth = await Sidecar(channel, credential.metadata()).hello()
            await fourth.delta()
        await until(lambda: calls.total == 0)
        assert client.registry.limits.counts()[Limit.GRPC_CALLS_OF_SOURCE] == 1


async def test_calls_that_pile_up_at_a_busy_server_are_not_cancelled() -> None:
    async with running_registry() as client:
        trust = grpc.ssl_channel_credentials(client.registry.registry_ca_pem.encode())
        own_connection = [("grpc.use_local_subchannel_pool", 1)]
        with contextlib.ExitStack() as stack:
            calls = []
            for _ in range(15):  # the server's event loop stands still meanwhile
                channel = stack.enter_context(
                    grpc.secure_channel(client.registry.grpc, trust, own_connection)
                )
                calls += [channel.unary_unary("/unknown.Service/Method").future(b"") for _ in range(100)]
            time.sleep(0.3)  # noqa: ASYNC251
            codes = await asyncio.to_thread(lambda: {waiting.code() for waiting in calls})
    assert codes == {grpc.StatusCode.UNIMPLEMENTED}


def with_option(monkeypatch: pytest.MonkeyPatch, name: str, value: int) -> None:
    """One of the listener's options with another value, which it must have had before."""
    options = dict(server._OPTIONS)
    assert name in options
    monkeypatch.setattr(server, "_OPTIONS", tuple((options | {name: value}).items()))


async def test_connections_over_limit_are_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    with_option(monkeypatch, "grpc.max_allowed_incoming_connections", 1)
    async with running_registry() as client:
        credential = await client.credential(WEB)
        async with client.channel() as channel:
            first = await Sidecar(channel, credential.metadata()).hello()
            await first.delta()
            host, _, port = client.registry.grpc.partition(":")
            reader, writer = await asyncio.open_connection(host, int(port))
            async with asyncio.timeout(20):
                assert await hung_up(reader)
            writer.close()
            await client.register({"Name": "orders"})  # who was there first goes on


async def test_handshake_timeout_closes_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    with_option(monkeypatch, "grpc.server_handshake_timeout_ms", 100)
    async with running_registry() as client:
        host, _, port = client.registry.grpc.partition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        async with asyncio.timeout(20):
            assert await hung_up(reader)
        writer.close()


async def hung_up(reader: asyncio.StreamReader) -> bool:
    """Once the other end has closed the connection, without a word."""
    try:
        return await reader.read() == b""
    except ConnectionResetError:
        return True
