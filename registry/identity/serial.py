"""Certificate serial numbers."""

from ..replica.writer import Entropy

SERIAL_BYTES = 16  # random bytes; RFC 5280 allows 20, and the CA/Browser rules require 8


def new_serial(entropy: Entropy) -> int:
    """Returns a random serial. Its top bit is set, so it is never 0 and always has the full length."""
    return int.from_bytes(entropy(SERIAL_BYTES)) | 1 << (8 * SERIAL_BYTES - 1)
