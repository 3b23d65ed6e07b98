"""Cuts the messages between servers into frames, and sends them on lanes of different priority. Sans-IO.

A frame is big-endian: body length u32, message kind u8, lane u8, end-of-message flag u8, and the body. The
frames of one lane stay in order. A more urgent lane may interrupt a long message between two frames, so a
snapshot never holds up a heartbeat.
"""

import struct
from collections import deque
from enum import IntEnum
from typing import NamedTuple

from . import limits
from .errors import PeerRefused

_HEAD = struct.Struct(">IBBB")
HEAD_BYTES = _HEAD.size
_pack = _HEAD.pack
_unpack_from = _HEAD.unpack_from


class Kind(IntEnum):
    """The message types of weft.raft.v1."""

    OPENING = 1
    OPENED = 2
    CLOSING = 3
    MESSAGE = 4
    CALL = 5
    ANSWER = 6


class Lane(IntEnum):
    """A send queue of a connection. A lower value has the higher priority."""

    BEAT = 0  # heartbeats, votes and all Raft replies, which elections depend on
    WORK = 1  # entries, calls and their answers
    BULK = 2  # snapshots


_KINDS = frozenset(Kind)
_LANES = frozenset(Lane)


class Item(NamedTuple):
    kind: int
    body: bytes


class Outbox:
    """Queues messages by lane. The caller enforces limits on `waiting` and `waiting_bytes`."""

    def __init__(self) -> None:
        self._lanes: tuple[deque[tuple[int, bytes, int]], ...] = tuple(deque() for _ in Lane)
        self.waiting = 0
        self.waiting_bytes = 0

    def put(self, lane: int, kind: int, body: bytes) -> None:
        self._lanes[lane].append((kind, body, 0))
        self.waiting += 1
        self.waiting_bytes += len(body)

    def take_frames(self, size_max: int) -> bytes:
        """Returns about `size_max` bytes of frames, the most urgent first, or b"" if nothing is queued."""
        parts: list[bytes] = []
        size = 0
        for lane, queue in enumerate(self._lanes):
            while queue and size < size_max:
                kind, body, at = queue.popleft()
                piece = body[at : at + limits.FRAME_BYTES_MAX]
                rest = at + len(piece)
                if rest < len(body):
                    queue.appendleft((kind, body, rest))
                else:
                    self.waiting -= 1
                parts += (_pack(len(piece), kind, lane, rest == len(body)), piece)
                size += len(piece) + HEAD_BYTES
                self.waiting_bytes -= len(piece)
        return b"".join(parts)

    def drop_unsent(self, lane: int, kind: int) -> int:
        """Drops a lane's queued messages of one kind, except a partly sent one. Returns how many."""
        queue = self._lanes[lane]
        remaining = [message for message in queue if message[0] != kind or message[2]]
        dropped = [message for message in queue if message[0] == kind and not message[2]]
        queue.clear()
        queue.extend(remaining)
        self.waiting -= len(dropped)
        self.waiting_bytes -= sum(len(message[1]) for message in dropped)
        return len(dropped)

    def clear(self) -> None:
        for queue in self._lanes:
            queue.clear()
        self.waiting = 0
        self.waiting_bytes = 0


class Inbox:
    """Reassembles messages of up to `size_max` bytes. The session raises that limit after the handshake."""

    def __init__(self, size_max: int) -> None:
        self.size_max = size_max
        self._rest = b""  # the received bytes of an incomplete frame
        self._parts: list[list[bytes]] = [[] for _ in Lane]
        self._kinds = [0] * len(Lane)
        self._sizes = [0] * len(Lane)

    def receive(self, data: bytes) -> list[Item]:
        """Returns the messages that these bytes complete. After PeerRefused, the inbox is unusable."""
        if self._rest:
            data = self._rest + data
        items: list[Item] = []
        at = 0
        end = len(data)
        while end - at >= HEAD_BYTES:
            size, kind, lane, last = _unpack_from(data, at)
            _check_header(size, kind, lane, last)
            start = at + HEAD_BYTES
            if end - start < size:
                break
            at = start + size
            body = data[start:at]
            if not last or self._parts[lane]:
                if not self._add_fragment(lane, kind, body, last):
                    continue
                body = b"".join(self._parts[lane])
                self._parts[lane] = []
                self._sizes[lane] = 0
            elif size > self.size_max:
                raise PeerRefused(self._too_large_message(size))
            items.append(Item(kind, body))
        self._rest = data[at:]
        return items

    def _add_fragment(self, lane: int, kind: int, body: bytes, last: int) -> bool:
        """Stores a fragment. Returns whether the message is complete."""
        parts = self._parts[lane]
        if parts and self._kinds[lane] != kind:
            raise PeerRefused(
                f"frame kind changed from {self._kinds[lane]} to {kind} mid-message; " + _REMEDY
            )
        if not body and not last:
            raise PeerRefused("empty frame in the middle of a message; " + _REMEDY)
        self._kinds[lane] = kind
        self._sizes[lane] += len(body)
        if self._sizes[lane] > self.size_max:
            raise PeerRefused(self._too_large_message(self._sizes[lane]))
        parts.append(body)
        return bool(last)

    def _too_large_message(self, size: int) -> str:
        return f"a message has {size} bytes or more, over the limit of {self.size_max}; {_REMEDY}"


_REMEDY = "run the same version on every server"


def _check_header(size: int, kind: int, lane: int, last: int) -> None:
    if size > limits.FRAME_BYTES_MAX:
        raise PeerRefused(f"a frame has {size} bytes, over the limit of {limits.FRAME_BYTES_MAX}; {_REMEDY}")
    if kind not in _KINDS or lane not in _LANES or last > 1:
        raise PeerRefused(f"unknown Raft frame type ({kind}, {lane}, {last}); {_REMEDY}")
