"""A gRPC client that is cheap enough for one process to be thousands of sidecars."""

import asyncio
import socket
import ssl
import struct
from collections import Counter
from typing import Self, cast

from google.protobuf.message import Message

from .. import frames

_CANCEL = 8
_WINDOW = 1 << 30
_FRAME_BYTES = 16_384
_FIRST_WINDOW = 65_535


class Channel(asyncio.Protocol):
    def __init__(self, counts: Counter[str]) -> None:
        self._counts = counts
        self._unread = b""
        self._windows = {0: _FIRST_WINDOW}
        self._first_window = _FIRST_WINDOW
        self.unsent: dict[int, bytes] = {}  # by stream, what waits for its window
        self._calls: dict[int, tuple[bytearray, asyncio.Queue[bytes | None]]] = {}

    @classmethod
    async def to(cls, address: str, tls: ssl.SSLContext, source: str, counts: Counter[str]) -> Self:
        host, _, port = address.rpartition(":")
        loop = asyncio.get_running_loop()
        with socket.socket() as plain:  # a refused attempt then costs no TLS buffers
            plain.setblocking(False)
            plain.bind((source, 0))
            await loop.sock_connect(plain, (host, int(port)))
            return (
                await loop.create_connection(
                    lambda: cls(counts), sock=plain.dup(), ssl=tls, server_hostname=host
                )
            )[1]

    def call(self, path: str, *metadata: tuple[str, str]) -> int:
        stream = 2 * len(self._calls) + 1
        self._calls[stream] = bytearray(), asyncio.Queue()
        self._windows[stream] = self._first_window
        head = [(":method", "POST"), (":scheme", "https"), (":path", path), (":authority", "server.dc1.weft")]
        head += [("te", "trailers"), ("content-type", "application/grpc"), *metadata]
        block = b"".join(b"\0" + frames.string(name) + frames.string(value) for name, value in head)
        self._write(frames.frame(frames.HEADERS, frames.END_HEADERS, stream, block))
        return stream

    def send(self, stream: int, message: Message) -> None:
        self._flush(stream, self.unsent.pop(stream, b"") + frames.grpc_message(message.SerializeToString()))

    def _flush(self, stream: int, data: bytes) -> None:
        while (size := min(len(data), _FRAME_BYTES, self._windows[0], self._windows[stream])) > 0:
            self._write(frames.frame(frames.DATA, 0, stream, data[:size]))
            data = data[size:]
            for window_id in 0, stream:
                self._windows[window_id] -= size
        if data:
            self.unsent[stream] = data

    async def read[M: Message](self, stream: int, kind: type[M]) -> M:
        """Raises ConnectionError at the end of the call."""
        if self._transport.is_closing() or (message := await self._calls[stream][1].get()) is None:
            raise ConnectionError
        return kind.FromString(message)

    def cancel(self, stream: int) -> None:
        self._write(frames.frame(frames.RST_STREAM, 0, stream, _CANCEL.to_bytes(4)))

    def close(self) -> None:
        self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        settings = frames.settings({frames.SETTINGS_INITIAL_WINDOW_SIZE: _WINDOW})
        self._write(frames.PREFACE + settings + frames.window_update(0, _WINDOW))

    def data_received(self, data: bytes) -> None:
        self._counts["grpc_bytes"] += len(data)
        data = self._unread + data
        at = 0
        while len(data) - at >= frames.HEAD_BYTES:
            length, kind, flags, stream = frames.head_at(data, at)
            if (end := at + frames.HEAD_BYTES + length) > len(data):
                break
            self._take(kind, flags, stream, data[at + frames.HEAD_BYTES : end])
            at = end
        self._unread = data[at:]

    def connection_lost(self, exc: Exception | None) -> None:
        for _, messages in self._calls.values():
            messages.put_nowait(None)

    def _take(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == frames.DATA:
            held, messages = self._calls[stream]
            held += payload
            while len(held) >= (end := 5 + int.from_bytes(held[1:5], "big")):
                messages.put_nowait(bytes(held[5:end]))
                del held[:end]
        elif kind == frames.WINDOW_UPDATE:
            self._windows[stream] += int.from_bytes(payload)
            for stream_id in list(self.unsent):
                self._flush(stream_id, self.unsent.pop(stream_id))
        elif kind == frames.SETTINGS and not flags & frames.ACK:
            for key, value in struct.iter_unpack("!HI", payload):
                if key == frames.SETTINGS_INITIAL_WINDOW_SIZE:
                    self._windows |= {
                        stream_id: self._windows[stream_id] + value - self._first_window
                        for stream_id in self._calls
                    }
                    self._first_window = value
            self._write(frames.frame(kind, frames.ACK, 0, b""))
        elif kind == frames.PING and not flags & frames.ACK:
            self._write(frames.frame(kind, frames.ACK, 0, payload))
        elif kind == frames.RST_STREAM or (kind == frames.HEADERS and flags & frames.END_STREAM):
            self._calls[stream][1].put_nowait(None)

    def _write(self, data: bytes) -> None:
        if not self._transport.is_closing():
            self._transport.write(data)
