"""Irregular responses with only one reading."""

import pytest

from sidecar.http1.decoder import Decoder
from sidecar.http1.message import Message
from sidecar.http1.reader import Reader
from tests.support.protocols.irregular_responses import CHUNKED, IRREGULAR


def _read(data: bytes, step: int) -> tuple[Message, bytes, Reader]:
    """The first response, fed `step` octets at a time."""
    reader = Reader(Decoder(requests=False))
    message, body = None, b""
    for at in range(0, len(data), step):
        reader.feed(data[at : at + step])
        if message is None:
            if (message := reader.read_head()) is None:
                continue
            reader.start_response_body(message, message.head.status in (204, 304))
        piece, ended = reader.read_body(1 << 20)
        body += piece
        if ended:
            return message, body, reader
    raise AssertionError("the response has not ended")


@pytest.mark.parametrize("step", [1, 7, 100_000])
@pytest.mark.parametrize("name", IRREGULAR)
def test_noncompliant_but_unambiguous_response_is_parsed(name: str, step: int) -> None:
    message, body, reader = _read(IRREGULAR[name], step)
    assert (message.head.status, message.extra.value(b"a"), body) == (200, b"b c", b"hello")
    assert not reader.unread_bytes()
    assert message.keep_alive is (name != "chunks in HTTP/1.0")


@pytest.mark.parametrize("distance", [0, 70_000])
def test_header_section_ends_at_first_empty_line(distance: int) -> None:
    body = b"a" * distance + b"B: c\r\n\r\n"
    message, read, _ = _read(b"HTTP/1.1 200 OK\nContent-Length: %d\n\n%b" % (len(body), body), 100_000)
    assert read == body and message.extra.value(b"b") is None


def test_forbidden_trailer_fields_are_dropped() -> None:
    *_, reader = _read(CHUNKED + b"0\r\nContent-Type: a/b\r\nX-Sum : 1\n 2\n\n", 100)
    assert reader.trailers == b"x-sum: 1 2\r\n\r\n"


@pytest.mark.parametrize("status", [b"204", b"304"])
@pytest.mark.parametrize(
    "framing",
    [b"Content-Length: 5", b"Transfer-Encoding: chunked", b"Content-Length: 5\nTransfer-Encoding: chunked"],
)
def test_body_framing_on_bodiless_status_disables_keep_alive(status: bytes, framing: bytes) -> None:
    message, body, _ = _read(b"HTTP/1.1 %b X\r\n%b\r\n\r\n" % (status, framing), 100)
    assert not body and not message.keep_alive


@pytest.mark.parametrize(
    ("end", "whole"), [(b"0\r\n", True), (b"0", False), (b"", False), (b"0\r\nA: b\r\n", False)]
)
def test_chunked_body_is_complete_at_eof_only_after_last_chunk(end: bytes, whole: bool) -> None:
    reader = Reader(Decoder(requests=False))
    reader.feed(CHUNKED + b"5\r\nhello\r\n" + end)
    reader.start_response_body(reader.read_head(), False)
    assert reader.read_body(100) == (b"hello", False)
    assert reader.is_complete_at_eof() is whole
