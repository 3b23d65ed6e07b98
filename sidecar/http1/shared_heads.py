# Hot path: bench/http1.py
"""Parsed request heads that outlive their connection, for callers that reconnect for each request."""

from collections.abc import Hashable

from ..h2.names import is_sensitive
from .message import Message

SHARED_BYTES_MAX = 256 * 1024  # of one listener's heads, raw and parsed; a full memo is emptied


class SharedHeads:
    """Maps the stable part of a head to its parsed form.

    A parsed head carries its plan, so `caller` must hold all that a plan knows of a connection.
    """

    __slots__ = ("messages", "size")

    def __init__(self) -> None:
        self.messages: dict[tuple[Hashable, bytes], Message] = {}
        self.size = 0

    def get(self, caller: Hashable, stable: bytes) -> Message | None:
        return self.messages.get((caller, stable))

    def put(self, caller: Hashable, stable: bytes, message: Message) -> None:
        if _may_hold_secret(stable):
            return
        size = len(stable) + message.head.size
        if self.size + size > SHARED_BYTES_MAX:
            self.clear()
        self.messages[caller, stable] = message
        self.size += size

    def clear(self) -> None:
        self.messages.clear()
        self.size = 0


def _may_hold_secret(stable: bytes) -> bool:
    """A credential is in the stable part if a route edits its header, or if the whole target is kept."""
    lines: list[bytes] = stable.lower().split(b"\r\n")
    if b"?" in lines[0] or b";" in lines[0]:
        return True
    return any(is_sensitive(line.partition(b":")[0]) for line in lines[1:])
