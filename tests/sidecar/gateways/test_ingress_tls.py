"""TLS at the ingress gateway, and the protocols within it."""

import asyncio
import os
import socket
import ssl
import time
from contextlib import suppress
from unittest.mock import Mock

import grpc
import pytest

from sidecar.proxy.downstream import PRESENT_S
from tests.support.data_plane.http1 import calling, raw_app
from tests.support.data_plane.ingress import (
    answering,
    certificate,
    gateway,
    listener,
    pair_for,
    route,
    rule,
    running_edge,
    tcp_route,
    trusting,
)
from tests.support.identity.acme import DAY_S, inline, presented
from tests.support.waiting import until

OK = answering("/", DirectResponse={"StatusCode": 200})


@pytest.fixture
async def edge(tmp_path):
    async with running_edge(tmp_path) as running:
        await running.write(certificate("shop"), gateway(listener(running.port, "shop")), route(rule()))
        yield running


async def talk(edge, context, name="shop.test", then=ssl.SSLSocket.version):
    def run():
        with (
            socket.create_connection(("127.0.0.1", edge.port), 20) as plain,
            context.wrap_socket(plain, server_hostname=name, suppress_ragged_eofs=False) as tls,
        ):
            return then(tls)

    return await asyncio.to_thread(run)


async def test_the_certificate_is_picked_by_sni(edge):
    others = certificate("any", "*.shop.test"), certificate("www", "www.shop.test")
    await edge.write(*others, gateway(listener(edge.port, "missing", "shop", "any", "www")))
    for name, of in (
        ("127.0.0.1", "shop.test"),
        ("a.shop.test", "*.shop.test"),
        ("WWW.shop.test", "www.shop.test"),
    ):
        context = trusting(of)
        context.set_alpn_protocols(["h2"])
        assert await talk(edge, context, name, ssl.SSLSocket.selected_alpn_protocol) == "h2"
    assert (await edge.get(tls=True)).seen("x-forwarded-proto") == ["https"]
    assert "PRIVATE" not in repr((edge.engines["edge"].status(), edge.engines["edge"].snapshot))


async def test_certificate_selection_follows_validity_dates(edge):
    now = time.time()
    listed = {
        "expired": inline("expired", "www.shop.test", days=(-90, -1)),
        "late": inline("late", "www.shop.test", days=(100, 190)),
        "any": inline("any", "*.shop.test", days=(-1, 110)),
        "exact": inline("exact", "www.shop.test", days=(-1, 60)),
    }
    await edge.write(*listed.values(), gateway(listener(edge.port, *listed)))
    for day, host, expected in (
        (0, "www.shop.test", "exact"),
        (47, "www.shop.test", "any"),  # the exact one is ending
        (99, "www.shop.test", "any"),
        (101, "www.shop.test", "late"),
        (200, "www.shop.test", "late"),
        (0, "other.test", "exact"),  # in place of the first
    ):
        edge.engines["edge"].wall = lambda day=day: now + day * DAY_S
        assert await presented(edge.port, host) == listed[expected]["Certificate"], (day, expected)


async def test_minimum_tls_version_is_enforced(edge):
    old = trusting()
    old.maximum_version = ssl.TLSVersion.TLSv1_2
    assert await talk(edge, old) == "TLSv1.2"
    await edge.write(gateway(listener(edge.port, "shop", TLS={"MinVersion": "TLSv1_3"})))
    with pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"):
        await talk(edge, old)


async def test_the_client_chooses_among_the_suites(edge):
    for suites in (("AES128-GCM-SHA256", "AES256-GCM-SHA384"), ("AES256-GCM-SHA384", "AES128-GCM-SHA256")):
        context = trusting()
        context.maximum_version = ssl.TLSVersion.TLSv1_2  # `ssl` cannot order the suites of TLS 1.3
        context.set_ciphers(":".join(f"ECDHE-ECDSA-{suite}" for suite in suites))
        assert (await talk(edge, context, then=ssl.SSLSocket.cipher))[0] == f"ECDHE-ECDSA-{suites[0]}"


