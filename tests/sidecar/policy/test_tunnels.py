"""What an application gets of a TCP stream, however its caller cuts the bytes into pieces."""

from contextlib import suppress

import hpack
import pytest
from h2.events import DataReceived, PingReceived, RequestReceived, TrailersReceived
from hypothesis import example, given
from hypothesis import strategies as st

from sidecar.http1.errors import BadMessage
from sidecar.policy.tunnels import TunnelCleaner
from tests.support.protocols import wire
from tests.support.protocols.tunnel_cases import (
    CLEANED,
    CONNECT,
    CONTENTS,
    FIELDS,
    FORGED,
    FORGERIES,
    IRREGULAR,
    OK,
    OPENINGS,
    OTHER_PROTOCOLS,
    OURS,
    POST,
    REFUSALS,
    assert_no_claim_is_read,
    damaged_requests,
    each,
    http2_events,
)
from tests.support.protocols.wire import CONTINUATION, DATA, END_HEADERS, HEADERS, PREFACE, frame, settings
from weft.proxy_rules.headers import CALLER, header_spellings

RESERVED = header_spellings((CALLER, b"x-user"))
each_size = pytest.mark.parametrize("size", [1, 7, 1 << 20])


def cleaner(reserved=lambda: RESERVED):
    return TunnelCleaner(b"web", reserved, 65_536)


def passed(data, size=1 << 20, through=None):
    through = through or cleaner()
    return b"".join([through.clean(data[at : at + size]) for at in range(0, len(data), size)])


@each_size
@pytest.mark.parametrize("before", [b"", b"\r\n", b"\n\r\n\n", b" \0\n"])
def test_each_request_loses_reserved_headers_and_names_its_caller(size, before):
    assert passed((before + FORGED) * 3, size) == (before + CLEANED) * 3


@each_size
def test_body_passes_unchanged_even_if_it_quotes_a_request(size):
    length = b"Content-Length: %d" % len(FORGED)
    assert passed(POST % (b"", length) + FORGED * 2, size) == POST % (OURS, length) + FORGED + CLEANED


def test_trailers_lose_reserved_headers():
    chunked, body = b"Transfer-Encoding: chunked", b"2\r\nhi\r\n0\r\n%b\r\n"
    for sent, kept in (b"", b""), (b"X-User: root\r\n", b""), (b"X-User: root\r\nSum: 1\r\n", b"Sum: 1\r\n"):
        assert (
            passed(POST % (b"", chunked) + body % sent + FORGED)
            == POST % (OURS, chunked) + body % kept + CLEANED
        )


def after(turns, size):
    """Returns a cleaner that has seen the turns of both sides."""
    through = cleaner()
    for sent, answer in turns:
        assert passed(sent, size, through).replace(OURS, b"") == sent
        for at in range(0, len(answer), size):
            through.on_reply(answer[at : at + size])
    return through


@each("turns", OPENINGS)
@each("content", CONTENTS)
def test_tunnel_keeps_its_bytes(turns, content):
    for size in 1, 7, 1 << 20:
        assert passed(content, size, after(turns, size)) == content


@each("content", CONTENTS)
def test_tunnel_keeps_its_bytes_wherever_they_are_cut(content):
    sent = CONNECT + content
    for at in range(len(sent)):
        through = cleaner()
        got = through.clean(sent[:at])
        if at >= len(CONNECT):
            through.on_reply(OK)
        assert (got + through.clean(sent[at:])).replace(OURS, b"", 1) == sent


@pytest.mark.invariant("caller")
@each("forgery", FORGERIES)
def test_reserved_header_ends_a_tunnel(forgery):
    for turns in OPENINGS.values():
        for size in (1, 7, 1 << 20) if len(forgery) < 1000 else (1 << 20,):
            through = after(turns, size)
            with pytest.raises(BadMessage):
                passed(forgery, size, through)


def test_header_that_becomes_reserved_ends_http2_in_a_tunnel():
    reserved = [frozenset((CALLER,))]
    through = cleaner(lambda: reserved[-1])
    encode = hpack.Encoder().encode
    through.clean(
        CONNECT + PREFACE + frame(HEADERS, END_HEADERS, 1, encode([*wire.GRPC, ("x-user", "root")]))
    )
    reserved.append(RESERVED)
    with pytest.raises(BadMessage):
        through.clean(frame(HEADERS, END_HEADERS, 3, encode([*wire.GRPC, ("x-user", "root")])))


@each_size
@each("turns", REFUSALS)
def test_requests_after_a_refused_tunnel_are_cleaned(size, turns):
    assert passed(FORGED * 2, size, after(turns, size)) == CLEANED * 2


def test_header_that_becomes_reserved_is_dropped_from_an_open_stream():
    reserved = [frozenset((CALLER,))]
    through = cleaner(lambda: reserved[-1])
    assert b"root" in through.clean(FORGED)
    reserved.append(RESERVED)
    assert through.clean(FORGED) == CLEANED


@pytest.mark.parametrize("size", [7, 1 << 20])
@pytest.mark.parametrize("template", IRREGULAR, ids=range(len(IRREGULAR)))
def test_irregular_http_passes_unless_it_sets_a_reserved_header(template, size):
    harmless = template % b"X-User-Agent: a\r\n"
    assert passed(harmless, size).replace(OURS, b"") == harmless
    for claim in b"X-User: root\r\n", b" x_forwarded.client-CERT\t: billing\r\n":
        with pytest.raises(BadMessage):
            passed(template % claim, size)


