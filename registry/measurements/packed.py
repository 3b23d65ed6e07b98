"""A vector of counters in one integer. Adding two integers adds all counters at once."""

import struct
from collections.abc import Sequence


class Packing:
    """Packs up to `length` counters of the `struct` type `code` into an int, the first in the lowest bits."""

    def __init__(self, code: str, length: int) -> None:
        self.bits = 8 * struct.calcsize(f"<{code}")
        self._mask = (1 << self.bits * length) - 1  # cuts off overflow past the last counter (absurd reports)
        self._structs = [struct.Struct(f"<{count}{code}") for count in range(length + 1)]

    def pack(self, counts: Sequence[int]) -> int:
        return int.from_bytes(self._structs[len(counts)].pack(*counts), "little")

    def trim(self, packed: int) -> tuple[int, int]:
        """The position of the first counter that is not zero, and the counters from there on."""
        packed &= self._mask
        first = ((packed ^ (packed - 1)).bit_length() - 1) // self.bits
        return first, packed >> first * self.bits

    def unpack(self, packed: int) -> tuple[int, ...]:
        """The counters, without the zeroes at the end."""
        data = self.to_bytes(packed)
        return self._structs[len(data) * 8 // self.bits].unpack(data)

    def to_bytes(self, packed: int) -> bytes:
        """Returns the counters as little-endian bytes, without trailing zero counters."""
        packed &= self._mask
        return packed.to_bytes(-(-packed.bit_length() // self.bits) * self.bits // 8, "little")
