"""As much of HTTP/2 as both ends need. Only requests are large enough to run into flow control."""

import struct
from collections.abc import Iterator
from typing import NamedTuple

import hpack

from tests.support.protocols.wire import (
    DATA,
    END_HEADERS,
    END_STREAM,
    FRAME_BYTES,
    HEADERS,
    PING,
    SETTINGS,
    WINDOW_UPDATE,
    frame,
    u32,
)

ACK = 1
_INITIAL_WINDOW_BYTES = 65_535  # RFC 9113 section 6.9.2
_SETTINGS_INITIAL_WINDOW_SIZE = 4
_FRAME_HEADER_BYTES = 9

Fields = dict[bytes, bytes]


class Frame(NamedTuple):
    kind: int
    flags: int
    stream: int
    fields: Fields  # of HEADERS
    payload: bytes

    @property
    def ends_stream(self) -> bool:
        return self.kind in (HEADERS, DATA) and bool(self.flags & END_STREAM)


def message(content: bytes) -> bytes:
    """Frames the content as an uncompressed message of gRPC."""
    return b"\0" + u32(len(content)) + content


def headers(stream: int, fields: Fields, *, ends: bool) -> bytes:
    """Encodes literals without indexing (RFC 7541 section 6.2.2), each of less than 127 bytes."""
    block = b"".join(b"\0%c%b%c%b" % (len(name), name, len(it), it) for name, it in fields.items())
    return frame(HEADERS, END_HEADERS | (END_STREAM if ends else 0), stream, block)


class Reader:
    """Splits bytes into frames, and appends to `out` the acknowledgements that they ask for."""

    def __init__(self, out: bytearray) -> None:
        self._out = out
        self._unread = b""
        self._decoder = hpack.Decoder()

    def frames(self, data: bytes) -> Iterator[Frame]:
        """Yields the frames that the data completes."""
        self._unread += data
        while len(self._unread) >= (end := _FRAME_HEADER_BYTES + int.from_bytes(self._unread[:3])):
            kind, flags, stream = self._unread[3], self._unread[4], int.from_bytes(self._unread[5:9])
            payload, self._unread = self._unread[_FRAME_HEADER_BYTES:end], self._unread[end:]
            if kind in (SETTINGS, PING) and not flags & ACK:
                self._out += frame(kind, ACK, 0, payload if kind == PING else b"")
            fields = dict(self._decoder.decode(payload, raw=True)) if kind == HEADERS else {}
            yield Frame(kind, flags, stream, fields, payload)


class BodySender:
    """Appends request bodies to `out`, as far as the peer's windows allow."""

    def __init__(self, out: bytearray) -> None:
        self._out = out
        self._connection_window = _INITIAL_WINDOW_BYTES
        self._initial_window = _INITIAL_WINDOW_BYTES
        self._unsent: dict[int, bytes] = {}  # by stream
        self._used: dict[int, int] = {}  # the bytes that a stream has sent, less its window updates

    def send(self, stream: int, body: bytes) -> None:
        self._unsent[stream] = body
        self._used[stream] = 0
        self._send_allowed(stream)

    def drop(self, stream: int) -> bool:
        """Stops sending a body. Returns whether a part of it was left."""
        self._used.pop(stream, None)
        return self._unsent.pop(stream, None) is not None

    def on_frame(self, received: Frame) -> None:
        """Sends more if the frame widens a window."""
        if received.kind == SETTINGS:
            values = dict(struct.iter_unpack("!HI", received.payload))
            self._initial_window = values.get(_SETTINGS_INITIAL_WINDOW_SIZE, self._initial_window)
        elif received.kind == WINDOW_UPDATE and received.stream == 0:
            self._connection_window += int.from_bytes(received.payload)
        elif received.kind == WINDOW_UPDATE and received.stream in self._used:
            self._used[received.stream] -= int.from_bytes(received.payload)
        else:
            return
        for stream in list(self._unsent):
            self._send_allowed(stream)

    def _send_allowed(self, stream: int) -> None:
        body = self._unsent[stream]
        window = min(self._connection_window, self._initial_window - self._used[stream])
        size = max(0, min(window, len(body)))
        for start in range(0, size, FRAME_BYTES):
            end = min(start + FRAME_BYTES, size)
            self._out += frame(DATA, END_STREAM if end == len(body) else 0, stream, body[start:end])
        self._connection_window -= size
        self._used[stream] += size
        self._unsent[stream] = body[size:]
        if size == len(body):
            self.drop(stream)