class Visitor:
    """A client of the edge's TLS port, without a socket. `writes` has what the gateway has sent, by call."""

    def __init__(self, edge):
        self.manager = edge.engines["edge"].ports[edge.port].main
        self.incoming = ssl.MemoryBIO()
        self.outgoing = ssl.MemoryBIO()
        self.tls = trusting().wrap_bio(self.incoming, self.outgoing, server_hostname="shop.test")
        self.writes = []
        self.socket = Mock(write=self.writes.append, get_write_buffer_size=lambda: 0)
        self.socket.is_closing = lambda: self.socket.abort.called or self.socket.close.called
        self.socket.get_extra_info = {"peername": ("127.0.0.1", 1), "sockname": ("127.0.0.1", 2)}.get
        self.layer = self.manager.accept()
        self.layer.connection_made(self.socket)
        with suppress(ssl.SSLWantReadError):
            self.tls.do_handshake()
        self.layer.data_received(self.outgoing.read())
        self.incoming.write(self.writes.pop())
        self.tls.do_handshake()

    def send(self, data):
        """The first call also ends the handshake."""
        self.tls.write(data)
        self.layer.data_received(self.outgoing.read())

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.layer.connection_lost(None)


@pytest.fixture
def has_gone(monkeypatch):
    """Stands in for the question to the kernel whether a caller has closed."""
    monkeypatch.setattr("sidecar.proxy.downstream.has_gone", asked := Mock(return_value=False))
    return asked


async def test_the_last_response_and_close_notify_leave_in_one_write(edge, has_gone):
    await edge.write(route(OK))
    with Visitor(edge) as visitor:
        visitor.send(b"GET / HTTP/1.1\r\nhost: shop.test\r\nconnection: close\r\n\r\n")
        await until(lambda: visitor.socket.close.called, "the gateway closes")
        (written,) = visitor.writes
        visitor.incoming.write(written)
        assert visitor.tls.read().startswith(b"HTTP/1.1 200")
        assert visitor.tls.read() == b""


async def test_the_last_response_does_not_wait_for_the_rest_of_its_request(edge, has_gone):
    await edge.write(route(OK))
    with Visitor(edge) as visitor:
        visitor.send(b"PUT / HTTP/1.1\r\nhost: shop.test\r\nconnection: close\r\ncontent-length: 9\r\n\r\n")
        visitor.incoming.write(b"".join(await until(lambda: visitor.writes, "the gateway answers")))
        assert visitor.tls.read().startswith(b"HTTP/1.1 200")
        assert not visitor.socket.is_closing()


@pytest.mark.parametrize(("handshake_s", "is_asked"), [(PRESENT_S / 2, False), (PRESENT_S * 2, True)])
async def test_only_a_recent_handshake_shows_that_the_client_is_still_there(
    edge, has_gone, monkeypatch, handshake_s, is_asked
):
    await edge.write(route(OK))
    outbox = edge.engines["edge"].outbox
    now = outbox.clock()
    monkeypatch.setattr(outbox, "clock", lambda: now)
    with Visitor(edge) as visitor:
        now += handshake_s
        visitor.send(b"GET / HTTP/1.1\r\nhost: shop.test\r\n\r\n")
        assert has_gone.called == is_asked


async def test_tcp_within_tls_delivers_the_words_of_a_client_that_has_gone(edge, has_gone, monkeypatch):
    got = []

    async def listen(reader, writer):
        got.append(await reader.readexactly(10))

    async with raw_app(listen) as app:
        await edge.serve("db", app.port)
        await edge.write(gateway(listener(edge.port, "shop", Protocol="tcp")), tcp_route("db"))
        has_gone.side_effect = lambda transport: transport is visitor.layer
        monkeypatch.setattr("sidecar.gateways.ingress_tls.PRESENT_S", -1.0)  # any handshake is too long ago
        with Visitor(edge) as visitor:
            visitor.send(b"last words")
            assert await until(lambda: got, "the application reads") == [b"last words"]


async def test_a_websocket_outlives_the_renewal_of_the_certificate(edge):
    async with edge.http.ws_connect(f"wss://127.0.0.1:{edge.port}/socket", ssl=trusting()) as web_socket:
        await edge.write(certificate("shop", "new.test"))
        await talk(edge, trusting("new.test"), "new.test")
        await web_socket.send_bytes(large := os.urandom(2_000_000))
        assert await web_socket.receive_bytes() == large


