"""HTTP/1.1 upgrade requests, and applications that record what reaches them."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import NamedTuple

from sidecar.config.snapshot import EgressRule, Protocol
from sidecar.proxy.engine import EGRESS
from tests.sidecar.proxy.egress_engine import proxy
from tests.support.data_plane.http1 import Pair, pair, port_to, raw_app
from tests.support.data_plane.proxy_engines import EngineMesh
from tests.support.data_plane.scripted import Answer, Peer

UPGRADE = b"Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
SOCKET = b"GET /socket HTTP/1.1\r\nHost: a\r\n" + UPGRADE + b"\r\n"
FORGED = b"X-Forwarded-Client-Cert: URI=spiffe://forged\r\n"
SECRET = b"GET /secret HTTP/1.1\r\nHost: a\r\n" + FORGED
LAST = SECRET + b"Connection: close\r\n\r\n"
OK = b"200 OK\r\nContent-Length: 2\r\n\r\nok"
CHUNKED = b"200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n"
# What an application that does not switch may answer, and how that ends where it reaches the caller.
ORDINARY = {
    "sized": (OK, b"\r\n\r\nok"),
    "chunked": (CHUNKED, b"\r\n\r\n2\r\nok\r\n0\r\n\r\n"),
    "empty": (b"204 No Content\r\n\r\n", b"\r\n\r\n"),
    "empty with a length": (b"204 No Content\r\nContent-Length: 2\r\n\r\n", b"\r\n\r\n"),
    "refused": (b"426 Upgrade Required\r\nContent-Length: 2\r\n\r\nno", b"\r\n\r\nno"),
    "redirected": (b"302 Found\r\nLocation: /\r\nContent-Length: 0\r\n\r\n", b"\r\n\r\n"),
    "failed": (b"500 Internal Server Error\r\nContent-Length: 2\r\n\r\nno", b"\r\n\r\nno"),
}


class Seen:
    """An application that reads requests with a keep-alive, and answers all of them in the same way."""

    def __init__(self, answer: bytes) -> None:
        self.answer = answer
        self.heads: list[bytes] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            self.heads.append(await reader.readuntil(b"\r\n\r\n"))
            writer.write(b"HTTP/1.1 " + self.answer)


@contextlib.asynccontextmanager
async def seen_through_two(answer: bytes) -> AsyncIterator[tuple[Seen, Pair]]:
    seen = Seen(answer)
    async with raw_app(seen.serve) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        yield seen, there


class Way(NamedTuple):
    """From an HTTP/1.1 caller to the application."""

    seen: Seen
    port: int
    root: bytes  # what stands before the path on the line of a request
    host: bytes


@contextlib.asynccontextmanager
async def way(sidecars: int, answer: bytes) -> AsyncIterator[Way]:
    """Through two sidecars of the mesh, or through one to a destination outside."""
    if sidecars == 2:
        async with seen_through_two(answer) as (seen, there):
            yield Way(seen, there.port, b"", b"a")
    else:
        seen = Seen(answer)
        async with raw_app(seen.serve) as app, proxy(EgressRule("all", "127.0.0.0/8")) as engine:
            port = int(engine.bound_listeners()[EGRESS].rpartition(":")[2])
            yield Way(seen, port, b"http://127.0.0.1:%d" % app.port, b"127.0.0.1:%d" % app.port)


@contextlib.asynccontextmanager
async def scripted_peer(answer: Answer) -> AsyncIterator[tuple[Peer, int]]:
    """Another sidecar, and the port of ours through which an HTTP/1.1 caller reaches it."""
    mesh = EngineMesh()
    peer = await Peer(mesh, answer).start()
    try:
        yield peer, await port_to(mesh, peer.port)
    finally:
        await mesh.close()
        peer.close()
