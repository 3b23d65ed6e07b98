"""Certificate serial numbers."""

from ..replica.writer import Entropy

SERIAL_BYTES = 16  # random bytes; RFC 5280 allows 20, and the CA/Browser rules require 8


def new_serial(entropy: Entropy) -> int:
    """Positive, of full length, and unpredictable."""
    return int.from_bytes(entropy(SERIAL_BYTES)) | 1 << (8 * SERIAL_BYTES - 1)
