# Hot path: bench/http1.py
"""Encodes the switch's Blocks as HTTP/1.1 heads.

The writer adds the framing fields later. The first octet of an encoded head holds the flags ("marks") that
the writer needs for that.
"""

import re
from typing import Final

from ..h2.block import NO_EXTRA, Extra, Field
from ..h2.codec import BlockEncoder
from ..h2.names import UPGRADE
from ..h2.octets import identity
from ..h2.primitives import decode_integer
from . import declined_upgrade, websocket
from .logins import has_login, is_login
from .statuses import REASONS

HAS_LENGTH: Final = 0x01  # content-length is among the fields
HAS_DATE: Final = 0x02
INFORMATIONAL: Final = 0x04
BODILESS: Final = 0x08  # status 204 or 304
TRAILERS: Final = 0x10
TUNNEL: Final = 0x20  # CONNECT, or an upgrade
LENGTHLESS: Final = 0x40  # the method needs no "content-length: 0" for an empty body
UPGRADE_DECLINED: Final = 0x80  # a 2xx response that declines an upgrade
EXPECTS: Final = 0x80  # a request whose body waits for 100
LOGIN: Final = 0x100  # a request that logs its connection in; only in `Encoder.marks`, not in the octet

MEMO_ENTRIES_MAX = 128
MEMO_BYTES_MAX = 64 * 1024

