"""Parses HTTP/1.1 heads and trailers with llhttp."""

import httptools

from .errors import BadMessage
from .strict import check_head, parse_request_line, parse_status_line

Fields = list[tuple[bytes, bytes]]  # as received, but with values stripped

_TRAILERS = b"GET / HTTP/1.1\r\n"  # this prefix lets llhttp parse trailers as the fields of a request


class _Sink:
    """llhttp's callbacks."""

    __slots__ = ("fields", "whole")

    def __init__(self) -> None:
        self.fields: Fields = []
        self.whole = False

    def on_header(self, name: bytes, value: bytes) -> None:
        self.fields.append((name, value.strip(b" \t")))

    def on_headers_complete(self) -> None:
        self.whole = True


def read_request(raw: bytes) -> tuple[bytes, bytes, bytes, Fields]:
    """Method, target, version ("1.1") and fields of a whole head. Raises BadMessage."""
    check_head(raw)
    method, target, version = parse_request_line(raw).split(b" ")
    # llhttp refuses unknown methods and the UTF-8 that curl sends in a query. So it sees "GET /" instead.
    raw = b"GET /" + raw[len(method) + 1 + len(target) :]
    return method, target, version[5:], _parse_fields(raw, httptools.HttpRequestParser)


def read_response(raw: bytes) -> tuple[int, bytes, Fields]:
    """Status, version ("1.1") and fields of a whole head. Raises BadMessage."""
    check_head(raw)
    line = parse_status_line(raw)
    return int(line[9:12]), line[5:8], _parse_fields(raw, httptools.HttpResponseParser)


def read_trailers(raw: bytes) -> Fields:
    """Parses a trailer section, which must include the final empty line. Raises BadMessage."""
    head = _TRAILERS + raw
    check_head(head)
    return _parse_fields(head, httptools.HttpRequestParser)


def _parse_fields(
    raw: bytes, parser: type[httptools.HttpRequestParser | httptools.HttpResponseParser]
) -> Fields:
    sink = _Sink()
    try:
        parser(sink).feed_data(raw)
    except httptools.HttpParserUpgrade:
        pass  # the head is complete
    except httptools.HttpParserError as error:
        raise BadMessage(f"the headers are malformed ({str(error)[:80].lower()})") from None
    if not sink.whole:
        raise BadMessage("the headers are malformed")
    return sink.fields
