"""The clients of an ingress gateway: the PROXY protocol, client certificates, and TLS passed through."""

import asyncio
import base64
import socket
import struct
from contextlib import suppress
from datetime import UTC, datetime
from unittest.mock import Mock

import aiohttp
import pytest
from structlog.testing import capture_logs

from tests.support.data_plane.http1 import calling, raw_app
from tests.support.data_plane.ingress import (
    SHOP,
    gateway,
    listener,
    pair_for,
    route,
    rule,
    running_edge,
    tcp_route,
    trusting,
)
from tests.support.identity.pki import Domain
from tests.support.processes import Child
from weft.identity.tls import https_server_context, memory_file

V1 = b"PROXY TCP4 203.0.113.7 192.0.2.1 4711 443\r\n"
V2 = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c" + bytes((203, 0, 113, 7, 192, 0, 2, 1, 18, 103, 1, 187))
GET = b"GET /seen HTTP/1.1\r\nhost: a\r\nx-forwarded-for: 6.6.6.6\r\nconnection: close\r\n\r\n"
LISTED = {"ProxyProtocolFrom": ["127.0.0.1"]}


@pytest.fixture
async def edge(tmp_path):
    async with running_edge(tmp_path) as it:
        await it.write(SHOP, route(rule()))
        yield it


async def said(edge, first, then=GET, host=""):
    """What comes back for these octets. With `host`, TLS begins after `first`."""
    with suppress(ConnectionError):
        async with calling(edge.port) as (reader, writer):
            for piece in (first[:3], first[3:]):
                writer.write(piece)
                await asyncio.sleep(0)
            if host:
                await writer.start_tls(trusting(host), server_hostname=host)
            writer.write(then)
            return await reader.read()
    return b""


@pytest.mark.parametrize("host", ["", "shop.test"])
async def test_proxy_protocol_address_reaches_service_and_rate_limits(edge, host):
    limit = {"Name": "each", "RequestsPerSecond": 0.01, "Burst": 2, "PerCaller": True}
    limits = {"Kind": "service-rate-limits", "Name": "edge", "Limits": [limit]}
    await edge.write(gateway(listener(edge.port, *["shop"] * bool(host)), **LISTED), limits)
    for header in (V1, V2):
        assert b'"203.0.113.7"' in await said(edge, header, host=host)
    assert b" 429 " in await said(edge, V1, host=host)
    assert b'"2001:db8::7"' in await said(edge, b"PROXY TCP6 2001:db8::7 ::1 1 2\r\n", host=host)
    assert b'"127.0.0.1"' in await said(edge, b"PROXY UNKNOWN\r\n", host=host)


HAPROXY = """
listen front
  mode tcp
  timeout connect 9s
  timeout client 9s
  timeout server 9s
  bind fd@{front}
  unique-id-format %[uuid]
  tcp-request connection set-src str(203.0.113.7)
  server edge 127.0.0.1:{port} send-proxy-v2 proxy-v2-options crc32c,unique-id
"""


@pytest.mark.peer("haproxy")
async def test_proxy_protocol_header_with_haproxy_checksum_is_accepted(edge, tmp_path):
    await edge.write(gateway(listener(edge.port), **LISTED))
    with socket.create_server(("127.0.0.1", 0)) as front:
        (config := tmp_path / "haproxy.cfg").write_text(HAPROXY.format(front=front.fileno(), port=edge.port))
        with Child(["haproxy", "-db", "-f", config], pass_fds=[front.fileno()]):
            async with calling(front.getsockname()[1]) as (reader, writer):
                writer.write(GET)
                assert b'"203.0.113.7"' in await reader.read()


async def test_untrusted_malformed_or_missing_proxy_header_is_rejected(edge):
    await edge.write(gateway(listener(edge.port), **LISTED))
    for bad in (b"", V1.replace(b"203", b"999"), b"PROXY " + bytes(200), V2[:14] + b"\xff\xff"):
        assert await said(edge, bad) == b""
    await edge.write(gateway(listener(edge.port), ProxyProtocolFrom=["10.0.0.0/8"]))
    assert [await said(edge, it) for it in (V1, V2, b"")] == [b""] * 3
    await edge.write(gateway(listener(edge.port)))
    assert (await said(edge, V1)).startswith(b"HTTP/1.1 400 ")


async def test_client_that_never_finishes_its_proxy_header_is_cut_off(edge):
    await edge.write(gateway(listener(edge.port), **LISTED))
    edge.engines["edge"].ports[edge.port].waiting.limit_s = 0.01
    with capture_logs() as logs:
        assert await said(edge, V1[:10], b"") == b""
    assert any("first bytes took over" in line.get("problem", "") for line in logs)


@pytest.mark.parametrize("host", ["", "shop.test"])
async def test_load_balancer_health_check_is_not_logged_as_rejection(edge, host):
    await edge.write(gateway(listener(edge.port, *["shop"] * bool(host)), **LISTED))
    with capture_logs() as logs:
        gone = Mock(get_extra_info=lambda _: None)  # uvloop knows no address after a reset
        edge.engines["edge"].ports[edge.port].accept().connection_made(gone)
        for resets in (0, 1):
            with socket.create_connection(("127.0.0.1", edge.port)) as check:
                check.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))
                check.send(b"PROXY UNKNOWN\r\n")
        assert await said(edge, V1, host=host)
    assert not [it for it in logs if it["event"] == "traffic cut"]


