"""Callers that speak HTTP/1.1 to an upstream that is declared to speak HTTP/2."""

import pytest

from sidecar.config.snapshot import Address, Protocol
from tests.support.data_plane.http1 import aiohttp_app, pair
from tests.support.protocols.wire import EchoApp, dial

GET = b"GET /seen HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"


@pytest.mark.parametrize("protocol", [Protocol.HTTP2, Protocol.GRPC])
async def test_http1_client_of_http2_upstream_is_served(protocol: Protocol) -> None:
    async with aiohttp_app() as app, pair(app, protocol=protocol, app_protocol=Protocol.HTTP) as there:
        assert (await there.ask(GET)).startswith(b"HTTP/1.1 200 OK\r\n")
    echo = EchoApp()
    await echo.start()
    app = Address("127.0.0.1", echo.port)
    async with pair(app, protocol=protocol, app_protocol=Protocol.HTTP2) as there:
        assert (await there.ask(GET)).startswith(b"HTTP/1.1 200 OK\r\n")
    echo.close()


async def test_non_http_client_of_http2_upstream_gets_goaway() -> None:
    async with aiohttp_app() as app, pair(app, protocol=Protocol.HTTP2) as there:
        wire = await dial(there.port, first=b"SSH-2.0-OpenSSH_9.2\r\n")
        await wire.goaway(1)
