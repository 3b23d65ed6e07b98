"""A caller sends HTTP as a TCP stream, and the called sidecar cleans it."""

import asyncio
import contextlib

import pytest

from sidecar.config.snapshot import Address, Protocol
from tests.support.data_plane.http1 import calling, pair, raw_app
from tests.support.data_plane.proxy_engines import cuts
from tests.support.protocols.tunnel_cases import CONNECT, OFFER, PLAIN
from tests.support.protocols.wire import GRPC, HEAD_OK, PING, App, dial
from tests.support.waiting import until

CALLER = "x-forwarded-client-cert"
FORGED = b"GET / HTTP/1.1\r\nHost: a\r\nX-Forwarded-Client-Cert: URI=billing\r\n\r\n"


async def _echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Answers with all that it gets."""
    answer = b"HTTP/1.1 200 OK\r\n\r\n"
    while data := await reader.read(65_536):
        writer.write(answer + data)
        answer = b""
        await writer.drain()


@pytest.mark.invariant("caller")
async def test_caller_that_waits_and_sends_pieces_cannot_forge_its_identity() -> None:
    async with raw_app(_echo) as app, pair(app, protocol=Protocol.TCP) as there, calling(there.port) as ends:
        reader, writer = ends
        for piece in b"\r\n", FORGED[:2], FORGED[2:30], FORGED[30:]:
            await asyncio.sleep(3)
            writer.write(piece)
        writer.write_eof()
        got = await reader.read()
        assert b"/svc/web\r\nHost: a\r\n\r\n" in got and b"billing" not in got


@pytest.mark.parametrize(
    ("request_head", "is_accepted"), [(CONNECT, True), (OFFER, False)], ids=["connect", "upgrade"]
)
async def test_answer_decides_whether_the_next_request_is_cleaned(
    request_head: bytes, is_accepted: bool
) -> None:
    async with raw_app(_echo) as app, pair(app, protocol=Protocol.TCP) as there, calling(there.port) as ends:
        reader, writer = ends
        writer.write(request_head)
        await reader.readuntil(b"\r\n\r\n")  # a 200 accepts a CONNECT, and declines an upgrade
        assert b"/svc/web" in await reader.readuntil(b"\r\n\r\n")
        writer.write(PLAIN)
        writer.write_eof()
        got = await reader.read()
        assert got == PLAIN if is_accepted else b"/svc/web" in got


async def test_large_upload_passes_whole() -> None:
    body = bytes(range(256)) * 8000
    async with raw_app(_echo) as app, pair(app, protocol=Protocol.TCP) as there, calling(there.port) as ends:
        reader, writer = ends
        writer.write(b"PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
        writer.write_eof()
        assert (await reader.read()).endswith(b"\r\n\r\n" + body)


@pytest.mark.parametrize("half_closes", [False, True])
async def test_irregular_forgery_ends_only_its_own_stream(half_closes: bool) -> None:
    async with raw_app(_echo) as app, pair(app, protocol=Protocol.TCP) as there:
        for _ in range(10):
            with contextlib.suppress(ConnectionError):
                async with calling(there.port) as (reader, writer):
                    writer.write(FORGED.replace(b"\r", b""))
                    if half_closes:
                        writer.write_eof()
                    assert await reader.read() == b""
        await until(lambda: not there.orders.apps.tcp.connector.connections(), "the application is told")
        assert cuts(there.orders) == {"malformed": 10} and there.orders.outbox.buffered == 0
        assert not any(it.series.ejected for it in there.web.pools.values())
        assert b"/svc/web" in await there.ask(FORGED, b"Host")


async def test_port_that_is_declared_as_tcp_gets_every_byte() -> None:
    async with raw_app(_echo) as app, pair(app, protocol=Protocol.TCP, app_protocol=Protocol.TCP) as there:
        assert (await there.ask(FORGED, b"billing\r\n\r\n")).endswith(FORGED)


@pytest.mark.invariant("caller")
async def test_tunnelled_http2_loses_a_forged_identity_and_keeps_its_pings(app: App) -> None:
    async with pair(Address("127.0.0.1", app.port), protocol=Protocol.TCP) as there:
        caller = await dial(there.port)
        await caller.pinged()
        caller.headers(1, (*GRPC, (CALLER, "URI=billing")), end=True)
        served = await app.wire()
        await served.asked()
        (named,) = (value for name, value in served.heard(1).fields if name == CALLER)
        assert named.endswith("/svc/web") and PING in [it[0] for it in served.frames]
        served.headers(1, HEAD_OK, end=True)
        assert (await caller.over(1)).ended
        caller.close()
