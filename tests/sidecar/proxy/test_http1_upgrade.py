"""Only an answer that switches opens a tunnel (RFC 9110 section 7.8): whatever else is sent is judged."""

import asyncio

import pytest

from sidecar.config.snapshot import Protocol
from sidecar.http1 import websocket
from tests.sidecar.proxy.upgrades import (
    CHUNKED,
    FORGED,
    LAST,
    OK,
    ORDINARY,
    SECRET,
    SOCKET,
    UPGRADE,
    scripted_peer,
    seen_through_two,
    way,
)
from tests.support.data_plane.http1 import Pair, calling, pair, raw_app
from tests.support.data_plane.proxy_engines import inbound_port
from tests.support.data_plane.scripted import get
from tests.support.protocols.wire import Wire, dial
from tests.support.waiting import until

SWITCHES = b"101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %b\r\n"
CONNECT = (
    (":method", "CONNECT"),
    (":protocol", "websocket"),
    (":scheme", "http"),
    (":path", "/socket"),
    (":authority", "orders"),
)


@pytest.mark.parametrize("sidecars", [1, 2])
@pytest.mark.parametrize("case", ORDINARY)
async def test_non_101_response_to_upgrade_opens_no_tunnel(case: str, sidecars: int) -> None:
    """It reaches the caller as it is, and what the caller sent behind its request is a request."""
    answer, tail = ORDINARY[case]
    async with way(sidecars, answer) as there, calling(there.port) as (reader, writer):
        ask = b"GET %b/socket HTTP/1.1\r\nHost: %b\r\n" % (there.root, there.host)
        writer.write(ask + UPGRADE + b"\r\n" + ask + FORGED + b"\r\n")
        for _ in range(2):
            got = await reader.readuntil(tail)
            assert got.startswith(b"HTTP/1.1 " + answer.partition(b"\r\n")[0] + b"\r\n")
            assert b"x-weft" not in got
        assert len(there.seen.heads) == 2
        assert b"websocket" in there.seen.heads[0] and b"forged" not in there.seen.heads[1]


async def test_request_after_declined_upgrade_is_parsed_and_sanitized() -> None:
    async with seen_through_two(OK) as (seen, there), calling(there.port) as (reader, writer):
        writer.write(SOCKET)
        assert (await reader.readuntil(b"\r\n\r\nok")).startswith(b"HTTP/1.1 200 OK")
        writer.write(LAST)
        assert (await reader.read()).startswith(b"HTTP/1.1 200 OK")
        assert b"forged" not in seen.heads[1] and b"URI=spiffe://dc1.weft/" in seen.heads[1]


async def _peer(there: Pair) -> Wire:
    """A proven caller that speaks HTTP/2 by hand, as another sidecar."""
    return await dial(inbound_port(there.orders), ssl=there.mesh.tls("web").client)


async def test_peer_data_after_declined_upgrade_is_discarded() -> None:
    """A sidecar that takes any answer for a tunnel passes all on that its caller sends."""
    async with seen_through_two(OK) as (seen, there):
        wire = await _peer(there)
        wire.headers(1, CONNECT)
        wire.data(1, SECRET + b"\r\n")  # before the answer, and after it
        heard = await wire.over(1)
        wire.data(1, SECRET + b"\r\n")
        wire.data(1, SECRET + b"\r\n", end=True)
        # RFC 9110 section 9.3.6: 2xx would say that the tunnel is open.
        assert heard.blocks[0][":status"] == "404" and heard.data == b"ok"
        wire.headers(3, get(), end=True)
        assert (await wire.over(3)).blocks[0][":status"] == "200"
        assert len(seen.heads) == 2 and not any(b"secret" in head for head in seen.heads)
        await until(lambda: there.orders.outbox.buffered == 0, "nothing is held")
        wire.close()


async def test_data_sent_during_declined_upgrade_response_is_discarded() -> None:
    go = asyncio.Event()
    got: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nno")
        await go.wait()
        writer.write(b"pe")
        got.append(await reader.read())

    async with raw_app(serve) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        wire = await _peer(there)
        wire.headers(1, CONNECT)
        await until(lambda: wire.heard(1).data, "the answer begins")
        for _ in range(100):
            wire.data(1, SECRET + b"\r\n")
        await wire.pinged()
        go.set()
        assert (await wire.over(1)).data == b"nope"
        await until(lambda: got, "the application's connection ends")
        assert got == [b""]
        wire.close()


async def test_declined_upgrade_releases_app_connection_without_end_stream() -> None:
    async with seen_through_two(CHUNKED) as (_, there):
        wire = await _peer(there)
        wire.headers(1, CONNECT)
        await wire.over(1)
        await until(
            lambda: not there.orders.apps.http1.connector.connections(), "the application's connection ends"
        )
        wire.close()


