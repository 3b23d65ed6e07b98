"""Messages between a supervisor and its workers, over a Unix socket pair.

Both ends are one program, so the format has no version. A message is a header and its content. File
descriptors travel with its first octet.
"""

import asyncio
import contextlib
import socket
import struct
from collections import deque
from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import NamedTuple

from weft.kernel.limits import CONFIG_MESSAGE_BYTES_MAX

from ..errors import WorkerLost

MESSAGE_BYTES_MAX = CONFIG_MESSAGE_BYTES_MAX + 1024 * 1024
DESCRIPTORS_MAX = 64
LOST_BYTES = 8  # size of the number that starts a LINES message: how many requests the tap dropped
HEARTBEAT_MS = 3000
_READ_BYTES = 64 * 1024
_HEAD = struct.Struct(">BBIQ")  # kind, number of descriptors, request id, content length


class Kind(IntEnum):
    # To a worker
    SVID = 1  # PEM: chain and key
    CONFIG = 2  # a Delta that holds the whole configuration
    BOUND = 3  # answers BIND with descriptors or an error
    STATUS = 4  # asks for what `/config` shows
    COUNTERS = 5  # asks the worker to send its counter deltas (GAINED) now; without an id, a heartbeat
    TAP = 6  # JSON: query, rate
    UNTAP = 7
    REOPEN = 8  # reopens the access log
    DRAIN = 9  # JSON: seconds
    TURN_AWAY = 10  # asks callers to avoid the instance
    ROWS = 11  # JSON: all rows of mesh discovery, for the next CONFIG
    # To the supervisor
    BIND = 20  # JSON: address
    RELEASE = 21
    APPLIED = 22  # answers CONFIG with "" or an error
    ANSWER = 23  # answers STATUS
    GAINED = 24  # counter deltas
    TROUBLE = 25  # why the instance is unhealthy, or ""
    LINES = 26  # a tap's count of lost requests, then its lines
    DRAINED = 27


class Message(NamedTuple):
    kind: Kind
    request_id: int  # the request id that pairs a request with its answer; 0: none
    content: bytes
    sockets: list[socket.socket]


class Channel:
    """One end of the socket pair. Sending and receiving raise WorkerLost if the other end is gone."""

    def __init__(self, end: socket.socket) -> None:
        end.setblocking(False)
        self._end = end
        self._received = bytearray()  # `bytes` would be copied on every append
        self._passed: deque[int] = deque()
        self._sending = asyncio.Lock()

    async def send(
        self, kind: Kind, content: bytes = b"", about: int = 0, sockets: Sequence[socket.socket] = ()
    ) -> None:
        async with self._sending:
            left = memoryview(_HEAD.pack(kind, len(sockets), about, len(content)) + content)
            passed = [sock.fileno() for sock in sockets]
            while left:
                try:
                    sent = socket.send_fds(self._end, [left], passed) if passed else self._end.send(left)
                except BlockingIOError:
                    await self._wait_for_io(writable=True)
                except OSError as error:
                    raise WorkerLost(f"the worker channel is closed ({error.strerror})") from error
                else:
                    left = left[sent:]
                    passed = []

    async def receive(self) -> Message:
        while len(self._received) < _HEAD.size:
            await self._read_more()
        kind, count, about, size = _HEAD.unpack_from(self._received)
        if size > MESSAGE_BYTES_MAX or count > DESCRIPTORS_MAX:
            raise WorkerLost("malformed message on the worker channel")
        while len(self._received) < _HEAD.size + size:
            await self._read_more()
        content = bytes(self._received[_HEAD.size : _HEAD.size + size])
        del self._received[: _HEAD.size + size]
        return Message(Kind(kind), about, content, [self._pop_socket() for _ in range(count)])

    def close(self) -> None:
        _close_all(self._passed)
        self._passed.clear()
        self._end.close()

    async def _read_more(self) -> None:
        while True:
            try:
                data, passed, _, _ = socket.recv_fds(self._end, _READ_BYTES, DESCRIPTORS_MAX)
            except BlockingIOError:
                await self._wait_for_io(writable=False)
            except OSError as error:
                raise WorkerLost(f"the worker channel is closed ({error.strerror})") from error
            else:
                break
        self._passed.extend(passed)
        if not data:
            raise WorkerLost("the worker channel is closed")
        self._received += data

    def _pop_socket(self) -> socket.socket:
        if not self._passed:
            raise WorkerLost("malformed message on the worker channel")
        return socket.socket(fileno=self._passed.popleft())

    async def _wait_for_io(self, *, writable: bool) -> None:
        loop = asyncio.get_running_loop()
        ready = asyncio.Event()
        number = self._end.fileno()
        add, remove = (
            (loop.add_writer, loop.remove_writer) if writable else (loop.add_reader, loop.remove_reader)
        )
        add(number, ready.set)
        try:
            await ready.wait()
        finally:
            remove(number)


def _close_all(descriptors: Iterable[int]) -> None:
    for descriptor in descriptors:
        with contextlib.suppress(OSError):
            socket.socket(fileno=descriptor).close()
