"""Low-level byte functions. The compiled build uses `octets.pyx`, which must return the same results."""

from struct import Struct

from . import huffman
from .frames import HEADER

_NOT_CONTROL = bytes(octet == 0x09 or (octet >= 0x20 and octet != 0x7F) for octet in range(256))

pack_header = Struct(">xHBBI").pack  # length (below 64 KiB), type, flags, stream
unpack_header = HEADER.unpack_from
decode_huffman = huffman.decode
identity = id


def part(data: bytes, start: int, stop: int) -> bytes:
    """Returns `data[start:stop]`. Raises IndexError if the range is out of bounds."""
    if not 0 <= start <= stop <= len(data):
        raise IndexError("a slice is out of range")
    return data[start:stop]


def is_value(value: bytes) -> bool:
    """Whether `value` may stand in a field (RFC 9113 section 8.2.1). This is as strict as nghttp2."""
    return not value or (value[0] > 0x20 and value[-1] > 0x20 and 0 not in value.translate(_NOT_CONTROL))


def common_length(text: bytes, other: bytes) -> int:
    if text.startswith(other):
        return len(other)
    for at, octet in enumerate(text):
        if octet != other[at]:
            return at
    return len(text)
