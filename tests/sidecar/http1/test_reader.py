"""Messages as they may come: whole, in pieces, one behind the other."""

import pytest

from sidecar.http1.decoder import Decoder
from sidecar.http1.errors import BadMessage
from sidecar.http1.message import Message
from sidecar.http1.reader import Reader


def _requests(data: bytes, step: int) -> list[tuple[Message, bytes, bytes]]:
    """Head, body and trailers of each request in `data`, fed `step` octets at a time."""
    reader = Reader(Decoder(requests=True))
    found: list[tuple[Message, bytes, bytes]] = []
    message, body, more = None, b"", False
    for at in range(0, len(data), step):
        reader.feed(data[at : at + step])
        while True:
            if message is None:
                message = reader.read_head()
                if message is None:
                    break
                body, more = b"", reader.start_request_body(message)
            ended = not more
            if more:
                piece, ended = reader.read_body(7)
                body += piece
                if not piece and not ended:
                    break
            if ended:
                found.append((message, body, reader.trailers))
                message = None
    assert message is None and not reader.unread_bytes()
    return found


PIPELINE = (
    b"GET /1?q=a HTTP/1.1\r\nHost: Orders:80\r\nCookie: a=1\r\nTraceparent: 00-1\r\n"
    b"Connection: x-hop\r\nX-Hop: 1\r\n\r\n"
    b"\r\nPOST /2 HTTP/1.1\r\nhost: a\r\nContent-Length: 11\r\n\r\nhello world"
    b"PUT /3 HTTP/1.1\r\nhost: a\r\nTransfer-Encoding: Chunked\r\nTE: trailers\r\n\r\n"
    b"5;ext=1\r\nhello\r\n6\r\n world\r\n0\r\nX-Sum: 5\r\n\r\n"
    b"DELETE http://a:1/4 HTTP/1.1\r\nhost: a:1\r\nConnection: close\r\n\r\n"
)


@pytest.mark.parametrize("step", [1, 2, 3, 10, 100, 10_000])
def test_pipelined_requests_parse_under_any_fragmentation(step: int) -> None:
    first, second, third, fourth = _requests(PIPELINE, step)
    head = first[0].head
    assert (head.method, first[0].path(), head.authority, head.scheme) == (
        b"GET",
        b"/1?q=a",
        b"Orders:80",
        b"http",
    )
    assert [literal.name for literal in first[0].extra] == [b"cookie", b"traceparent"]
    assert head.value(b"x-hop") is None and head.value(b"connection") is None
    assert second[1] == third[1] == b"hello world"
    assert second[0].content_length() == 11 and third[0].content_length() == -1
    assert third[2] == b"X-Sum: 5\r\n\r\n" and third[0].head.value(b"te") == b"trailers"
    assert (fourth[0].head.authority, fourth[0].head.path) == (b"a:1", b"/4")
    assert [m[0].keep_alive for m in (first, second, third, fourth)] == [True, True, True, False]


def test_equal_header_sections_decode_to_same_cached_object() -> None:
    """Also where a trace id differs: what was decided for the head holds for it too."""
    decoder = Decoder(requests=True)
    one, two = (
        decoder.decode(b"GET / HTTP/1.1\r\nHost: a\r\nTraceparent: %d\r\n\r\n" % number) for number in (1, 2)
    )
    assert one.head is two.head and one.extra.wire != two.extra.wire
    decoder.set_head_fields(frozenset((b"traceparent",)))
    again = decoder.decode(b"GET / HTTP/1.1\r\nHost: a\r\nTraceparent: 1\r\n\r\n")
    assert again.head.value(b"traceparent") == b"1"


@pytest.mark.invariant("caches")
def test_header_needed_by_rules_is_included_in_cached_headers() -> None:
    decoder = Decoder(requests=True, promoted=frozenset((b"authorization",)))
    message = decoder.decode(b"GET / HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer x\r\n\r\n")
    assert message.head.value(b"authorization") == b"Bearer x"


@pytest.mark.parametrize(
    ("line", "status"), [(b"/a\tb HTTP/1.1", 400), (b"/\x7f HTTP/1.0", 400), (b"/ HTTP/3.0", 505)]
)
def test_only_unsupported_version_gets_505(line: bytes, status: int) -> None:
    with pytest.raises(BadMessage) as raised:
        Decoder(requests=True).decode(b"GET %b\r\nHost: a\r\n\r\n" % line)
    assert raised.value.status == status


def test_http_1_0_defaults_to_close_and_needs_no_host() -> None:
    decoder = Decoder(requests=True, authority=b"orders")
    message = decoder.decode(b"GET / HTTP/1.0\r\n\r\n")
    assert (message.head.authority, message.keep_alive, message.version) == (b"orders", False, b"1.0")
    assert decoder.decode(b"GET / HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n").keep_alive


