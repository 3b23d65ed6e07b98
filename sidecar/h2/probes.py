"""Probes show that a peer lives, how far away it is, and that it has read all that was sent before.

A probe is a SETTINGS frame, which every peer must acknowledge (RFC 9113 section 6.5.3). A PING would do as
well, but a gRPC server ends a quiet connection after three of them (gRFC A8).
"""

from typing import TYPE_CHECKING

from . import frames
from .settings import STREAM_WINDOW_BYTES

if TYPE_CHECKING:
    from .connection import Connection

_PROBE = frames.settings({})


def send(conn: Connection) -> None:
    if conn.probed_at is None:
        conn.send(_PROBE)
        record_sent(conn)


def record_sent(conn: Connection) -> None:
    conn.probed_at = conn.outbox.clock()
    conn.probed_received = conn.received + conn.unacked_bytes
    conn.probed_written = conn.written + sum(map(len, conn.out))


def measure_rtt(conn: Connection) -> None:
    """Probes a busy connection at most once a second, to keep its round-trip time current."""
    if not conn.rtt_probed:
        conn.rtt_probed = True
        send(conn)


def on_ack(conn: Connection) -> None:
    """Updates the round-trip time from a probe's ack. An ack delayed by DATA never raises the estimate."""
    if conn.probed_at is None:
        conn.flood_guard.count_empty_frame()
        return
    took_s = max(conn.outbox.clock() - conn.probed_at, 1e-6)
    is_unqueued = conn.received + conn.unacked_bytes - conn.probed_received <= STREAM_WINDOW_BYTES
    if is_unqueued or took_s < conn.round_trip_s or not conn.round_trip_s:
        conn.round_trip_s = took_s
    conn.probed_at = None
    conn.on_probe_answered()
    if conn.close_pending:
        close_after_ack(conn, conn.probed_written)


def close_after_ack(conn: Connection, read: int = 0) -> None:
    """Closes once the peer has read our output. `read` is how many bytes it has confirmed so far.

    The peer sends WINDOW_UPDATEs while it reads. A closed socket would answer them with a TCP reset, and drop
    the end of the last stream.
    """
    if conn.written + sum(map(len, conn.out)) - read <= STREAM_WINDOW_BYTES:
        conn.flush_and_close()
    else:
        conn.close_pending = True
        send(conn)
