"""What a proxy does to a message because it is one (RFC 9110 section 7.6), and what it leaves alone."""

import json

import pytest

from sidecar.config.snapshot import Protocol
from tests.sidecar.proxy.upgrades import Seen
from tests.support.data_plane.http1 import aiohttp_app, pair, raw_app
from tests.support.data_plane.scripted import get
from tests.support.protocols.wire import dial

ASK = b"%b /seen HTTP/1.1\r\nHost: a\r\nConnection: close%b\r\n\r\n"


async def _seen(*lines: bytes, method: bytes = b"GET") -> tuple[bytes, dict[str, str]]:
    """The answer, and the fields that the application saw."""
    async with aiohttp_app() as app, pair(app, app_protocol=Protocol.HTTP) as there:
        answer = await there.ask(ASK % (method, b"".join(b"\r\n" + line for line in lines)))
    body = answer.partition(b"\r\n\r\n")[2]
    return answer, dict(json.loads(body)["fields"]) if body.startswith(b"{") else {}


async def test_via_header_passes_unchanged() -> None:
    """As Envoy does by default: a sidecar is part of the host that it stands on, and nginx, for one,
    compresses nothing for requests that have passed a proxy (`gzip_proxied`)."""
    _, fields = await _seen(b"Via: 1.1 edge")
    assert fields["via"] == "1.1 edge"
    assert "via" not in (await _seen())[1]
    seen = Seen(b"200 OK\r\nVia: 1.1 cache\r\nContent-Length: 0\r\n\r\n")
    async with raw_app(seen.serve) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        assert (await there.ask(ASK % (b"GET", b""))).count(b"via: 1.1 cache\r\n") == 1


@pytest.mark.parametrize("method", [b"OPTIONS", b"TRACE"])
async def test_sidecar_responds_when_max_forwards_reaches_zero(method: bytes) -> None:
    """RFC 9110 section 7.6.2. There are two proxies on the way."""
    status = b"200" if method == b"OPTIONS" else b"501"
    seen = Seen(b"299 Here\r\nContent-Length: 0\r\n\r\n")
    async with raw_app(seen.serve) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        for forwards in (b"0", b"1"):
            answer = await there.ask(ASK % (method, b"\r\nMax-Forwards: " + forwards))
            assert answer.startswith(b"HTTP/1.1 " + status) and not seen.heads
        for forwards, left in ((b"2", b"0"), (b"10", b"8"), (b"many", b"many")):
            answer = await there.ask(ASK % (method, b"\r\nMax-Forwards: " + forwards))
            assert answer.startswith(b"HTTP/1.1 299 ")
            assert b"\r\nmax-forwards: " + left + b"\r\n" in seen.heads.pop()
        wire = await dial(there.port)
        head = tuple((name, method.decode() if name == ":method" else value) for name, value in get())
        wire.headers(1, (*head, ("max-forwards", "1")), end=True)
        assert (await wire.over(1)).blocks[0][":status"] == status.decode()
        wire.headers(3, (*head, ("max-forwards", "2")), end=True)
        assert (await wire.over(3)).blocks[0][":status"] == "299"
        wire.close()


async def test_max_forwards_is_ignored_for_get() -> None:
    assert (await _seen(b"Max-Forwards: 0"))[1]["max-forwards"] == "0"


async def test_te_trailers_is_forwarded_and_other_codings_are_dropped() -> None:
    """RFC 9110 section 10.1.4: the codings are between two hops, trailers are taken by all of ours."""
    _, fields = await _seen(b"Connection: TE", b"TE: deflate;q=0.5, trailers")
    assert (fields["te"], fields["connection"]) == ("trailers", "TE")
    assert "te" not in (await _seen(b"Connection: TE", b"TE: gzip, x-trailers"))[1]


async def test_trailer_header_and_trailers_are_forwarded() -> None:
    """RFC 9110 section 6.6.2: it is no field of the connection, and the trailers pass."""
    seen = Seen(
        b"200 OK\r\nTrailer: X-Sum\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nX-Sum: 2\r\n\r\n"
    )
    async with raw_app(seen.serve) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        answer = await there.ask(ASK % (b"GET", b""))
        assert b"\r\ntrailer: X-Sum\r\n" in answer and answer.endswith(b"0\r\nx-sum: 2\r\n\r\n")
