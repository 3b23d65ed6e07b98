"""Inside the mesh, a reader or a writer may pause for as long as it likes."""

import asyncio
import dataclasses
import random
import socket

import pytest

from sidecar.config.snapshot import Address, Protocol
from sidecar.proxy.connection_checks import CLOSING_S
from tests.support.data_plane.http1 import calling, pair, raw_app
from tests.support.data_plane.proxy_engines import cuts, inbound_port, seconds_pass
from tests.support.protocols.wire import HEAD_OK, PING, SETTINGS, WINDOW_UPDATE, dial, frame, settings, u32
from tests.support.waiting import until

BODY = random.Random(1).randbytes(12_000_000)
PAUSE_S = 400


def stalled(engine):
    return any(conn.paused for conn in engine._connections())


async def pause(there):
    await seconds_pass(PAUSE_S, there.web, there.orders)


@pytest.mark.invariant("backpressure")
@pytest.mark.parametrize("protocol", [Protocol.TCP, Protocol.HTTP])
async def test_client_pausing_reads_for_minutes_receives_full_response(protocol):
    async def pours(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n" % len(BODY) + BODY)

    async with (
        raw_app(pours) as app,
        pair(app, protocol=protocol, app_protocol=protocol) as there,
        calling(there.port) as (reader, writer),
    ):
        writer.write(b"GET / HTTP/1.1\r\nhost: orders\r\n\r\n")
        await until(lambda: stalled(there.web), "the caller's socket is full")
        await pause(there)
        await reader.readuntil(b"\r\n\r\n")
        assert await reader.readexactly(len(BODY)) == BODY


async def test_app_pausing_reads_for_minutes_receives_full_upload():
    go = asyncio.Event()

    async def waits(reader, writer):
        await go.wait()
        writer.write(b"whole" if await reader.read() == BODY else b"broken")

    async with (
        raw_app(waits) as app,
        pair(app, protocol=Protocol.TCP) as there,
        calling(there.port) as (reader, writer),
    ):
        writer.write(BODY)
        writer.write_eof()
        await until(lambda: stalled(there.orders), "the application's socket is full")
        await pause(there)
        go.set()
        assert await reader.read() == b"whole"


async def test_client_pausing_mid_request_is_not_timed_out():
    async def answers(reader, writer):
        while True:
            await reader.readuntil(b"\r\n\r\nab")
            writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")

    async with (
        raw_app(answers) as app,
        pair(app, app_protocol=Protocol.HTTP) as there,
        calling(there.port) as (reader, writer),
    ):
        request = b"POST / HTTP/1.1\r\nhost: orders\r\ncontent-length: 2\r\n\r\nab"
        for part in (request, request[:20], request[20:-1]):
            writer.write(part)
            if part is request:
                await reader.readuntil(b"\r\n\r\n")
            await pause(there)
        writer.write(b"b")
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 204")


async def test_closing_connection_waits_for_client_to_read_response():
    body = BODY[:60_000]

    async def answers(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n" + body)

    async with (
        raw_app(answers) as app,
        pair(app, protocol=Protocol.HTTP, app_protocol=Protocol.HTTP) as there,
    ):
        with socket.socket() as caller:
            caller.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2048)
            caller.connect(("127.0.0.1", there.port))
            caller.sendall(b"GET / HTTP/1.0\r\n")
            (conn,) = await until(lambda: list(there.web.outbound["orders"].connections), "it is accepted")
            conn.aio.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2048)
            conn.aio.set_write_buffer_limits(high=2 * len(body))
            caller.sendall(b"\r\n")
            await until(lambda: conn.closing and conn.unsent_bytes(), "the response is written, but not sent")
            await seconds_pass(10 * CLOSING_S, there.web)
            with caller.makefile("rb") as file:
                assert (await asyncio.to_thread(file.read)).endswith(body)


async def test_draining_connection_stays_open_until_client_has_read_response(plain):
    """The caller's WINDOW_UPDATE would meet a closed socket, and the reset would drop the unread bytes."""
    caller, app, sid = await plain.opened()
    caller.send(settings((4, 1 << 20)) + frame(WINDOW_UPDATE, 0, 0, u32(1 << 20)))
    caller.data(1, end=True)
    await caller.pinged()
    plain.conn.send_final_goaway()
    caller.acknowledge = False
    app.headers(sid, HEAD_OK)
    for _ in range(8):
        app.data(sid, bytes(16_000))
        await app.pinged()
    app.data(sid, end=True)
    await caller.over(1)
    assert not plain.conn.closing
    caller.send(frame(SETTINGS, 1))
    await until(lambda: caller.closed, "the connection ends")


