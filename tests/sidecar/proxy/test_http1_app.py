"""The application's side of HTTP/1.1: what it speaks, its connections, and what becomes of a broken one."""

import asyncio
import contextlib
import dataclasses
import socket
from collections.abc import Awaitable, Callable
from functools import partial

import pytest
import uvloop

from sidecar.config.snapshot import Address, Protocol
from sidecar.proxy.dial import FULL_BACKLOG_PAUSE_S
from tests.support.data_plane.http1 import aiohttp_app, pair, raw_app
from tests.support.protocols.wire import EchoApp
from tests.support.waiting import until

GET = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
LAST = b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
Answering = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


def _answering(*answers: bytes, then_close: bool = False) -> Answering:
    """An application that gives these answers on each connection, one per request."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for answer in answers:
            await reader.readuntil(b"\r\n\r\n")
            writer.write(answer)
        if not then_close:
            await reader.read()

    return serve


async def test_app_protocol_is_detected_and_cached() -> None:
    async with aiohttp_app() as app, pair(app) as there:
        assert b" 200 " in await there.ask(b"GET /seen HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        assert there.orders.apps.detected is Protocol.HTTP
    echo = EchoApp()
    await echo.start()
    async with pair(Address("127.0.0.1", echo.port)) as there:
        await there.ask(LAST)
        assert there.orders.apps.detected is Protocol.HTTP2
    echo.close()


async def test_detected_protocol_is_reset_when_app_is_unreachable() -> None:
    """It may come back as another program."""
    async with raw_app(_answering(OK, then_close=True)) as app, pair(app) as there:
        assert b" 200 " in await there.ask(LAST)
    async with pair(Address("127.0.0.1", 1)) as there:
        there.orders.apps.detected = Protocol.HTTP
        assert b" 503 " in await there.ask(LAST)
        assert there.orders.apps.detected is Protocol.UNKNOWN


async def test_connections_are_kept_and_used_again() -> None:
    async with raw_app(_answering(*[OK] * 10)) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        for _ in range(5):
            assert b" 200 " in await there.ask(LAST)
        assert len(there.orders.apps.http1.connector.connections()) == 1


async def test_per_request_uncached_headers_reach_app() -> None:
    async with aiohttp_app() as app, pair(app, app_protocol=Protocol.HTTP) as there:
        for more in ("", "x-request-id: 1\r\n", "x-request-id: 2\r\n", "x-user: ada\r\n", ""):
            found = await there.ask(
                f"GET /seen HTTP/1.1\r\nHost: a\r\n{more}Connection: close\r\n\r\n".encode()
            )
            name, _, value = more.strip().partition(": ")
            assert b" 200 " in found.partition(b"\r\n")[0]
            assert not name or f'["{name}", "{value}"]'.encode() in found


async def test_concurrent_requests_use_separate_connections() -> None:
    go = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        await go.wait()
        writer.write(OK)
        await reader.read()

    async with raw_app(serve) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        asked = [asyncio.ensure_future(there.ask(LAST)) for _ in range(20)]
        await until(lambda: len(there.orders.apps.http1.connector.connections()) == 20, "each has its own")
        go.set()
        assert all(b" 200 " in answer for answer in await asyncio.gather(*asked))


async def test_stale_connection_retries_get_but_not_post() -> None:
    """The application closes idle ones when it likes: then a GET is sent again, a POST is not."""
    async with raw_app(_answering(OK, b"")) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        assert b" 200 " in await there.ask(LAST)
        for ask, status in ((LAST, b" 200 "), (LAST.replace(b"GET", b"POST"), b" 502 ")):
            (kept,) = there.orders.apps.http1.connector.connections()
            asked = asyncio.ensure_future(there.ask(ask))
            await until(partial(getattr, kept, "streams"), "it is sent on the kept connection")
            kept.abort()
            assert status in await asked


async def test_close_delimited_response_is_forwarded_chunked() -> None:
    assert (await _given(b"HTTP/1.0 200 OK\r\n\r\nto the end")).endswith(b"a\r\nto the end\r\n0\r\n\r\n")


async def _given(answer: bytes) -> bytes:
    """What the caller gets where the application gives this answer and closes."""
    serve = _answering(answer, then_close=True)
    async with raw_app(serve) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        with contextlib.suppress(ConnectionError):
            return await there.ask(LAST)
        return b""


async def test_broken_response_gives_502_or_visible_truncation() -> None:
    """Before the head: 502. Behind it: the caller sees its answer cut off, never a whole one."""
    for answer in (
        b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        b"SSH-2.0-OpenSSH\r\n\r\n",
        b"HTTP/1.1 101 X\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-L",
        b"",
    ):
        assert (await _given(answer)).startswith(b"HTTP/1.1 502 "), answer
    for answer in (
        b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nok",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n9\r\nok",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0x\r\n",
    ):
        cut = await _given(answer)
        assert not cut.endswith(b"0\r\n\r\n") and b"content-length: 2\r\n" not in cut


async def test_unsolicited_response_closes_connection() -> None:
    """What an application sends behind its answer would be taken for the answer to somebody else."""
    async with raw_app(_answering(OK + OK)) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        assert b" 200 " in await there.ask(LAST)
        await until(lambda: not there.orders.apps.http1.connector.connections(), "it goes")


async def test_1xx_responses_are_forwarded() -> None:
    early = b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n"
    async with raw_app(_answering(early + OK)) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        answer = await there.ask(LAST)
        assert answer.startswith(b"HTTP/1.1 103 Early Hints\r\nlink: </a>\r\n\r\nHTTP/1.1 200 OK\r\n")


async def test_long_run_of_102_processing_responses_is_forwarded() -> None:
    progress = b"HTTP/1.1 102 Processing\r\n\r\n" * 1000
    async with raw_app(_answering(progress + OK)) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        answer = await there.ask(LAST)
        assert answer.startswith(progress + b"HTTP/1.1 200 OK\r\n")


async def test_trailers_pass_both_ways() -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        assert b"x-sum: 5\r\n" in await reader.readuntil(b"x-sum: 5\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nX-Sum: 2\r\n\r\n")
        await reader.read()

    ask = (
        LAST[:-2].replace(b"GET", b"PUT")
        + b"Transfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\nX-Sum: 5\r\n\r\n"
    )
    async with raw_app(serve) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        assert (await there.ask(ask)).endswith(b"2\r\nok\r\n0\r\nx-sum: 2\r\n\r\n")


async def test_app_is_reachable_over_unix_socket(tmp_path: object) -> None:
    async def served(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(OK)
        await writer.drain()
        writer.close()

    path = f"{tmp_path}/app.sock"
    server = await asyncio.start_unix_server(served, path)
    async with pair(Address(path=path)) as there:
        assert b" 200 " in await there.ask(LAST)
    server.close()


@pytest.mark.parametrize("declared", [Protocol.HTTP, Protocol.UNKNOWN])
def test_request_waits_for_room_in_the_backlog_of_a_unix_socket(tmp_path, declared):
    """On uvloop, as in production: asyncio's own loop takes such a dial for a success."""
    path = f"{tmp_path}/app.sock"

    async def served(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(OK)

    async def ask(listener):
        async with pair(Address(path=path), app_protocol=declared) as there:
            asking, pools = asyncio.create_task(there.ask(LAST)), there.orders.apps.all
            await until(lambda: asking.done() or any(it.connector.has_pending() for it in pools), "it dials")
            await asyncio.sleep(2 * FULL_BACKLOG_PAUSE_S)
            async with await asyncio.start_unix_server(served, sock=listener.dup()):
                return await asking

    with socket.socket(socket.AF_UNIX) as listener, socket.socket(socket.AF_UNIX) as earlier:
        listener.bind(path)
        listener.listen(0)
        earlier.connect(path)
        earlier.shutdown(socket.SHUT_WR)
        assert b" 200 " in uvloop.run(ask(listener))


@pytest.mark.parametrize(("full_s", "status"), [(15, b" 200 "), (60, b" 503 ")], ids=["busy", "frozen"])
async def test_request_waits_at_a_unix_socket_until_the_application_counts_as_frozen(
    tmp_path, virtual_clock, monkeypatch, full_s, status
):
    path, loop = f"{tmp_path}/app.sock", asyncio.get_running_loop()
    dial, has_room_at = loop.create_unix_connection, loop.time() + full_s

    async def dial_like_uvloop(*arguments):
        if loop.time() < has_room_at:
            raise BlockingIOError
        return await dial(*arguments)

    async def served(reader, writer):
        with contextlib.closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(OK)

    monkeypatch.setattr(loop, "create_unix_connection", dial_like_uvloop)
    async with (
        await asyncio.start_unix_server(served, path),
        pair(Address(path=path), app_protocol=Protocol.HTTP) as there,
    ):
        reader, writer = await asyncio.open_connection("127.0.0.1", there.port)
        with contextlib.closing(writer):
            writer.write(LAST)
            assert status in await asyncio.wait_for(reader.readline(), 40)


async def test_protocol_is_redetected_when_app_address_changes() -> None:
    """The snapshot names another address: nothing that was found out holds for it."""
    async with raw_app(_answering(OK)) as one, aiohttp_app() as two, pair(one) as there:
        await there.ask(LAST)
        inbound = dataclasses.replace(there.orders.snapshot.inbound, app=two)
        there.orders.swap_snapshot(dataclasses.replace(there.orders.snapshot, inbound=inbound))
        assert there.orders.apps.detected is Protocol.UNKNOWN
        assert b"aiohttp" in await there.ask(LAST)


async def test_raw_utf8_path_and_query_are_forwarded_unchanged() -> None:
    async def repeats(reader, writer):
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n" + await reader.readline())

    line = "GET /ö?q=müller HTTP/1.1\r\n".encode()
    async with raw_app(repeats) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        assert line in await there.ask(line + b"host: a\r\nconnection: close\r\n\r\n")
