"""Detects a connection's protocol from its first bytes."""

import asyncio
import re
from collections.abc import Callable
from enum import Enum
from typing import cast

from ..h2.frames import PREFACE
from .waiting import Waiting

# An unfinished line of this length counts as HTTP/1.1 if it begins like a request line.
LINE_BYTES_MAX = 16 * 1024
# Detection gives up after this long: the client may be waiting for the server's greeting (SMTP, MySQL, SSH).
SILENCE_S = 1.0

_is_request_line = re.compile(rb"(?:\r\n)?[!#$%&'*+\-.^_`|~0-9A-Za-z]+ [^ \r\n]+ HTTP/1\.[01]\r?\n").match
# Any token is a valid method, but we wait for more bytes only if it is in upper case. Otherwise every TCP
# protocol that begins with a bare word would stall.
_METHOD = rb"[A-Z][A-Z_-]{0,23}"
_may_be_request_line = re.compile(
    rb"(?:\r\n)?%b (?:(?:/|(?i:http:))[^ \r\n]*|\*)(?: [HTP/1.0]*\r?)?" % _METHOD
).fullmatch
_begins_like_method = re.compile(rb"(?:\r\n?)?(?:%b(?: (?i:h|ht|htt|http)?)?)?" % _METHOD).fullmatch


class DetectedProtocol(Enum):
    HTTP1 = "http/1.1"
    HTTP2 = "h2"
    OTHER = "tcp"
    SILENT = "silent"  # undetected after SILENCE_S


# Makes the protocol that takes a connection over; None refuses the connection.
Choose = Callable[[DetectedProtocol], asyncio.Protocol | None]


def detect_protocol(data: bytes) -> DetectedProtocol | None:
    """Returns the protocol that a connection's first bytes show, or None if more bytes are needed."""
    if data[: len(PREFACE)] == PREFACE[: len(data)]:
        return DetectedProtocol.HTTP2 if len(data) >= len(PREFACE) else None
    if data.startswith(b"CONNECT "):  # clients of a proxy or of Go's net/rpc send this, then opaque bytes
        return DetectedProtocol.OTHER
    if _is_request_line(data):
        return DetectedProtocol.HTTP1
    if len(data) <= LINE_BYTES_MAX and (_may_be_request_line(data) or _begins_like_method(data)):
        return None
    return DetectedProtocol.HTTP1 if _may_be_request_line(data[:LINE_BYTES_MAX]) else DetectedProtocol.OTHER


def guess_protocol(data: bytes) -> DetectedProtocol:
    if len(data) >= 3 and PREFACE.startswith(data):
        return DetectedProtocol.HTTP2
    return DetectedProtocol.HTTP1 if _may_be_request_line(data) else DetectedProtocol.OTHER


def switch_protocol(transport: asyncio.Transport, protocol: asyncio.Protocol | None, data: bytes) -> None:
    """Passes the connection and its first bytes to `protocol`. None aborts the connection."""
    if protocol is None:
        transport.abort()
        return
    transport.set_protocol(protocol)
    protocol.connection_made(transport)
    if data and not transport.is_closing():
        protocol.data_received(data)


class Sniffer(asyncio.Protocol):
    """Serves a connection until its protocol is detected.

    `sniffing` holds all waiting sniffers. It needs no limit, as none waits longer than SILENCE_S.
    """

    def __init__(self, choose: Choose, sniffing: Waiting[Sniffer]) -> None:
        self._choose = choose
        self._sniffing = sniffing
        self._data = b""
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._sniffing.add(self)

    def data_received(self, data: bytes) -> None:
        self._data += data
        detected = detect_protocol(self._data)
        if detected is not None:
            self._switch_to(detected)

    def eof_received(self) -> bool:
        if self._data:
            protocol = self._switch_to(guess_protocol(self._data))
            return bool(protocol and protocol.eof_received())
        return False

    def connection_lost(self, error: Exception | None) -> None:
        self._sniffing.pop(self, None)

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def on_timeout(self) -> None:
        detected = guess_protocol(self._data)
        self._switch_to(DetectedProtocol.SILENT if detected is DetectedProtocol.OTHER else detected)

    def _switch_to(self, detected: DetectedProtocol) -> asyncio.Protocol | None:
        self._sniffing.pop(self, None)
        transport, self._transport = self._transport, None
        if transport is None or transport.is_closing():
            return None
        protocol = self._choose(detected)
        switch_protocol(transport, protocol, self._data)
        return protocol
