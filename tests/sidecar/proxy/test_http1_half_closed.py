"""A caller that sends no more, and one that went away, are told apart."""

import asyncio
import contextlib
import select
import socket
from collections.abc import Callable
from functools import partial

import pytest
import uvloop

from sidecar.config.snapshot import Protocol
from sidecar.h2 import frames
from sidecar.h2.errors import ErrorCode
from sidecar.h2.frames import PREFACE
from sidecar.proxy import http1_half_closed
from sidecar.proxy.downstream import PRESENT_S
from tests.support.data_plane.http1 import PATIENCE_S, aiohttp_app, calling, pair, raw_app
from tests.support.waiting import until

GET = b"GET /seen HTTP/1.1\r\nHost: a\r\n\r\n"


async def test_half_closed_client_receives_all_pipelined_responses() -> None:
    go = asyncio.Event()
    asked: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            asked.append(await reader.readuntil(b"\r\n\r\n"))
            await go.wait()
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")

    async with (
        raw_app(serve) as app,
        pair(app, app_protocol=Protocol.HTTP) as there,
        calling(there.port) as (reader, writer),
    ):
        writer.write(GET * 3)
        writer.write_eof()
        (conn,) = await until(lambda: list(there.web.outbound["orders"].connections), "it is accepted")
        await until(lambda: asked and getattr(conn, "got_eof", False), "the end of its stream is seen")
        conn.on_tick()  # it is still there
        go.set()
        assert (await reader.read()).count(b"HTTP/1.1 200 OK") == 3
        await until(lambda: not there.web.outbound["orders"].connections, "the connection ends")


