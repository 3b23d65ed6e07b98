"""A decoded HTTP/1.1 head, with its framing and connection options."""

from ..h2.block import Block, Extra, Head


class Message(Block):
    """A decoded HTTP/1.1 head and the framing of its body. Do not mutate it: caches share it."""

    __slots__ = (
        "chunked", "expects_continue", "hop_by_hop", "keep_alive", "keep_alive_s", "length", "method",
        "passes_length", "upgrade", "version",
    )  # fmt: skip

    def __init__(self, head: Head, extra: Extra, version: bytes) -> None:
        self.head = head
        self.extra = extra
        self.version = version  # b"1.1" or b"1.0"
        self.method = b""  # as in the request line
        self.length = -1  # content-length; -1: not given
        self.chunked = False
        self.keep_alive = False  # the peer leaves the connection open after this message
        self.keep_alive_s = -1  # the timeout in Keep-Alive; -1: absent
        self.expects_continue = False
        self.upgrade = b""  # the protocol asked for, or switched to
        self.hop_by_hop: frozenset[bytes] | None = None  # fields that Connection declares hop-by-hop
        self.passes_length = False  # the content-length in `extra` is forwarded

    def with_extra(self, extra: Extra) -> Message:
        twin = Message(self.head, extra, self.version)
        twin.method = self.method
        twin.length = self.length
        twin.chunked = self.chunked
        twin.keep_alive = self.keep_alive
        twin.keep_alive_s = self.keep_alive_s
        twin.expects_continue = self.expects_continue
        twin.upgrade = self.upgrade
        return twin
