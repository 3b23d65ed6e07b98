# Hot path: bench/switch.py
"""Follows where the messages of a gRPC body end ("Length-Prefixed-Message" in gRPC's PROTOCOL-HTTP2)."""

from typing import Final

_PREFIX_BYTES: Final = 5  # a byte of flags, and four of the length


class Boundaries:
    """Keeps no byte of the body."""

    __slots__ = ("_left", "_prefix_read", "has_whole_message")

    def __init__(self) -> None:
        self._prefix_read = 0
        self._left = 0  # bytes of the current message; within the prefix, its length so far
        self.has_whole_message = False

    def is_within_message(self) -> bool:
        return self._prefix_read > 0

    def feed(self, payload: bytes) -> int:
        """Takes the next piece of the body. Returns where the last message ends in it, or 0."""
        size: int = len(payload)
        at: int = 0
        border: int = 0
        while at < size:
            if self._prefix_read < _PREFIX_BYTES:
                if self._prefix_read:
                    self._left = self._left * 256 + payload[at]
                self._prefix_read += 1
                at += 1
            else:
                taken: int = min(size - at, self._left)
                self._left -= taken
                at += taken
            if self._prefix_read == _PREFIX_BYTES and not self._left:
                self._prefix_read = 0
                self.has_whole_message = True
                border = at
        return border
