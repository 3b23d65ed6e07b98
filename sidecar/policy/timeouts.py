"""Parses and writes the `grpc-timeout` header (gRPC over HTTP/2, "Timeout"). Sans-IO."""

from math import ceil

from ..h2.block import Block
from ..h2.primitives import encode_raw

TIMEOUT = b"grpc-timeout"
DIGITS_MAX = 8
_LITERAL = b"\0" + bytes((len(TIMEOUT),)) + TIMEOUT  # literal without indexing (RFC 7541, 6.2.2)
_UNIT_S = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
# Tolerances for a caller's deadline that seems to expire early. Clients round the timeout header up (gRPC's C
# core by some per cent), and a busy sidecar reads the request late.
_ROUNDED_SHARE = 0.05
_READ_LATE_S = 0.05
# A cancellation before this fraction of the timeout never counts as a deadline: the client may be hedging.
_EARLIEST_SHARE = 0.8


def parse_timeout(value: bytes) -> float:
    """Returns seconds, or 0.0 if the value is malformed."""
    unit = _UNIT_S.get(value[-1:])
    digits = value[:-1]
    if unit is None or not digits.isdigit() or len(digits) > DIGITS_MAX:
        return 0.0
    return int(digits) * unit


def request_timeout(block: Block) -> float:
    """The caller's timeout in seconds; 0.0 for none."""
    return parse_timeout(block.extra.timeout or block.head.value(TIMEOUT) or b"")


def has_expired(timeout_s: float, waited_s: float) -> bool:
    """Whether a cancellation after `waited_s` means that the caller's deadline expired.
    The caller's timer starts before ours, so its reset usually arrives before our timer fires."""
    earliest_s = max(timeout_s * _EARLIEST_SHARE, timeout_s * (1 - _ROUNDED_SHARE) - _READ_LATE_S)
    return timeout_s > 0 and waited_s >= earliest_s


def format_timeout(seconds: float) -> bytes:
    """Formats a `grpc-timeout` value. Rounds up, and uses the finest unit that fits eight digits."""
    for unit, scale in ((b"u", 1e6), (b"m", 1e3), (b"S", 1.0)):
        if (count := max(1, ceil(seconds * scale))) < 10**DIGITS_MAX:
            return b"%d%s" % (count, unit)
    return b"99999999S"


def with_timeout(block: Block, value: bytes) -> Block:
    """Replaces the request's timeout with `value`, which comes from `format_timeout`."""
    extra = block.extra.without(TIMEOUT.__eq__) if block.extra.timeout else block.extra
    extra = extra.with_wire(extra.wire + _LITERAL + encode_raw(value))
    extra.timeout = value
    return Block(block.head, extra)
