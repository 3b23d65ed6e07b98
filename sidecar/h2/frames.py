"""Frames as bytes (RFC 9113 sections 4 and 6): the 9-byte header, and the small frames that we send.

The switch has no frame objects: it reads and writes their headers with `octets`.
"""

from struct import Struct
from typing import Final

from .errors import ErrorCode

DATA: Final = 0x0
HEADERS: Final = 0x1
PRIORITY: Final = 0x2
RST_STREAM: Final = 0x3
SETTINGS: Final = 0x4
PUSH_PROMISE: Final = 0x5
PING: Final = 0x6
GOAWAY: Final = 0x7
WINDOW_UPDATE: Final = 0x8
CONTINUATION: Final = 0x9

RENEWAL = 0xF7  # our extension frame (section 5.5); `proxy.renewal` describes its payload
REPORT = 0xF9  # ours too; `proxy.reports` describes it
QUEUE = 0xFA  # and this; `proxy.hand_back` describes it, and its flags
ROOM = 0x0
WAITING = 0x1
STARTED = 0x2

END_STREAM: Final = 0x1
ACK: Final = 0x1
END_HEADERS: Final = 0x4
PADDED: Final = 0x8
PRIORITISED: Final = 0x20

HEADER_BYTES: Final = 9
# Largest frame payload. Every peer accepts this size (section 4.2), so we never split a forwarded frame.
FRAME_BYTES_MAX: Final = 16_384
STREAM_ID_MAX: Final = 0x7FFF_FFFF
WINDOW_MAX: Final = 0x7FFF_FFFF
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

# Length (high 8 and low 16 bits), type, flags, stream id.
HEADER = Struct(">BHBBI")
_SMALL = Struct(">BHBBII")
_SETTING = Struct(">HI")
_GOAWAY = Struct(">II")

PING_BYTES: Final = 8
SETTING_BYTES = 6


def header(length: int, kind: int, flags: int, stream: int) -> bytes:
    return HEADER.pack(length >> 16, length & 0xFFFF, kind, flags, stream)


def rst_stream(stream: int, code: ErrorCode | int) -> bytes:
    return _SMALL.pack(0, 4, RST_STREAM, 0, stream, code)


def window_update(stream: int, increment: int) -> bytes:
    return _SMALL.pack(0, 4, WINDOW_UPDATE, 0, stream, increment)


def settings(values: dict[int, int]) -> bytes:
    payload = b"".join(_SETTING.pack(key, value) for key, value in values.items())
    return header(len(payload), SETTINGS, 0, 0) + payload


def read_settings(payload: bytes) -> list[tuple[int, int]]:
    """Parses SETTINGS into (identifier, value) pairs. The length must be a multiple of SETTING_BYTES."""
    return [(int(key), int(value)) for key, value in _SETTING.iter_unpack(payload)]


SETTINGS_ACK = header(0, SETTINGS, ACK, 0)


def ping(payload: bytes) -> bytes:
    return header(PING_BYTES, PING, 0, 0) + payload


def goaway(last_stream: int, code: ErrorCode | int, debug: bytes = b"") -> bytes:
    return header(8 + len(debug), GOAWAY, 0, 0) + _GOAWAY.pack(last_stream, code) + debug


def split_header_block(block: bytes, flags: int, stream: int) -> bytes:
    """HEADERS and CONTINUATION, for a block that is longer than one frame (RFC 9113 section 4.3)."""
    parts = [block[at : at + FRAME_BYTES_MAX] for at in range(0, len(block), FRAME_BYTES_MAX)]
    frames = [header(len(parts[0]), HEADERS, flags, stream) + parts[0]]
    for part in parts[1:-1]:
        frames.append(header(len(part), CONTINUATION, 0, stream) + part)
    frames.append(header(len(parts[-1]), CONTINUATION, END_HEADERS, stream) + parts[-1])
    return b"".join(frames)
