"""What a connection needs to read and write header blocks. HPACK and HTTP/1.1 implement it."""

from .block import NO_EXTRA, Block, Extra, Field


class BlockDecoder:
    __slots__ = ()

    def decode(self, block: bytes, trailers: bool = False) -> Block:
        raise NotImplementedError

    def promote(self, reads: frozenset[bytes]) -> None:
        """From now on the head holds `reads` (see `placement`)."""
        raise NotImplementedError


class BlockEncoder:
    __slots__ = ()

    def encode(self, fields: tuple[Field, ...], extra: Extra = NO_EXTRA) -> bytes:
        """The encoder remembers `fields` by their identity, so pass the same tuple for the same list."""
        raise NotImplementedError

    def set_table_size(self, peer_setting: int) -> None:
        """The peer's SETTINGS_HEADER_TABLE_SIZE, in octets."""
