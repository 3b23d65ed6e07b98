"""A caller that sends no more, and one that went away, are told apart."""

import asyncio
import socket
from collections.abc import Callable

import pytest
import uvloop

from sidecar.config.snapshot import Protocol
from sidecar.proxy import http1_half_closed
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


class _Transport(asyncio.BaseTransport):
    def __init__(self, sock: socket.socket) -> None:
        super().__init__({"socket": sock})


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
