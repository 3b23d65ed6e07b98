"""The TLS layer between proxies, against a peer whose every byte the test sends itself."""

import asyncio
import socket
import ssl
from contextlib import suppress
from unittest.mock import Mock

import pytest

from sidecar.config.snapshot import Address, Protocol
from sidecar.proxy import tls_layer
from sidecar.proxy.dial import MtlsDialer
from sidecar.proxy.mesh_tls import SHUTDOWN_S, ServerTls
from sidecar.proxy.waiting import Waiting
from tests.support.data_plane.http1 import calling, pair, raw_app
from tests.support.data_plane.proxy_engines import EngineMesh, cuts, inbound_port
from tests.support.protocols.wire import dial
from tests.support.waiting import until


class Client:
    """A client of one `ServerTls`, without a socket. `inner` is the protocol above the layer."""

    def __init__(self, mesh):
        self.incoming = ssl.MemoryBIO()
        self.outgoing = ssl.MemoryBIO()
        self.tls = mesh.tls("web").client.wrap_bio(self.incoming, self.outgoing)
        self.socket = Mock(write=self.incoming.write)
        self.socket.is_closing = lambda: self.socket.abort.called or self.socket.close.called
        self.inner = Mock(eof_received=lambda: False)
        manager = Mock(accept=lambda: self.inner)
        self.layer = ServerTls(mesh.tls("orders").server, Waiting(10), lambda _: manager)
        self.layer.connection_made(self.socket)
        for _ in range(2):
            with suppress(ssl.SSLWantReadError):
                self.tls.do_handshake()
            self.layer.data_received(self.outgoing.read())

    def record(self, data):
        self.tls.write(data)
        return self.outgoing.read()

    def close_notify(self):
        with suppress(ssl.SSLWantReadError):
            self.tls.unwrap()
        return self.outgoing.read()

    @property
    def delivered(self):
        return b"".join(call.args[0] for call in self.inner.data_received.call_args_list)


async def test_records_of_two_connections_may_arrive_in_turns_and_in_pieces(mesh):
    clients = {Client(mesh): b"a" * 40_000, Client(mesh): b"b" * 40_000}
    records = {client: client.record(data) for client, data in clients.items()}
    for at in range(0, 41_000, 777):
        for client in clients:
            client.layer.data_received(records[client][at : at + 777])
    assert {client: client.delivered for client in clients} == clients


@pytest.mark.invariant("isolation")
@pytest.mark.parametrize("ending", ["close_notify", "a corrupt record"])
async def test_bytes_after_the_end_of_one_connection_never_reach_another(mesh, ending):
    ended, other = Client(mesh), Client(mesh)
    last = ended.close_notify() if ending == "close_notify" else ended.record(b"a")[:-2] + b"xx"
    ended.layer.data_received(last + b"left over")
    assert ended.layer.is_closing() and not ended.delivered
    other.layer.data_received(other.record(b"question"))
    other.layer.write(b"answer")
    assert (other.delivered, other.tls.read()) == (b"question", b"answer")


async def test_aborted_connection_never_looks_complete(mesh):
    closed, aborted = Client(mesh), Client(mesh)
    aborted.layer.abort()
    for client in (closed, aborted):
        client.layer.close()
        client.incoming.write_eof()
    assert closed.tls.read() == b""
    with pytest.raises(ssl.SSLEOFError):
        aborted.tls.read()


async def test_close_drops_input_until_the_peer_closes_or_its_time_is_up(mesh):
    polite, silent = Client(mesh), Client(mesh)
    for client in (polite, silent):
        client.layer.close()
        client.layer.data_received(client.record(b"late"))
        assert not client.delivered and not client.socket.is_closing()
    polite.layer.data_received(polite.close_notify())
    assert polite.socket.close.called
    await asyncio.sleep(SHUTDOWN_S * 1.1)
    assert silent.socket.abort.called


@pytest.mark.parametrize("says_goodbye", [False, True])
async def test_response_that_is_cut_between_sidecars_never_looks_complete(says_goodbye):
    async def begin_answer(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n4\r\nhalf\r\n")
        await reader.read()

    async with (
        raw_app(begin_answer) as app,
        pair(app, app_protocol=Protocol.HTTP) as there,
        calling(there.port) as (reader, writer),
    ):
        writer.write(b"GET / HTTP/1.0\r\n\r\n")  # so only the end of the connection ends the answer
        await reader.readuntil(b"half")
        (conn,) = there.orders.inbound.connections
        (conn.aio.close if says_goodbye else conn.aio.socket.close)()
        with pytest.raises(ConnectionResetError):
            await reader.read()


async def test_caller_that_stalls_in_its_handshake_is_cut_off_at_the_deadline(mesh):
    orders = await mesh.engine(mesh.snapshot("orders"))
    async with calling(inbound_port(orders)) as (reader, writer):
        writer.write(b"\x16\x03\x01\x02")
        await asyncio.sleep(tls_layer.HANDSHAKE_S - 1)
        assert len(orders.handshakes) == 1
        await asyncio.sleep(2)
        assert not orders.handshakes and await reader.read() == b""


async def test_dial_that_times_out_in_its_handshake_closes_its_socket(mesh):
    dialer = MtlsDialer(mesh.identity("orders"), lambda: mesh.tls("web"), mesh.clock)
    with socket.create_server(("127.0.0.1", 0)) as mute:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(dialer.dial(Address(*mute.getsockname()), Mock(sni="")), 1)
        reader, writer = await asyncio.open_connection(sock=mute.accept()[0])
        assert (await asyncio.wait_for(reader.read(), 1)).startswith(b"\x16")
        writer.close()


@pytest.mark.invariant("expiry")
async def test_sidecar_takes_only_tls_1_3_and_gives_no_ticket(mesh):
    orders = await mesh.engine(mesh.snapshot("orders"))
    context = mesh.tls("web").client
    context.options &= ~ssl.OP_NO_TICKET
    wire = await dial(inbound_port(orders), ssl=context)
    await wire.pinged()
    session = wire.transport.get_extra_info("ssl_object")
    assert session.version() == "TLSv1.3" and not session.session.has_ticket
    wire.close()
    context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises(ConnectionResetError):
        await dial(inbound_port(orders), ssl=context)


@pytest.mark.invariant("trust-domain")
async def test_chain_is_checked_before_the_first_request_is_read(mesh, app):
    """OpenSSL accepts the caller, since the root of another domain has signed its leaf."""
    other = EngineMesh("dc2.weft")
    bundles = {**mesh.domain.bundle, "dc3.weft": other.domain.bundle["dc2.weft"]}
    snapshot = mesh.snapshot("orders", app=Address("127.0.0.1", app.port))
    orders = await mesh.engine(snapshot, mesh.tls("orders", bundles=bundles))
    wire = await dial(inbound_port(orders), ssl=other.tls("web", bundles=bundles).client)
    wire.headers(1, end=True)
    await until(wire.transport.is_closing, "the connection ends")
    assert orders.inbound.conn_stats.opened == 0 and not app.wires
    assert cuts(orders) == {"untrusted": 1}