_BODY_IS_USUAL = frozenset((b"POST", b"PUT", b"PATCH"))
_DROPPED = frozenset(
    (b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade", b"host", UPGRADE)
)
# After an upgrade to one of these, a caller would send requests that no proxy reads (RFC 9110 section 18.10).
_carries_http = re.compile(rb"(?i)(?:tls|http|h2c?)(?:[-/].*)?").fullmatch
_MARKS: Final[list[bytes]] = [bytes((octet,)) for octet in range(256)]

CLOSE = b"connection: close\r\n"
KEEP_ALIVE = b"connection: keep-alive\r\n"  # needed in HTTP/1.0
CHUNKED = b"transfer-encoding: chunked\r\n"
LAST_CHUNK = b"0\r\n\r\n"


class _Lines:
    """A cached head, split where the path's varying end goes. `fields` is held so its id() stays unique."""

    __slots__ = ("after", "before", "fields", "marks")

    def __init__(self, fields: tuple[Field, ...], encoded: bytes) -> None:
        self.fields = fields
        before, version, after = encoded[1:].partition(b" HTTP/1.1\r\n")  # only a request has that
        self.marks: int = encoded[0] | (LOGIN if version and has_login(fields) else 0)
        self.before: bytes = before
        self.after: bytes = version + after


class Encoder(BlockEncoder):
    __slots__ = ("_bytes", "marks", "memo")

    def __init__(self) -> None:
        self.marks = 0  # flags of the last encoded head: HAS_LENGTH, TUNNEL and so on
        self.memo: dict[int, _Lines] = {}
        self._bytes = 0

    def encode(self, fields: tuple[Field, ...], extra: Extra = NO_EXTRA) -> bytes:
        """Returns a byte of flags, followed by the head without its framing fields.

        `extra` needs no filtering, because `names.ALWAYS_IN_HEAD` keeps hop-by-hop fields out of it.
        """
        lines: _Lines | None = self.memo.get(identity(fields))
        if lines is None:
            lines = self._encode_and_cache(fields)
        parts = [b"", lines.before, extra.path, lines.after]
        cookies = []
        marks = lines.marks
        wire = extra.wire
        at = 0
        while at < len(wire):
            length, start = decode_integer(wire, at + 1, 0x7F)
            name = wire[start : start + length]
            length, start = decode_integer(wire, start + length, 0x7F)
            at = start + length
            if name == b"cookie":
                cookies.append(wire[start:at])
                continue
            if name == b"content-length":
                marks |= HAS_LENGTH
            elif name == b"date":
                marks |= HAS_DATE
            elif name in (b"authorization", b"proxy-authorization") and is_login(wire[start:at]):
                marks |= LOGIN  # compiled, that literal costs two comparisons and no look-up
            parts += name, b": ", wire[start:at], b"\r\n"
        if cookies:  # HTTP/1.1 needs all cookies in one field (RFC 9113 section 8.2.3)
            parts += b"cookie: ", b"; ".join(cookies), b"\r\n"
        self.marks = marks
        parts[0] = _MARKS[marks & 0xFF]
        return b"".join(parts)

    def _encode_and_cache(self, fields: tuple[Field, ...]) -> _Lines:
        if len(self.memo) >= MEMO_ENTRIES_MAX or self._bytes > MEMO_BYTES_MAX:
            self.memo.clear()
            self._bytes = 0
        encoded = self._encode(fields)
        lines = self.memo[identity(fields)] = _Lines(fields, encoded)
        self._bytes += len(encoded)
        return lines

    def _encode(self, fields: tuple[Field, ...]) -> bytes:
        raise NotImplementedError


class ResponseEncoder(Encoder):
    __slots__ = ()

    def _encode(self, fields: tuple[Field, ...]) -> bytes:
        marks = 0
        lines = [b""]
        status = b""
        status_field = b""
        for name, value in fields:
            if name == b":status":
                status = value
            elif name == declined_upgrade.STATUS:
                status_field = value
            elif name not in _DROPPED and name != websocket.ACCEPT:  # each caller gets its own accept value
                if name == b"content-length":
                    marks |= HAS_LENGTH
                elif name == b"date":
                    marks |= HAS_DATE
                lines.append(b"%b: %b\r\n" % (name, value))
        if not status:
            return bytes((TRAILERS,)) + b"".join(lines)
        if status_field and (original := declined_upgrade.original_status(status, status_field)):
            marks = marks | UPGRADE_DECLINED
            status = original
        if status[:1] == b"1":
            marks |= INFORMATIONAL
        elif status in (b"204", b"304"):
            marks |= BODILESS
        lines[0] = b"HTTP/1.1 %b %b\r\n" % (status, REASONS.get(status, b""))
        return bytes((marks,)) + b"".join(lines)


class RequestEncoder(Encoder):
    __slots__ = ()

    def _encode(self, fields: tuple[Field, ...]) -> bytes:
        pseudo = {name: value for name, value in fields if name[:1] == b":"}
        if not pseudo:
            return bytes((TRAILERS,)) + b"".join([b"%b: %b\r\n" % field for field in fields])
        method = pseudo[b":method"]
        marks, lines = self._request_line(method, pseudo, fields)
        cookies = []
        for name, value in fields:
            if name == b"cookie":
                cookies.append(value)
            elif name[:1] != b":" and name not in _DROPPED:
                if name == b"content-length":
                    marks |= HAS_LENGTH
                elif name == b"expect" and not marks & TUNNEL:
                    marks |= EXPECTS
                elif name == b"te":  # Connection must list TE (RFC 9110, 10.1.4); tunnels drop it
                    if marks & TUNNEL:
                        continue
                    lines.append(b"connection: TE\r\n")
                lines.append(b"%b: %b\r\n" % (name, value))
        if cookies:  # HTTP/1.1 needs all cookies in one field (RFC 9113 section 8.2.3)
            lines.append(b"cookie: %b\r\n" % b"; ".join(cookies))
        return bytes((marks,)) + b"".join(lines)

    def _request_line(
        self, method: bytes, pseudo: dict[bytes, bytes], fields: tuple[Field, ...]
    ) -> tuple[int, list[bytes]]:
        """Returns the head's flags, and the request line with its Host and Upgrade fields."""
        authority = pseudo.get(b":authority")
        if authority is None:
            authority = next((value for name, value in fields if name == b"host"), b"")
        protocol = pseudo.get(b":protocol")
        if protocol is not None:
            method = b"GET"
        elif method != b"CONNECT" and (b"content-length", b"0") in fields:
            protocol = next((value for name, value in fields if name == UPGRADE), None)
        if protocol is not None:
            lines = [b"%b %b HTTP/1.1\r\nhost: %b\r\n" % (method, pseudo[b":path"], authority)]
            if not _carries_http(protocol):
                lines.append(b"connection: Upgrade\r\nupgrade: %b\r\n" % protocol)
            return TUNNEL, lines
        if method == b"CONNECT":
            return TUNNEL, [b"CONNECT %b HTTP/1.1\r\nhost: %b\r\n" % (authority, authority)]
        marks = 0 if method in _BODY_IS_USUAL else LENGTHLESS
        return marks, [b"%b %b HTTP/1.1\r\nhost: %b\r\n" % (method, pseudo[b":path"], authority)]


def finish_request(encoded: bytes, end: int) -> tuple[bytes, bool]:
    """Adds framing to a request head. Also returns whether the body is chunked. `end` means no body."""
    marks = encoded[0]
    if marks & (HAS_LENGTH | TUNNEL):
        return encoded[1:] + b"\r\n", False
    if end:
        return encoded[1:] + (b"\r\n" if marks & LENGTHLESS else b"content-length: 0\r\n\r\n"), False
    return encoded[1:] + CHUNKED + b"\r\n", True


def encode_chunk(payload: bytes) -> bytes:
    return b"%x\r\n%b\r\n" % (len(payload), payload)


def last_chunk(trailers: bytes = b"") -> bytes:
    """Returns the end of a chunked body. `trailers`, if any, is the output of an Encoder."""
    return b"0\r\n%b\r\n" % trailers[1:] if trailers else LAST_CHUNK
