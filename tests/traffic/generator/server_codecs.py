"""The server's end of each protocol, without IO. A request names its call by number, in `x-call`."""

import re
from typing import NamedTuple

from sidecar.config.snapshot import Protocol
from tests.support.protocols.wire import (
    DATA,
    END_STREAM,
    FRAME_BYTES,
    HEADERS,
    PREFACE,
    RST_STREAM,
    WINDOW_UPDATE,
    frame,
    settings,
    u32,
)
from tests.traffic.generator import http2

# Answers that no status of HTTP tells from another one.
WRONG_200 = -200  # its body holds an error
UNCAUGHT_500 = -500  # gRPC says UNKNOWN
NOT_FOUND_404 = -404  # the path is known, but not the item; gRPC says NOT_FOUND
WRONG_BODY = b"wrong"

GRPC_STATUS = {
    200: b"0", WRONG_200: b"0", 400: b"3", 401: b"16", 403: b"7", 404: b"12", NOT_FOUND_404: b"5", 429: b"8",
    500: b"13", UNCAUGHT_500: b"2", 503: b"14",
}  # fmt: skip
_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)
_CALL = re.compile(rb"\r\nx-call: *(\d+)", re.IGNORECASE)


def _http_status(status: int) -> int:
    return abs(status)


def _body(status: int) -> bytes:
    return WRONG_BODY if status == WRONG_200 else b""


class Request(NamedTuple):
    stream: int
    number: int | None  # None: a probe of the sidecar


class Codec:
    def __init__(self) -> None:
        self.out = bytearray()
        self.closes = False  # after `out` is written
        self.cancelled: set[int] = set()  # streams
        self._unread = b""

    def receive(self, data: bytes) -> list[Request]:
        raise NotImplementedError

    def begin(self, stream: int) -> None:
        """Sends the head of a watch."""

    def finish(self, stream: int, status: int, has_begun: bool) -> None:
        raise NotImplementedError


class Tcp(Codec):
    """One line each way."""

    def receive(self, data: bytes) -> list[Request]:
        self._unread += data
        if not self._unread.endswith(b"\n"):
            return []
        self.closes = not self._unread.startswith(b"\0")
        return [] if self.closes else [Request(0, int(self._unread[1:].strip()))]

    def finish(self, stream: int, status: int, has_begun: bool) -> None:
        self.out += b"%b\n" % (_body(status) or b"%d" % _http_status(status))
        self.closes = True


class Http1(Codec):
    def __init__(self, keeps_alive: bool) -> None:
        super().__init__()
        self._keeps_alive = keeps_alive

    def receive(self, data: bytes) -> list[Request]:
        self._unread += data
        head, is_whole, rest = self._unread.partition(b"\r\n\r\n")
        length = _LENGTH.search(head)
        body_bytes = int(length[1]) if length else 0
        if not is_whole or len(rest) < body_bytes:
            return []
        self._unread = rest[body_bytes:]
        if head.startswith(b"PRI "):
            self._keeps_alive = False
            self.finish(0, 400, has_begun=False)
            return []
        self._keeps_alive &= b"connection: close" not in head.lower()
        named = _CALL.search(head)
        return [Request(0, int(named[1]) if named else None)]

    def begin(self, stream: int) -> None:
        self.out += b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n"

    def finish(self, stream: int, status: int, has_begun: bool) -> None:
        self.closes = not self._keeps_alive
        if has_begun:
            self.out += b"0\r\n\r\n"
        else:
            connection = b"connection: close\r\n" if self.closes else b""
            body = _body(status)
            self.out += b"HTTP/1.1 %d -\r\n%b" % (_http_status(status), connection)
            self.out += b"content-length: %d\r\n\r\n%b" % (len(body), body)


class Http2(Codec):
    def __init__(self, is_grpc: bool) -> None:
        super().__init__()
        self._is_grpc = is_grpc
        self._reader = http2.Reader(self.out)
        self._preface = PREFACE  # what is still to come of it
        self._arriving: dict[int, Request] = {}  # by stream, until the body has ended
        self._unacknowledged_bytes = 0  # of the connection's window
        self.out += settings()

    def receive(self, data: bytes) -> list[Request]:
        if not self._preface.startswith(data[: len(self._preface)]):
            self.closes = True
            return []
        data, self._preface = data[len(self._preface) :], self._preface[len(data) :]
        requests = []
        for received in self._reader.frames(data):
            stream = received.stream
            if received.kind == HEADERS:
                number = received.fields.get(b"x-call")
                self._arriving[stream] = Request(stream, int(number) if number else None)
            elif received.kind == DATA:
                self._widen_windows(received)
            elif received.kind == RST_STREAM:
                self.cancelled.add(stream)
            if received.ends_stream:
                requests.append(self._arriving.pop(stream))
        return requests

    def _widen_windows(self, data: http2.Frame) -> None:
        self._unacknowledged_bytes += len(data.payload)
        if self._unacknowledged_bytes >= FRAME_BYTES:
            self.out += frame(WINDOW_UPDATE, 0, 0, u32(self._unacknowledged_bytes))
            self._unacknowledged_bytes = 0
        if data.payload and not data.ends_stream:
            self.out += frame(WINDOW_UPDATE, 0, data.stream, u32(len(data.payload)))

    def begin(self, stream: int) -> None:
        if stream not in self.cancelled:
            self.out += http2.headers(stream, self._head(200), ends=False)

    def finish(self, stream: int, status: int, has_begun: bool) -> None:
        if stream in self.cancelled:
            return
        trailers = {b"grpc-status": GRPC_STATUS[status]} if self._is_grpc else {}
        if _http_status(status) != 200:
            self.out += http2.headers(stream, self._head(status) | trailers, ends=True)
            return
        if not has_begun:
            self.begin(stream)
        self.out += frame(DATA, 0 if trailers else END_STREAM, stream, http2.message(_body(status)))
        if trailers:
            self.out += http2.headers(stream, trailers, ends=True)

    def _head(self, status: int) -> http2.Fields:
        if self._is_grpc:
            return {b":status": b"200", b"content-type": b"application/grpc"}
        return {b":status": b"%d" % _http_status(status)}


def make_codec(protocol: Protocol, keeps_alive: bool) -> Codec:
    if protocol is Protocol.TCP:
        return Tcp()
    return Http1(keeps_alive) if protocol is Protocol.HTTP else Http2(protocol is Protocol.GRPC)