@pytest.mark.parametrize("ends_at_once", [False, True])
async def test_peer_200_with_content_length_or_end_stream_opens_no_tunnel(ends_at_once: bool) -> None:
    """Older sidecars answer so where the application ignored the request."""

    answered: set[int] = set()

    def answer(wire: Wire, sid: int) -> None:
        if sid in answered:  # its end came behind the answer
            return
        answered.add(sid)
        size = () if ends_at_once else (("content-length", "2"),)
        wire.headers(sid, ((":status", "200"), *size), end=ends_at_once)
        if not ends_at_once:
            wire.data(sid, b"ok", end=True)

    async with scripted_peer(answer) as (peer, port), calling(port) as (reader, writer):
        writer.write(SOCKET + LAST)
        wire = await peer.wire()
        (sid,) = await wire.asked()
        answer(wire, sid)  # a request to switch has not ended, so the peer does not answer it by itself
        assert (await reader.read()).count(b"HTTP/1.1 200 OK\r\n") == 2
        assert wire.heard(sid).data == b""


@pytest.mark.parametrize(
    "answer",
    [
        SWITCHES % b"other" + b"\r\n",
        SWITCHES % b"websocket" + b"Sec-WebSocket-Accept: x\r\n\r\n",
        SWITCHES % b"websocket" + b"\r\n",
        b"101 Switching Protocols\r\n\r\n",
    ],
    ids=["another protocol", "a wrong accept", "no accept", "no protocol"],
)
async def test_unrequested_101_opens_no_tunnel(answer: bytes) -> None:
    async with seen_through_two(answer) as (seen, there), calling(there.port) as (reader, writer):
        writer.write(SOCKET + LAST)
        answers = await reader.read()
        assert answers.count(b"HTTP/1.1 502 ") == 2 == answers.count(b"HTTP/1.1 ")
        assert len(seen.heads) == 2 and b"forged" not in seen.heads[1]


async def test_upgrade_request_with_body_is_forwarded_without_upgrade() -> None:
    """HTTP/2 has no request that has both."""
    async with seen_through_two(OK) as (seen, there), calling(there.port) as (reader, writer):
        body = b"\r\n\r\n"
        ask = SOCKET.replace(b"Host: a\r\n", b"Host: a\r\nContent-Length: %d\r\n" % len(body))
        writer.write(ask + body + LAST)
        assert (await reader.read()).count(b"HTTP/1.1 200 OK") == 2
        assert not any(b"upgrade" in head.lower() for head in seen.heads)


async def test_connect_request_is_not_forwarded_to_http_app() -> None:
    async with seen_through_two(OK) as (seen, there), calling(there.port) as (reader, writer):
        writer.write(b"CONNECT a:80 HTTP/1.1\r\nHost: a:80\r\n\r\n" + LAST)
        with pytest.raises(ConnectionResetError):  # it is a TCP stream, which a service of HTTP refuses
            await reader.read(1)
        assert not any(b"forged" in head for head in seen.heads)


async def test_request_after_denied_connect_is_also_authorized() -> None:
    """The forward proxy serves CONNECT: what it refuses opens nothing either."""
    async with way(1, OK) as there, calling(there.port) as (reader, writer):
        writer.write(b"CONNECT a.example:80 HTTP/1.1\r\nHost: a.example:80\r\n\r\n")
        writer.write(b"GET http://b.example/ HTTP/1.1\r\nHost: b.example\r\nConnection: close\r\n\r\n")
        assert (await reader.read()).count(b"HTTP/1.1 403 ") == 2
        assert not there.seen.heads


@pytest.mark.parametrize("protocol", [b"websocket", b"other/2"])
async def test_interim_responses_are_forwarded_before_101(protocol: bytes) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await reader.readuntil(b"\r\n\r\n")
        key = head.partition(b"sec-websocket-key: ")[2].partition(b"\r\n")[0]
        accept = b"Sec-WebSocket-Accept: %b\r\n" % websocket.accept_value(key)
        writer.write(b"HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 " + SWITCHES % protocol + accept + b"\r\n")
        while data := await reader.read(100):
            writer.write(data.upper())

    async with (
        raw_app(serve) as app,
        pair(app, app_protocol=Protocol.HTTP) as there,
        calling(there.port) as (reader, writer),
    ):
        writer.write(SOCKET.replace(b": websocket", b": " + protocol) + b"hello")
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 103 ")
        head = await reader.readuntil(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 101 ") and b"upgrade: " + protocol in head
        assert await reader.readexactly(5) == b"HELLO"


@pytest.mark.invariant("caller")
@pytest.mark.parametrize("protocol", [b"TLS/1.2", b"tls", b"HTTP/2.0", b"h2", b"h2c-14"])
async def test_application_is_not_offered_an_upgrade_that_carries_http(protocol: bytes) -> None:
    """After the switch, no sidecar would read the requests. Apache's client offers TLS with each GET."""
    async with seen_through_two(OK) as (seen, there):
        offer = b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: %b\r\n\r\n" % protocol
        assert (await there.ask(offer, b"ok")).startswith(b"HTTP/1.1 200 ")
        assert b"upgrade" not in seen.heads[0].lower()