def with_tcp_idle(engine, seconds):
    inbound = engine.snapshot.inbound
    policy = dataclasses.replace(inbound.app_policy, tcp_idle_s=seconds)
    engine.swap_snapshot(
        dataclasses.replace(engine.snapshot, inbound=dataclasses.replace(inbound, app_policy=policy))
    )


@pytest.mark.system
async def test_tcp_idle_timeout_is_off_by_default_and_counts_both_directions():
    accepted = asyncio.Queue()

    async def lends(reader, writer):
        accepted.put_nowait((reader, writer))
        await writer.wait_closed()

    async with (
        raw_app(lends) as app,
        pair(app, protocol=Protocol.TCP) as there,
        calling(there.port) as caller,
    ):
        server = await accepted.get()
        try:
            await seconds_pass(3700, there.web, there.orders)
            for conn in (
                *there.web.outbound["orders"].connections,
                *there.orders.apps.tcp.connector.connections(),
            ):
                assert conn.aio.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            for sender, receiver in ((server, caller), (caller, server)):
                for _ in range(4):
                    sender[1].write(b"x")
                    assert await receiver[0].read(1) == b"x"
                    with_tcp_idle(there.orders, 10)
                    await seconds_pass(5, there.web, there.orders)
            await seconds_pass(10, there.web, there.orders)
            for reader, _ in (caller, server):
                with pytest.raises(ConnectionResetError):  # an EOF would look like the other's own close
                    await reader.read()
            assert cuts(there.orders) == {"tcp_idle": 1}
        finally:
            server[1].close()


async def test_idle_peer_is_probed_without_ping_and_closed_if_unresponsive(mesh, app):
    """A gRPC server ends a quiet connection after three PINGs."""
    engine = await mesh.engine(mesh.snapshot("orders", app=Address("127.0.0.1", app.port)))
    peer = await dial(inbound_port(engine), ssl=mesh.tls("web").client)
    peer.headers(1)
    await (await app.wire()).asked()
    await seconds_pass(PAUSE_S, engine)
    assert not peer.closed and PING not in [kind for kind, *_ in peer.frames]
    peer.acknowledge = False
    await seconds_pass(31, engine, peers_answer=False)
    await until(lambda: peer.closed, "the connection ends")
    assert cuts(engine) == {"peer_silent": 1}


@pytest.mark.parametrize("protocol", [Protocol.HTTP, Protocol.TCP])
async def test_drain_timeout_resets_close_delimited_response(protocol):
    async def begins(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.0 200 OK\r\n\r\npart")
        await reader.read()

    async with (
        raw_app(begins) as app,
        pair(app, protocol=protocol, app_protocol=protocol) as there,
        calling(there.port) as (reader, writer),
    ):
        writer.write(b"GET / HTTP/1.0\r\n\r\n")
        await reader.readuntil(b"part")
        await there.web.drain(0.0)
        with pytest.raises(ConnectionResetError):
            await reader.read()
        assert cuts(there.web)["drain_timeout"] == 1


async def test_tunnel_is_an_open_stream_except_where_it_is_idle_at_the_application():
    async def answers(reader, writer):
        await reader.readexactly(2)
        writer.write(b"ok")
        await reader.read()

    def open_at(engine):
        status = engine.status()
        return status["oldest_stream_s"] > 0, status["oldest_request_s"] > 0

    async with (
        raw_app(answers) as app,
        pair(app, protocol=Protocol.TCP) as there,
        calling(there.port) as (reader, writer),
    ):
        writer.write(b"a")
        await until(lambda: any(it.sid in it.streams for it in there.orders.inbound.tunnels()))
        await seconds_pass(5, there.web, there.orders)
        assert open_at(there.web) == open_at(there.orders) == (True, False)
        writer.write(b"b")
        assert await reader.readexactly(2) == b"ok"
        await seconds_pass(5, there.web, there.orders)
        assert (open_at(there.web), open_at(there.orders)) == ((True, False), (False, False))
