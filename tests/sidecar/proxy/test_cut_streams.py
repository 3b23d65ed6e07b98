"""A stream that only its connection's end completes: a process's death resets it, unless it has ended."""

import asyncio
import contextlib
import socket

import pytest
import uvloop

from sidecar.config.snapshot import Protocol
from sidecar.proxy.socket_options import fin_once_written, reset_at_close
from tests.support.data_plane.http1 import PATIENCE_S, calling, pair, raw_app
from tests.support.waiting import until

GET = b"GET / HTTP/1.0\r\n\r\n"
UPGRADE = b"GET / HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: chat\r\n\r\n"
OK = b"HTTP/1.0 200 OK\r\n\r\n"
SWITCHED = b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: chat\r\n\r\n"
TUNNELS = [
    pytest.param(Protocol.TCP, GET, OK, id="tcp"),
    pytest.param(Protocol.HTTP, UPGRADE, SWITCHED, id="upgrade"),
]
STREAMS = [pytest.param(Protocol.HTTP, GET, OK, id="http1.0"), *TUNNELS]


@contextlib.asynccontextmanager
async def _stream(protocol, request, head):
    """Yields the caller's and the application's ends of an open stream, each with its sidecar's end."""
    accepted = asyncio.Queue()

    async def lends(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(head + b"part")
        accepted.put_nowait((reader, writer))
        await writer.wait_closed()

    async with (
        raw_app(lends) as app,
        pair(app, protocol=protocol, app_protocol=protocol) as there,
        calling(there.port) as caller,
    ):
        caller[1].write(request)
        server = await accepted.get()
        try:
            await caller[0].readuntil(b"part")
            (downstream,) = there.web.outbound["orders"].connections
            (upstream,) = (
                conn
                for conn in there.orders._connections()
                if conn.transport.get_extra_info("sockname") == server[1].get_extra_info("peername")
            )
            yield (*caller, downstream), (*server, upstream)
        finally:
            server[1].close()


def _die(conn):
    """Closes the socket as the kernel does for a dead process, without the connection's own `abort`."""
    conn.aio.abort()


@pytest.mark.parametrize(("protocol", "request_", "head"), STREAMS)
async def test_death_resets_the_caller(protocol, request_, head):
    async with _stream(protocol, request_, head) as ((reader, _, downstream), _):
        _die(downstream)
        with pytest.raises(ConnectionResetError):
            await reader.read()


@pytest.mark.parametrize(("protocol", "request_", "head"), TUNNELS)
async def test_death_resets_the_application(protocol, request_, head):
    async with _stream(protocol, request_, head) as (_, (reader, _, upstream)):
        _die(upstream)
        with pytest.raises(ConnectionResetError):
            await reader.read()


@pytest.mark.parametrize(("protocol", "request_", "head"), STREAMS)
async def test_ended_response_survives_death(protocol, request_, head):
    async with _stream(protocol, request_, head) as ((reader, caller, downstream), (_, writer, _)):
        caller.transport.pause_reading()
        writer.write(b"rest")
        writer.write_eof()
        await until(lambda: downstream.response_done, "the response ends")
        assert downstream.transport is None or not _would_reset(downstream.aio)
        _die(downstream)
        caller.transport.resume_reading()
        assert await reader.read() == b"rest"


@pytest.mark.parametrize(("protocol", "request_", "head"), TUNNELS)
async def test_ended_upload_survives_death(protocol, request_, head):
    async with _stream(protocol, request_, head) as ((_, writer, _), (reader, _, upstream)):
        writer.write(b"rest")
        writer.write_eof()
        assert await reader.read() == b"rest"
        assert not _would_reset(upstream.aio)


def _would_reset(transport):
    return any(transport.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_LINGER, 8))


@pytest.mark.parametrize("new_loop", [asyncio.SelectorEventLoop, uvloop.new_event_loop])
@pytest.mark.parametrize("size", [1, 16_000_000])
@pytest.mark.parametrize("dies", [False, True])
def test_fin_comes_only_once_the_kernel_has_every_byte(new_loop, size, dies):
    is_cut = []

    class Sender(asyncio.Protocol):
        def connection_made(self, transport):
            self.transport = transport
            reset_at_close(transport)

        def data_received(self, data):
            self.transport.write(bytes(size))
            fin_once_written(self.transport)
            is_cut.append(dies and self.transport.get_write_buffer_size() > 0)
            self.transport.abort() if dies else self.transport.close()

        def resume_writing(self):
            fin_once_written(self.transport)

    async def download():
        async with (
            asyncio.timeout(PATIENCE_S),
            await asyncio.get_running_loop().create_server(Sender, "127.0.0.1", 0) as server,
            calling(server.sockets[0].getsockname()[1]) as (reader, writer),
        ):
            writer.write(b"?")
            try:
                assert len(await reader.read()) == size
            except ConnectionResetError:
                assert is_cut == [True]

    asyncio.run(download(), loop_factory=new_loop)
