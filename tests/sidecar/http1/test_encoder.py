"""What is written, from what the switch knows."""

import pytest

from sidecar.h2.block import Extra, Literal
from sidecar.h2.names import ALWAYS_IN_HEAD
from sidecar.h2.placement import placement_of
from sidecar.h2.primitives import encode_raw
from sidecar.http1 import declined_upgrade, websocket
from sidecar.http1.encoder import (
    HAS_DATE,
    HAS_LENGTH,
    RequestEncoder,
    ResponseEncoder,
    encode_chunk,
    finish_request,
    last_chunk,
)

GET = ((b":method", b"GET"), (b":scheme", b"http"), (b":path", b"/a?b"), (b":authority", b"orders"))
POST = ((b":method", b"POST"), *GET[1:])


def _extra(*fields: tuple[bytes, bytes]) -> Extra:
    return Extra().with_literals(Literal(name, encode_raw(value), False) for name, value in fields)


def test_request_gets_correct_body_framing_headers() -> None:
    encoder = RequestEncoder()
    head = b"/a?b HTTP/1.1\r\nhost: orders\r\n"
    assert finish_request(encoder.encode(GET), 1) == (b"GET " + head + b"\r\n", False)
    assert finish_request(encoder.encode(POST), 1) == (b"POST " + head + b"content-length: 0\r\n\r\n", False)
    assert finish_request(encoder.encode(POST), 0) == (
        b"POST " + head + b"transfer-encoding: chunked\r\n\r\n",
        True,
    )
    sized = encoder.encode((*POST, (b"content-length", b"3")))
    assert finish_request(sized, 0) == (b"POST " + head + b"content-length: 3\r\n\r\n", False)


@pytest.mark.invariant("parsing")
def test_split_cookie_headers_are_joined() -> None:
    """RFC 9113 section 8.2.3, wherever the crumbs lie."""
    encoder = RequestEncoder()
    crumbs = (b"cookie", b"a=1"), (b"x-a", b"b"), (b"cookie", b"b=2")
    for made in encoder.encode((*GET, *crumbs)), encoder.encode(GET, _extra(*crumbs)):
        assert made.endswith(b"orders\r\nx-a: b\r\ncookie: a=1; b=2\r\n")


def test_te_is_listed_in_connection_header() -> None:
    """RFC 9110 section 10.1.4: or a proxy behind us would pass it on."""
    assert b"\r\nconnection: TE\r\nte: trailers\r\n" in RequestEncoder().encode((*GET, (b"te", b"trailers")))
    upgrade = ((b":method", b"CONNECT"), (b":protocol", b"x"), *GET[1:], (b"te", b"trailers"))
    assert RequestEncoder().encode(upgrade).count(b"connection") == 1


def test_request_gets_exactly_one_host_header() -> None:
    encoder = RequestEncoder()
    assert encoder.encode((*GET, (b"host", b"orders"))).count(b"host") == 1
    without = (*GET[:3], (b"host", b"orders"))
    assert b"host: orders\r\n" in encoder.encode(without)


def test_websocket_handshake_key_and_accept_are_generated() -> None:
    """RFC 6455 section 1.3."""
    fields = ((b":method", b"CONNECT"), (b":protocol", b"websocket"), *GET[1:])
    asked = websocket.fields_for_next_hop(fields, makes_its_own=False, nonce=b"the sample nonce")
    made, chunked = finish_request(RequestEncoder().encode(asked), 0)
    assert not chunked and made.startswith(b"GET /a?b HTTP/1.1\r\n")
    assert b"upgrade: websocket\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n" in made
    assert websocket.extract_key(made) == b"dGhlIHNhbXBsZSBub25jZQ=="
    assert websocket.fields_for_next_hop(asked, makes_its_own=False, nonce=b"another") == asked
    assert websocket.fields_for_next_hop(asked, makes_its_own=True, nonce=b"another") == fields
    assert websocket.accept_value(b"dGhlIHNhbXBsZSBub25jZQ==") == b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo="


def test_response_status_and_headers_are_encoded() -> None:
    encoder = ResponseEncoder()
    ok = (b":status", b"200")
    made = encoder.encode((ok, (b"content-length", b"2"), (b"date", b"now")))
    assert made == bytes((HAS_LENGTH | HAS_DATE,)) + b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\ndate: now\r\n"
    assert encoder.encode(((b":status", b"299"),))[1:] == b"HTTP/1.1 299 \r\n"
    cookies = encoder.encode(
        ((b":status", b"200"),), _extra((b"set-cookie", b"a=1"), (b"set-cookie", b"b=2"))
    )
    assert cookies.endswith(b"set-cookie: a=1\r\nset-cookie: b=2\r\n")


def test_cache_is_keyed_by_identity_and_bounded() -> None:
    encoder = ResponseEncoder()
    lists = [((b":status", b"200"), (b"x", b"%d" % number)) for number in range(1000)]
    for fields in lists:
        assert encoder.encode(fields).endswith(fields[1][1] + b"\r\n")
        assert encoder.memo[id(fields)].fields is fields
    assert len(encoder.memo) <= 128


def test_chunks_and_trailers_are_encoded() -> None:
    assert encode_chunk(b"hello world") == b"b\r\nhello world\r\n"
    assert last_chunk() == b"0\r\n\r\n"
    assert last_chunk(ResponseEncoder().encode(((b"x-sum", b"5"),))) == b"0\r\nx-sum: 5\r\n\r\n"


@pytest.mark.parametrize("size", [1, 126, 127, 200])
@pytest.mark.parametrize(
    "name",
    [
        *(b"traceparent", b"x-request-id", b"content-length", b"cookie", b"date", b"expect", b"te", b"host"),
        *(b"transfer-encoding", websocket.ACCEPT, declined_upgrade.STATUS),
    ],
)
def test_cached_and_uncached_header_fields_encode_identically(name: bytes, size: int) -> None:
    request = ((b":method", b"POST"), (b":path", b"/"), (b":authority", b"a"))
    if name in ALWAYS_IN_HEAD:
        assert not placement_of(frozenset()).classify_name(name).is_extra_field(b"1" * size)
        return
    for kind, fields in (RequestEncoder, request), (ResponseEncoder, ((b":status", b"200"),)):
        encoder = kind()
        for value in b"1" * size, b"2" * size:
            made = encoder.encode(fields, _extra((name, value)))
            whole = kind().encode((*fields, (name, value)))
            assert made[1:] == whole[1:]
            assert encoder.marks == made[0] == whole[0] | (HAS_DATE if name == b"date" else 0)
