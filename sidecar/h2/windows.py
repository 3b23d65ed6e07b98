# Hot path: bench/switch.py
"""Receive windows that follow the bandwidth-delay product, as TCP's and QUIC's do.

A sender moves at most one window in a round trip. So a window grows to a multiple of what passed in the last
round trip. Only bytes that were written onward count, and a stalled stream passes none. HTTP/2 cannot take
credit back, so a window shrinks by withholding the next credit.
"""

from typing import TYPE_CHECKING

from . import probes
from .errors import ConnectionFault, ErrorCode
from .frames import window_update
from .settings import CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES
from .stream import RECV_DONE, Stream

if TYPE_CHECKING:
    from .connection import Connection
    from .outbox import Outbox

GAIN = 3  # a window holds this many round trips of data; fewer would starve TCP's recovery from a loss
# A stream's window grows only after this many bytes, which is more than a stalled reader's socket absorbs.
GROWS_FROM_BYTES = 256 * 1024
STREAM_GROWTH_BYTES_MAX = 32 * 1024 * 1024  # 1 Gbit/s at 250 ms
CONNECTION_GROWTH_BYTES_MAX = 64 * 1024 * 1024
GROWN_SHARE = 3 / 4  # share of the buffer budget for growth; the rest is for initial windows
FREE_SHARE = 1 / 4  # one window increase takes at most this share of the unused growth budget


class Growth:
    """Grows and shrinks one receive window with its throughput. `first` is its initial and least size."""

    __slots__ = ("extra", "initial", "passed", "since", "target")

    def __init__(self, first: int) -> None:
        self.initial = first
        self.extra = 0
        self.target = 0  # the target for `extra`
        self.since = float("-inf")  # when the measurement began
        self.passed = 0

    def next_increment(self, passed: int, now: float, round_trip_s: float, maximum: int) -> int:
        """Returns the WINDOW_UPDATE increment to send after `passed` bytes were forwarded.

        It includes any growth or shrinkage. The window grows to at most `maximum` above its initial size.
        """
        self.passed += passed
        elapsed_s = now - self.since
        needed = int(GAIN * self.passed * round_trip_s / max(elapsed_s, round_trip_s)) - self.initial
        if elapsed_s < round_trip_s:
            self.target = max(needed, self.target)
        else:
            self.target = max(needed, self.target // 2)
            self.since = now
            self.passed = 0
        change = max(min(self.target, maximum) - self.extra, -passed)
        self.extra += change
        return passed + change


def credit_stream(stream: Stream) -> None:
    conn = stream.conn
    increment: int = stream.unacked_bytes
    stream.unacked_bytes = 0
    if conn.is_remote:
        probes.measure_rtt(conn)
        if conn.round_trip_s and stream.credited >= GROWS_FROM_BYTES:
            increment = _autotune_window(stream, increment)
    if increment:
        conn.send(window_update(stream.sid, increment))
        stream.recv_window += increment
        stream.credited += increment


def _autotune_window(stream: Stream, passed: int) -> int:
    conn = stream.conn
    outbox = stream.conn.outbox
    now = outbox.clock()
    growth = outbox.growths.get(stream)
    if growth is None:
        growth = outbox.growths[stream] = Growth(STREAM_WINDOW_BYTES)
    free = int(outbox.buffered_max * GROWN_SHARE) - outbox.window_growth - outbox.buffered
    # Without a connection, credit comes only from a buffer on disk, which does not stall.
    is_stalled = stream.peer.parked_bytes and stream.peer.conn is not None
    maximum = growth.extra if is_stalled else growth.extra + int(free * FREE_SHARE)
    increment = growth.next_increment(
        passed, now, conn.round_trip_s, max(0, min(maximum, STREAM_GROWTH_BYTES_MAX))
    )
    outbox.window_growth += increment - passed
    return increment


def credit_connection(conn: Connection) -> None:
    """Sends the connection's WINDOW_UPDATE for all received bytes, even those still buffered.

    Growing this window costs no memory, because the stream windows limit the buffers.
    """
    increment, conn.unacked_bytes = conn.unacked_bytes, 0
    if increment > CONNECTION_WINDOW_BYTES + (conn.growth.extra if conn.growth else 0):
        raise ConnectionFault(
            ErrorCode.FLOW_CONTROL_ERROR, "DATA exceeds the connection's flow-control window"
        )
    conn.received += increment
    if conn.is_remote and conn.round_trip_s:
        now = conn.outbox.clock()
        if conn.growth is None:
            conn.growth = Growth(CONNECTION_WINDOW_BYTES // 2)  # half, as we credit only every half window
        increment = conn.growth.next_increment(increment, now, conn.round_trip_s, CONNECTION_GROWTH_BYTES_MAX)
    if increment:
        conn.send(window_update(0, increment))


def release_ended_streams(outbox: Outbox) -> None:
    for stream in [grown_stream for grown_stream in outbox.growths if grown_stream.state & RECV_DONE]:
        outbox.window_growth -= outbox.growths.pop(stream).extra
