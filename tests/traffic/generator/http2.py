"""As much of HTTP/2 as both ends need. Messages are too small to run into flow control."""

from collections.abc import Iterator

import hpack

from tests.support.wire import END_HEADERS, END_STREAM, HEADERS, PING, SETTINGS, frame

ACK = 1
EMPTY_MESSAGE = bytes(5)  # of gRPC
_FRAME_HEADER_BYTES = 9

Fields = dict[bytes, bytes]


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

    def frames(self, data: bytes) -> Iterator[tuple[int, int, int, Fields]]:
        """Yields the type, the flags, the stream and the decoded fields."""
        self._unread += data
        while len(self._unread) >= (end := _FRAME_HEADER_BYTES + int.from_bytes(self._unread[:3])):
            kind, flags, stream = self._unread[3], self._unread[4], int.from_bytes(self._unread[5:9])
            payload, self._unread = self._unread[_FRAME_HEADER_BYTES:end], self._unread[end:]
            if kind in (SETTINGS, PING) and not flags & ACK:
                self._out += frame(kind, ACK, 0, payload if kind == PING else b"")
            fields = dict(self._decoder.decode(payload, raw=True)) if kind == HEADERS else {}
            yield kind, flags, stream, fields