async def test_a_port_without_its_certificate_never_serves_plaintext(edge):
    await edge.delete("inline-certificate/shop")
    async with calling(edge.port) as (reader, writer):
        writer.write(b"GET /seen HTTP/1.1\r\nhost: a\r\n\r\n")
        with suppress(ConnectionResetError):
            assert await reader.read() == b""


async def test_without_certificates_the_gateway_presents_its_mesh_identity(edge):
    await edge.write(gateway(listener(edge.port), TLS={"Enabled": True}))
    roots = await edge.client.get("/v1/connect/ca/roots")
    context = ssl.create_default_context(cadata=roots["Roots"][0]["RootCert"])
    context.check_hostname = False
    leaf = await talk(edge, context, then=ssl.SSLSocket.getpeercert)
    assert leaf["subjectAltName"][0][1].endswith("/svc/edge")


async def test_malformed_request_gets_400_and_clean_tls_close(edge):
    def ask(tls):
        tls.sendall(b"GET / HTTP/1.1\r\n\r\n")
        return b"".join(iter(tls.recv, b""))

    assert (await talk(edge, trusting(), then=ask)).startswith(b"HTTP/1.1 400")


async def test_tcp_within_tls_can_be_half_closed(edge):
    async def count(reader, writer):
        writer.write(b"%d" % len(await reader.read()))

    async with raw_app(count) as app:
        await edge.serve("db", app.port)
        await edge.write(gateway(listener(edge.port, "shop", Protocol="tcp")), tcp_route("db"))
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        tls = trusting().wrap_bio(incoming, outgoing, server_hostname="shop.test")
        async with calling(edge.port) as (reader, writer):
            for _ in range(10):
                with suppress(ssl.SSLWantReadError):
                    tls.do_handshake()
                    break
                writer.write(outgoing.read())
                incoming.write(await reader.read(65536))
            tls.write(bytes(3_000_000))
            with suppress(ssl.SSLWantReadError):
                tls.unwrap()
            writer.write(outgoing.read())
            incoming.write(await reader.read())
            assert tls.read() == b"3000000"


async def test_stalled_handshakes_do_not_block_new_clients(edge, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(edge.engines["edge"].ports[edge.port].main.handshakes, "limit_s", 0.01)
        async with calling(edge.port) as (reader, _):
            assert await reader.read() == b""
    monkeypatch.setattr("sidecar.gateways.ingress_tls.HANDSHAKES_MAX", 1)
    async with calling(edge.port) as (reader, _):
        await until(lambda: edge.engines["edge"].ports[edge.port].main.handshakes)
        assert (await edge.get(tls=True)).status == 200
        assert not edge.engines["edge"].ports[edge.port].main.handshakes


async def test_grpc_streaming_works_and_unrouted_call_gets_unimplemented(edge):
    async def echo(requests, _context):
        async for request in requests:
            yield request

    handlers = {"Echo": grpc.stream_stream_rpc_method_handler(echo)}
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("shop.Orders", handlers)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    edge.stack.push_async_callback(server.stop, None)
    await edge.serve("orders", port)
    await edge.write(route(rule("/shop.Orders/", "orders")))
    roots = grpc.ssl_channel_credentials(pair_for("shop.test")[0])
    async with grpc.aio.secure_channel(f"127.0.0.1:{edge.port}", roots) as channel:
        sent = [b"a", bytes(500_000)]
        assert [it async for it in channel.stream_stream("/shop.Orders/Echo")(iter(sent), timeout=20)] == sent
        assert await channel.unary_unary("/shop.Stock/Get")(b"").code() is grpc.StatusCode.UNIMPLEMENTED


async def test_fragmented_client_hello_with_bad_sni_gets_default_certificate(edge):
    await edge.write(certificate("www", "www.shop.test"), gateway(listener(edge.port, "shop", "www")))
    outgoing = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        trusting().wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="shop.test").do_handshake()
    hello = outgoing.read().replace(b"shop.test", b"sh\xffp.test")
    async with calling(edge.port) as (reader, writer):
        writer.write(hello[:20])
        await until(lambda: edge.engines["edge"].ports[edge.port].main.handshakes)
        writer.write(hello[20:])
        assert await reader.readexactly(1) == hello[:1]  # a handshake record, and no alert
