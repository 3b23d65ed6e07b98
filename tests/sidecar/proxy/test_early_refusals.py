"""A server refuses an upload and closes. Its answer arrives, although the next write to it fails."""

import asyncio
import contextlib
import fcntl
import re
import socket
import ssl

import pytest
import uvloop

from sidecar.config.gateways import OutsideTls
from sidecar.config.snapshot import Protocol
from sidecar.gateways.external_dialer import TlsDialer
from sidecar.policy.local_replies import Response
from sidecar.proxy.exchange import respond
from sidecar.proxy.http1_downstream import DROPPED_BYTES_MAX
from sidecar.proxy.socket_options import reset_at_close
from tests.support.data_plane.http1 import calling, pair, raw_app
from tests.support.identity.key_server import KeyServer
from tests.support.waiting import until

POST = b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 5000000\r\n\r\n"
REFUSED = b"HTTP/1.1 401 Unauthorized\r\n"
SHORT = REFUSED + b"content-length: 2\r\n\r\nno"
LONG_BYTES = 150_000  # several windows
SIOCOUTQNSD = 0x894B  # linux/sockios.h: the bytes that a socket has not sent yet


async def _reset(transport, upstream):
    """Closes `transport` as with an unread body. `upstream`, its other end, notices only by a write."""

    def is_sent():
        unsent = fcntl.ioctl(transport.get_extra_info("socket").fileno(), SIOCOUTQNSD, bytes(4))
        return not (transport.get_write_buffer_size() or any(unsent))

    await until(is_sent, "the answer is sent")
    reset_at_close(transport)
    transport.abort()
    ours = upstream.transport.get_extra_info("socket")
    await until(lambda: ours.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) == b"\7", "the reset arrives")


@contextlib.asynccontextmanager
async def _refused_upload(answer, *, protocol=Protocol.HTTP, request=POST, keys=None, has_fin=False):
    """Yields the caller's reader. With `keys`, the application speaks TLS, as behind an egress gateway."""
    accepted = asyncio.Queue()

    async def lends(reader, writer):
        if keys:
            context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
            context.load_cert_chain(keys.trust)
            await writer.start_tls(context)
        await reader.readuntil(b"\r\n\r\n")
        accepted.put_nowait(writer)
        await writer.wait_closed()

    async with (
        raw_app(lends) as app,
        pair(app, protocol=protocol, app_protocol=protocol) as there,
        calling(there.port) as (reader, writer),
    ):
        connector = (there.orders.apps.tcp if protocol is Protocol.TCP else there.orders.apps.http1).connector
        if keys:
            connector.dialer = TlsDialer("files", OutsideTls(keys.trust, "", "", "localhost"), "")
        writer.write(request)
        server = await accepted.get()
        (upstream,) = connector.connections()
        upstream.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        upstream.transport.pause_reading()
        server.write(answer)
        if has_fin:
            server.write_eof()
        await _reset(server.transport, upstream)
        writer.write(b"more of the body")
        yield reader


@pytest.mark.parametrize("new_loop", [asyncio.SelectorEventLoop, uvloop.new_event_loop])
@pytest.mark.parametrize("size", [0, 2, LONG_BYTES])
def test_answer_with_a_length_arrives_whole(new_loop, size):
    async def ask():
        async with _refused_upload(REFUSED + b"content-length: %d\r\n\r\n" % size + bytes(size)) as reader:
            assert (await reader.readuntil(b"\r\n\r\n")).startswith(REFUSED)
            assert await reader.readexactly(size) == bytes(size)

    asyncio.run(ask(), loop_factory=new_loop)


@pytest.mark.parametrize(
    ("answer", "has_fin"),
    [
        (REFUSED + b"transfer-encoding: chunked\r\n\r\n2\r\nno\r\n0\r\n\r\n", False),
        (REFUSED + b"\r\nno", False),
        (b"HTTP/1.1 200 OK\r\n\r\nno", True),
    ],
)
async def test_answer_without_a_length_arrives_whole(answer, has_fin):
    async with _refused_upload(answer, has_fin=has_fin) as reader:
        received = await reader.readuntil(b"\r\n2\r\nno\r\n0\r\n\r\n")
        assert received[:12] == answer[:12]


@pytest.mark.parametrize("answer", [b"HTTP/1.1 200 OK\r\n\r\nno", REFUSED + b"content-length: 3\r\n\r\nno"])
async def test_answer_that_the_reset_may_have_cut_stays_incomplete(answer):
    async with _refused_upload(answer) as reader:
        assert re.search(rb"no(\r\n)?\Z", await reader.read())


async def test_reset_without_an_answer_gives_502():
    async with _refused_upload(b"") as reader:
        assert (await reader.readline()).startswith(b"HTTP/1.1 502")


async def test_answer_arrives_in_a_tcp_stream():
    async with _refused_upload(SHORT, protocol=Protocol.TCP) as reader:
        assert await reader.readexactly(len(SHORT)) == SHORT


async def test_answer_arrives_over_tls(tmp_path):
    keys = await KeyServer(tmp_path).start()
    await keys.stop()  # only its certificate is needed
    async with _refused_upload(SHORT, keys=keys) as reader:
        assert (await reader.readuntil(b"\r\n\r\nno")).startswith(REFUSED)


async def test_answer_arrives_in_http2(plain):
    caller, app, sid = await plain.opened()
    (upstream,) = plain.engine.app.connector.connections()
    await app.pinged()
    upstream.transport.pause_reading()
    app.headers(sid, ((":status", "401"),))
    app.data(sid, b"no", end=True)
    await _reset(app.transport, upstream)
    caller.data(1, b"more of the body")
    heard = await caller.over(1)
    assert (heard.blocks[0][":status"], heard.data, heard.ended) == ("401", b"no", True)


async def test_answer_arrives_if_much_of_the_body_is_read_before_it_is_written():
    async with (
        raw_app(lambda reader, _: reader.read()) as app,
        pair(app, protocol=Protocol.HTTP, app_protocol=Protocol.HTTP) as there,
        calling(there.port) as (reader, writer),
    ):
        writer.write(POST)
        await until(there.orders.apps.http1.connector.connections, "the request arrives")
        (downstream,) = there.web.outbound["orders"].connections
        (exchange,) = downstream.streams.values()
        respond(exchange, Response(401))
        downstream.data_received(bytes(2 * DROPPED_BYTES_MAX))
        assert await reader.readline() == REFUSED


@pytest.mark.parametrize("size", [DROPPED_BYTES_MAX, DROPPED_BYTES_MAX + 1])
async def test_connection_serves_further_uploads_after_a_refusal_unless_that_says_close(size):
    async def refuse(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(SHORT.replace(b"content-length", b"connection: close\r\ncontent-length"))

    async with (
        raw_app(refuse) as app,
        pair(app, protocol=Protocol.HTTP, app_protocol=Protocol.HTTP) as there,
        calling(there.port) as (reader, writer),
    ):
        is_kept = size <= DROPPED_BYTES_MAX
        for _ in range(3 if is_kept else 1):
            writer.write(POST.replace(b"5000000", b"%d" % size))
            answer = await reader.readuntil(b"\r\n\r\nno")
            assert (answer.startswith(REFUSED), b"connection: close" not in answer) == (True, is_kept)
            writer.write(bytes(size) if is_kept else b"")
