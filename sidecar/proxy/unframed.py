# Hot path: bench/switch.py
"""What connections without frames share: those of HTTP/1.1, and of plain bytes.

The switch writes frames to every connection. These keep each as two items of `out`, header and payload, and
their `flush` writes what their protocol has for it.
"""

from typing import Final

from ..h2.connection import Connection
from ..h2.frames import HEADER_BYTES, HEADERS

OPEN_WINDOW: Final = 1 << 30  # they know no windows: the socket pushes back
KIND_AT: Final = 3  # in a header
FLAGS_AT: Final = 4


def keep_frame(conn: Connection, frame: bytes) -> None:
    conn.send_frame(frame[KIND_AT], frame[FLAGS_AT], 0, frame[HEADER_BYTES:])


def keep_head(conn: Connection, head: bytes, end: int) -> None:
    """In one piece, even if no frame could hold it."""
    conn.send_frame(HEADERS, end, 0, b"")
    conn.out[-1] = head