@pytest.mark.parametrize("loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def test_half_close_works_on_asyncio_and_uvloop(loop: Callable[[], asyncio.AbstractEventLoop]) -> None:
    async def ask() -> bytes:
        async with (
            aiohttp_app() as app,
            pair(app, app_protocol=Protocol.HTTP) as there,
            calling(there.port) as (reader, writer),
        ):
            writer.write(GET)
            writer.write_eof()
            return await reader.read()

    with asyncio.Runner(loop_factory=loop) as runner:
        assert runner.run(ask()).startswith(b"HTTP/1.1 200 OK")


async def test_large_bodies_complete_after_half_close() -> None:
    async with aiohttp_app() as app, pair(app, app_protocol=Protocol.HTTP) as there:
        async with calling(there.port) as (reader, writer):
            writer.write(GET.replace(b"/seen", b"/stream/500"))
            writer.write_eof()
            answer = await reader.read()
            assert answer.endswith(b"0\r\n\r\n") and len(answer) > 500 * 8192
        async with calling(there.port) as (reader, writer):
            size = 1_000_000
            writer.write(b"POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % size + bytes(size))
            writer.write_eof()
            answer = await reader.read()
            assert answer.endswith(b"0\r\n\r\n") and len(answer) > size


async def test_half_close_mid_body_aborts_request() -> None:
    got: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        got.append(await reader.readuntil(b"hello"))
        got.append(await reader.read())

    async with (
        raw_app(serve) as app,
        pair(app, app_protocol=Protocol.HTTP) as there,
        calling(there.port) as (reader, writer),
    ):
        writer.write(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nhello")
        await until(lambda: got, "the application sees the beginning")
        writer.write_eof()
        assert await reader.read() == b""
        await until(lambda: len(got) == 2, "the application sees the end")


async def test_disconnect_after_half_close_is_detected() -> None:
    ended = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        await reader.read()
        ended.set()

    async with raw_app(serve) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        async with calling(there.port) as (_, writer):
            writer.write(GET)
            writer.write_eof()
            (conn,) = await until(lambda: list(there.web.outbound["orders"].connections), "it is accepted")
            await until(lambda: getattr(conn, "got_eof", False), "the end of its stream is seen")
            assert not ended.is_set()
        async with asyncio.timeout(PATIENCE_S):
            await ended.wait()


POST = b"POST /pay HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n"
POST_H2 = PREFACE + frames.header(0, frames.SETTINGS, 0, 0)
POST_H2 += (
    frames.header(6, frames.HEADERS, frames.END_HEADERS | frames.END_STREAM, 1) + b"\x83\x86\x84\x01\x01a"
)


async def _answer(methods: list[bytes], reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while True:
        methods.append((await reader.readuntil(b"\r\n\r\n")).split()[0])
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")


@pytest.mark.parametrize(
    ("earlier", "unread"), [(b"", POST), (GET, POST), (b"", POST_H2)], ids=["new", "kept", "h2"]
)
async def test_request_is_dropped_if_its_client_has_closed_before_it_is_read(earlier, unread) -> None:
    asked: list[bytes] = []
    async with raw_app(partial(_answer, asked)) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        manager = there.web.outbound["orders"]
        await there.ask(GET, b"ok")  # all connections are open now, so a request would pass at once
        with socket.create_connection(("127.0.0.1", there.port)) as client:
            if earlier:
                client.sendall(earlier)
                await until(lambda: select.select([client], [], [], 0)[0], "it is answered")
                client.recv(4096)
                read_at = there.web.outbox.clock()
                await until(lambda: there.web.outbox.clock() > read_at + PRESENT_S, "it has been idle")
            client.sendall(unread)
        await until(lambda: manager.conn_stats.closed == 2, "both connections have ended")
        await there.ask(GET, b"ok")
        assert set(asked) == {b"GET"}


async def test_request_that_is_read_together_with_its_reset_reaches_no_application() -> None:
    asked: list[bytes] = []
    async with raw_app(partial(_answer, asked)) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        await there.ask(GET, b"ok")
        async with calling(there.port) as (reader, writer):
            writer.write(POST_H2 + frames.rst_stream(1, ErrorCode.CANCEL) + frames.ping(b"12345678"))
            await reader.readuntil(b"12345678")
            await there.ask(GET, b"ok")
        assert set(asked) == {b"GET"}


async def test_tcp_delivers_what_a_client_has_written_before_it_closed() -> None:
    got: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        got.append(await reader.read())

    async with raw_app(serve) as app, pair(app, protocol=Protocol.TCP) as there:
        with socket.create_connection(("127.0.0.1", there.port)) as client:
            client.sendall(b"\0last words")
        assert await until(lambda: got, "the application reads") == [b"\0last words"]


def test_client_is_gone_although_its_kernel_still_holds_the_end_of_a_large_body() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        theirs = socket.create_connection(listener.getsockname())
        ours, _ = listener.accept()
    with ours, theirs:
        theirs.setblocking(False)
        with contextlib.suppress(BlockingIOError):
            while theirs.send(bytes(65536)):
                pass
        assert not http1_half_closed.has_gone(_Transport(ours))
        theirs.close()
        assert http1_half_closed.has_gone(_Transport(ours))


class _Transport(asyncio.BaseTransport):
    def __init__(self, sock: socket.socket) -> None:
        super().__init__({"socket": sock})

    def is_closing(self) -> bool:
        return False


@pytest.mark.parametrize("kind", ["127.0.0.1", "::1", "unix"])
def test_socket_probe_distinguishes_half_close_from_close(kind: str) -> None:
    if kind == "unix":
        ours, theirs = socket.socketpair()
    else:
        family = socket.AF_INET6 if ":" in kind else socket.AF_INET
        try:
            listener = socket.create_server((kind, 0), family=family)
        except OSError:
            pytest.skip(f"this machine has no {kind}")
        with listener:
            theirs = socket.create_connection(listener.getsockname()[:2])
            ours, _ = listener.accept()
    with ours, theirs:
        transport = _Transport(ours)
        assert http1_half_closed.is_peer_reading(transport)
        theirs.shutdown(socket.SHUT_WR)
        assert ours.recv(1) == b"" and http1_half_closed.is_peer_reading(transport)
        theirs.close()
        assert not http1_half_closed.is_peer_reading(transport)


def test_client_is_assumed_gone_when_socket_probe_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    """A sandbox may forbid the question."""

    def refused(*_: object) -> bool:
        raise OSError("Address family not supported by protocol")

    monkeypatch.setattr(http1_half_closed, "_has_owner", refused)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        theirs = socket.create_connection(listener.getsockname())
        ours, _ = listener.accept()
    with ours, theirs:
        assert not http1_half_closed.is_peer_reading(_Transport(ours))
        theirs.sendall(GET)
        assert not http1_half_closed.has_gone(_Transport(ours))  # it has sent no EOF
