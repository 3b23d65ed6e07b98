"""The key of a WebSocket on its way through proxies that pass it on, make it anew, or do without."""

import asyncio

import pytest

from sidecar.config.snapshot import Protocol
from sidecar.h2 import settings
from sidecar.http1 import websocket
from sidecar.proxy.upstream import SIDECAR_SETTINGS
from tests.support.data_plane.http1 import calling, pair, port_to, raw_app
from tests.support.data_plane.proxy_engines import EngineMesh, inbound_port
from tests.support.protocols.wire import App, Header, dial
from tests.support.waiting import until

KEY, ACCEPT = "dGhlIHNhbXBsZSBub25jZQ==", "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="  # RFC 6455 section 1.3
ASK = (
    b"GET /chat HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Key: %b\r\n\r\n" % KEY.encode()
)
CONNECT: tuple[Header, ...] = (
    (":method", "CONNECT"),
    (":protocol", "websocket"),
    (":scheme", "http"),
    (":path", "/chat"),
    (":authority", "orders"),
)


STREAMS = 3  # SETTINGS_MAX_CONCURRENT_STREAMS


@pytest.mark.parametrize(("streams", "seen"), [(100, KEY), (2048, None)], ids=["Envoy", "a sidecar"])
async def test_websocket_key_is_forwarded_only_to_non_weft_proxies(streams: int, seen: str | None) -> None:
    """Sidecars make one, and older ones add it to what came: they are known by their SETTINGS."""
    mesh = EngineMesh()
    peer = await App((STREAMS, streams), ssl=mesh.tls("orders").server).start()
    try:
        async with calling(await port_to(mesh, peer.port)) as (reader, writer):
            writer.write(ASK)
            wire = await peer.wire()
            (sid,) = await wire.asked()
            assert wire.heard(sid).blocks[0].get("sec-websocket-key") == seen
            wire.headers(sid, ((":status", "200"), ("sec-websocket-accept", "of another key")))
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
        assert head.startswith("HTTP/1.1 101 ")
        assert head.count("sec-websocket-accept") == 1 and f"sec-websocket-accept: {ACCEPT}\r\n" in head
    finally:
        await mesh.close()
        peer.close()


async def test_http2_settings_match_fingerprint_used_to_detect_weft_sidecars() -> None:
    assert settings.local_settings(client=False)[STREAMS] == SIDECAR_SETTINGS[0]
    assert settings.INITIAL_WINDOW_SIZE not in settings.local_settings(client=False)
    assert SIDECAR_SETTINGS[1] == settings.STREAM_WINDOW_BYTES


@pytest.mark.parametrize("key", [KEY, ""], ids=["Envoy", "a sidecar"])
async def test_app_gets_one_websocket_key_and_client_gets_matching_accept(key: str) -> None:
    heads: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        heads.append(head := await reader.readuntil(b"\r\n\r\n"))
        accept = websocket.accept_value(websocket.extract_key(head))
        writer.write(
            b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
            b"Sec-WebSocket-Accept: %b\r\n\r\nhello" % accept
        )
        await reader.read()

    async with raw_app(serve) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        wire = await dial(inbound_port(there.orders), ssl=there.mesh.tls("web").client)
        wire.headers(1, (*CONNECT, *((("sec-websocket-key", key),) if key else ())))
        await until(lambda: wire.heard(1).data, "the tunnel is open")
        assert wire.heard(1).blocks[0][":status"] == "200"
        assert wire.heard(1).blocks[0].get("sec-websocket-accept") == (ACCEPT if key else None)
        assert heads[0].count(b"sec-websocket-key") == 1 and key.encode() in heads[0]
        wire.close()