@pytest.mark.parametrize(
    ("version", "named", "nobody"), [("v1", V1, b"PROXY UNKNOWN"), ("v2", V2, V2[:12] + b" ")]
)
async def test_app_receives_proxy_protocol_header_when_configured(edge, version, named, nobody):
    async def repeat(reader, writer):
        with suppress(asyncio.IncompleteReadError):
            writer.write(b"HTTP/1.0 200 OK\r\n\r\n" + await reader.readuntil(b"/seen"))
        writer.close()

    async with raw_app(repeat) as app:
        await edge.serve("db", app.port)
        defaults = {"Kind": "service-defaults", "Name": "db", "ProxyProtocol": version}
        await edge.write(defaults, gateway(listener(edge.port, Protocol="tcp"), **LISTED), tcp_route("db"))
        assert (await said(edge, V1)).endswith(b"\r\n\r\n" + named + b"GET /seen")
        await edge.write(
            defaults | {"Protocol": "http"}, gateway(listener(edge.port)), route(rule("/", "db"))
        )
        assert (await edge.get()).body.startswith(nobody)


async def test_sni_passthrough_works_alongside_tls_terminating_listener(edge):
    async def greet(reader, writer):
        writer.write(b"db got " + await reader.readline())
        writer.close()

    context = https_server_context(*pair_for("db.test"))
    async with await asyncio.start_server(greet, "127.0.0.1", 0, ssl=context) as server:
        await edge.serve("db", server.sockets[0].getsockname()[1])
        passing = listener(
            edge.port, Name="db", Protocol="tcp", Hostname="db.test", TLS={"Mode": "Passthrough"}
        )
        await edge.write(gateway(listener(edge.port, "shop"), passing, **LISTED), tcp_route("db"))
        assert await said(edge, V2, b"a\n", "db.test") == b"db got a\n"
        assert b'"203.0.113.7"' in await said(edge, V2, host="shop.test")
        assert b" 421 " in await said(edge, V2, GET.replace(b"host: a", b"host: db.test"), "shop.test")
        assert "TLS for db.test passes through" in await edge.explain("edge", "db")
        await edge.write(gateway(passing))
        assert await said(edge, b"", b"a\n", "db.test") == b"db got a\n"
        assert await said(edge, b"", host="shop.test") == await said(edge, b"") == b""


def showing(leaf):
    context = trusting()
    with memory_file(leaf.chain_pem + leaf.key_pem) as path:
        context.load_cert_chain(path)
    return context


@pytest.mark.invariant("caches")
async def test_new_connections_share_a_head_only_from_one_address_and_without_certificate(edge):
    async def seen(tls):
        return (await edge.get(headers={"connection": "close"}, tls=tls)).seen("client-cert")

    domain = Domain("a.weft", datetime.now(UTC))
    clients = {"FrontendValidation": {"CACertificates": domain.root_pem.decode(), "Optional": True}}
    await edge.write(gateway(listener(edge.port, "shop", TLS=clients)))
    shared = edge.engines["edge"].ports[edge.port].main.shared_heads
    ann, bob = showing(domain.leaf()), showing(domain.leaf())
    assert await seen(ann) != await seen(bob)
    assert not shared.messages
    assert await seen(True) == await seen(True) == []
    assert len(shared.messages) == 1
    assert len(await seen(ann)) == 1

    await edge.write(gateway(listener(edge.port), **LISTED))
    for address in (b"203.0.113.7", b"203.0.113.8", b"203.0.113.7"):
        assert b'"%b"' % address in await said(edge, V1.replace(b"203.0.113.7", address))
    assert len(edge.engines["edge"].ports[edge.port].main.shared_heads.messages) == 2
    await edge.write(route(rule("/other")))
    assert b" 404 " in await said(edge, V1)


async def test_only_clients_with_certificate_from_trusted_ca_connect_and_stay_connected(edge):
    async def trust(*domains, **more):
        clients = {"CACertificates": b"".join(it.root_pem for it in domains).decode(), **more}
        await edge.write(gateway(listener(edge.port, "shop", TLS={"FrontendValidation": clients})))

    async def seen(tls):
        with suppress(aiohttp.ClientError):
            return (await edge.get(headers={"Client-Cert": ":forged:"}, tls=tls)).seen("client-cert")

    now = datetime.now(UTC)
    ours, theirs = Domain("a.weft", now), Domain("b.weft", now)
    leaf = ours.leaf()
    ann, bob, shown = (
        showing(leaf),
        showing(theirs.leaf()),
        [f":{base64.b64encode(leaf.chain_der[0]).decode()}:"],
    )
    await trust(ours)
    assert [await seen(it) for it in (ann, bob, True)] == [shown, None, None]
    await trust(ours, theirs, Optional=True)
    assert (await seen(True), len(await seen(bob))) == ([], 1)
    await trust(ours)
    manager = edge.engines["edge"].ports[edge.port].main
    opened = manager.conn_stats.opened
    assert [await seen(it) for it in (ann, bob, True)] == [shown, None, None]
    assert manager.conn_stats.opened == opened, "the trusted client has kept its connection"