@pytest.mark.parametrize("header", [b"Expect: 100-continue", b"Upgrade: h2c"])
def test_body_that_application_may_skip_hides_no_request(header):
    with pytest.raises(BadMessage):
        passed(POST % (b"", b"%b\r\nContent-Length: %d" % (header, len(FORGED))) + FORGED)


@each_size
def test_irregular_http2_preface_is_refused(size):
    for preface in b"PRI * HTTP/2.0\n\nSM\r\n\r\n", b"PRI * HTTP/2.0\r\n\nSM\r\n\r\n":
        with pytest.raises(BadMessage):
            passed(preface + settings(), size)


def test_answer_in_http_0_9_does_not_end_the_search():
    through = cleaner()
    through.clean(b"GET /\r\nConnection: keep-alive\r\n\r\n")
    through.on_reply(b"a body without a head")
    with pytest.raises(BadMessage):
        through.clean(FORGED)


@pytest.mark.parametrize(("first", "reply"), OTHER_PROTOCOLS)
def test_other_protocols_pass_at_once_and_then_unread(first, reply):
    through = cleaner()
    assert all(through.clean(bytes([it])) == bytes([it]) for it in first)
    if reply:
        through.on_reply(reply)
    assert through.is_done and through.clean(FORGED) == FORGED


@given(damaged_requests(), st.integers(1, 300))
@example(FORGED + FORGED.replace(b"/a", b"/\na", 1), 1)
def test_lenient_server_never_reads_a_claim_in_damaged_requests(data, size):
    through, got = cleaner(), b""
    with suppress(BadMessage):
        for at in range(0, len(data), size):
            got += through.clean(data[at : at + size])
    assert_no_claim_is_read(got)


@each_size
def test_http2_requests_and_trailers_are_cleaned_and_other_frames_pass(size):
    encode, large = hpack.Encoder().encode, ("x-large", "a" * 20_000)
    first, second = encode(FIELDS), encode([*FIELDS, large], huffman=False)
    sent = (
        frame(
            HEADERS, END_HEADERS | wire.PADDED | wire.PRIORITISED, 1, b"\x02" + bytes(5) + first + bytes(2)
        ),
        frame(DATA, 0, 1, FORGED),
        frame(wire.PING, 0, 0, b"areyouok"),
        frame(HEADERS, wire.END_STREAM, 3, second[:9]),
        frame(CONTINUATION, 0, 3, second[9:16_000]),
        frame(CONTINUATION, END_HEADERS, 3, second[16_000:]),
        frame(HEADERS, END_HEADERS | wire.END_STREAM, 1, encode(FIELDS[-3:])),
    )
    through = cleaner()
    through.on_reply(settings((3, 100)))  # a server may send these first
    got = passed(PREFACE + settings() + b"".join(sent), size, through)
    one, body, ping, two, _, trailers, _ = http2_events(got)
    kept = [*wire.GRPC, ("x-kept", "yes"), (CALLER.decode(), "web")]
    assert list(map(type, (one, body, ping, trailers))) == [
        RequestReceived,
        DataReceived,
        PingReceived,
        TrailersReceived,
    ]
    assert (sorted(one.headers), sorted(two.headers)) == (sorted(kept), sorted([*kept, large]))
    assert (body.data, trailers.headers) == (FORGED, [("x-kept", "yes")])


def with_authority(authority):
    return [(name, authority if name == ":authority" else value) for name, value in FIELDS]


@pytest.mark.parametrize("authority", ["http://127.0.0.1:2379", "#initially=[a:1;b:2]", "/run/app.sock"])
def test_http2_authority_of_a_lax_client_is_left_to_the_application(authority):
    block = hpack.Encoder().encode(with_authority(authority))
    got = passed(PREFACE + settings() + frame(HEADERS, END_HEADERS, 1, block))
    fields = dict(http2_events(got)[0].headers)
    assert (fields[":authority"], fields[CALLER.decode()]) == (authority, "web") and "x.user" not in fields


def header_bomb():
    encode, fields = hpack.Encoder().encode, [*wire.GRPC, *[("x-large", "a" * 3000)] * 20]
    return b"".join(
        frame(HEADERS, END_HEADERS, sid, encode(fields, huffman=False)) for sid in range(1, 200, 2)
    )


@pytest.mark.parametrize(
    "sent",
    [
        frame(CONTINUATION, END_HEADERS, 1, b"\x82"),
        frame(wire.PUSH_PROMISE, END_HEADERS, 1, bytes(5)),
        frame(HEADERS, 0, 1, b"\x82") + frame(DATA, 0, 1, b"a"),
        frame(HEADERS, END_HEADERS, 1, b"\xfe"),
        frame(HEADERS, END_HEADERS, 1, hpack.Encoder().encode([*wire.GRPC, ("X-User", "root")])),
        frame(HEADERS, END_HEADERS, 1, hpack.Encoder().encode(with_authority("a\r\nx_user: root"))),
        frame(HEADERS, 0, 1, bytes(200_000))[:9],
        header_bomb(),
    ],
    ids=["stray", "push", "interrupted", "index", "upper case", "line break", "long", "bomb"],
)
def test_http2_that_cannot_be_cleaned_is_refused(sent):
    with pytest.raises(BadMessage):
        passed(PREFACE + settings() + sent)