def test_upgrades_become_extended_connect() -> None:
    """RFC 8441 section 5."""
    raw = (
        b"GET /chat HTTP/1.1\r\nHost: a\r\nConnection: keep-alive, Upgrade\r\nUpgrade: WebSocket\r\n"
        b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n"
    )
    message = Decoder(requests=True).decode(raw)
    assert message.upgrade == message.head.protocol == b"websocket"
    assert dict(message.head.fields)[b":method"] == b"CONNECT"
    assert message.head.method == b"GET"  # as rules read it
    assert message.extra.value(b"sec-websocket-version") == b"13"
    assert message.extra.value(b"sec-websocket-key") == b"dGhlIHNhbXBsZSBub25jZQ=="


@pytest.mark.parametrize(
    "raw",
    [
        b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\n"
        b"HTTP2-Settings: A\r\n\r\n",
        b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nConnection: Upgrade\r\n"
        b"Upgrade: websocket\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\n\r\n",
    ],
)
def test_unsupported_upgrade_is_stripped_from_request(raw: bytes) -> None:
    message = Decoder(requests=True).decode(raw)
    assert not message.upgrade and not message.head.protocol
    assert {name for name, _ in message.head.fields}.isdisjoint({b"upgrade", b"http2-settings"})


OK = b"HTTP/1.1 200 OK\r\n"


def _response(data: bytes, bodiless: bool = False) -> tuple[Message, bytes, bool]:
    reader = Reader(Decoder(requests=False))
    reader.feed(data)
    message = reader.read_head()
    assert message is not None
    more, body, ended = reader.start_response_body(message, bodiless), b"", True
    while more:
        piece, ended = reader.read_body(5)
        body += piece
        if ended or not piece:
            break
    return message, body, ended


def test_response_framing_and_headers_are_parsed() -> None:
    message, body, ended = _response(
        b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nKeep-Alive: timeout=5, max=9\r\n\r\nhello"
    )
    assert (message.head.status, body, ended, message.keep_alive_s) == (200, b"hello", True, 5)
    assert message.head.value(b"keep-alive") is None
    _, body, ended = _response(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n")
    assert (body, ended) == (b"abc", True)
    _, body, ended = _response(b"HTTP/1.0 200 OK\r\n\r\nto the end")
    assert (body, ended) == (b"to the end", False)
    message, body, ended = _response(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n", bodiless=True)
    assert (message.content_length(), body, ended) == (5, b"", True)
    for length in (0, 7):
        message, *_ = _response(
            b"HTTP/1.1 204 No Content\r\nContent-Length: %d\r\n\r\n" % length, bodiless=True
        )
        assert message.content_length() == -1 and not message.extra.wire
    message, *_ = _response(
        b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nSet-Cookie: a=1\r\nSet-Cookie: b=2\r\n\r\n"
    )
    assert [literal.value() for literal in message.extra] == [b"a=1", b"b=2"]


def test_101_response_maps_to_http2_200() -> None:
    message, *_ = _response(
        b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        b"Sec-WebSocket-Accept: x\r\n\r\n"
    )
    assert (message.head.status, message.upgrade) == (200, b"websocket")
    assert message.head.value(b"sec-websocket-accept") == b"x"


@pytest.mark.parametrize("method", [b"MKCOL", b"VERSION-CONTROL", b"BAN", b"DESCRIBE", b"PRI", b"m.1"])
def test_custom_http_methods_are_accepted(method: bytes) -> None:
    """RFC 9110 section 9.1."""
    assert Decoder(requests=True).decode(method + b" / HTTP/1.1\r\nHost: a\r\n\r\n").head.method == method


def test_headers_and_trailers_are_limited_by_size_not_count() -> None:
    names = [b"x-%d" % number for number in range(500)]
    fields = b"".join(name + b": 1\r\n" for name in names)
    head = b"PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nConnection: %b\r\n" % b",".join(
        names[:50]
    )
    trailers = b"A: %b\r\n\r\n" % (b"a" * 40_000)
    ((message, _, read),) = _requests(head + fields + b"\r\n0\r\n" + trailers, 1000)
    assert message.extra.value(b"x-499") == b"1" and read == trailers
    assert message.extra.value(b"x-49") is None


@pytest.mark.parametrize(
    ("said", "seconds"),
    [(b"max=9, Timeout = 7", 7), (b'timeout="2.5";max=1', 2), (b"timeout=0", 0), (b"timeout=x", -1)],
)
def test_keep_alive_timeout_is_parsed(said: bytes, seconds: int) -> None:
    message, *_ = _response(OK + b"Content-Length: 0\r\nKeep-Alive: %b\r\n\r\n" % said)
    assert (message.keep_alive_s, message.keep_alive) == (seconds, seconds != 0)
