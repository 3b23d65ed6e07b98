# Hot path: bench/switch.py
"""A stream as the switch sees it, and its states (RFC 9113 section 5.1).

A proxied request is two streams, one on the connection to the caller and one on the connection to the
instance; each is the other's `peer`, and a frame received on one is written to the other.

    state           value                  we may send   they may send
    open            0                      yes           yes
    half-closed     RECV_DONE  (remote)    yes           RST_STREAM, WINDOW_UPDATE, PRIORITY
    half-closed     SENT_DONE  (local)     no            yes
    closed          CLOSED                 no            nothing but stragglers after our RST_STREAM

    event                        change                  then
    END_STREAM received          state |= RECV_DONE      CLOSED: `Connection.closed(stream)`
    END_STREAM written           state |= SENT_DONE      CLOSED: `Connection.closed(stream)`
    RST_STREAM received          state = CLOSED          `Connection.on_reset(stream, code)`
    RST_STREAM written           state = CLOSED          id remembered: stragglers are ignored

Idle is "id above the highest seen"; pushed streams do not exist (SETTINGS_ENABLE_PUSH is 0). A stream is in
its connection's table exactly while it is not CLOSED.
"""

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from .settings import STREAM_WINDOW_BYTES

if TYPE_CHECKING:
    from .connection import Connection

RECV_DONE: Final = 1
SENT_DONE: Final = 2
CLOSED: Final = 3

# What waits to be written to a stream: (DATA, payload, END_STREAM), (HEADERS, Block, END_STREAM) or
# (RST_STREAM, code, 0). Header blocks wait decoded: they are encoded in the order they are written.
Parked = tuple[int, Any, int]


class Stream:
    """One stream of one connection."""

    # Slots: -0.2 µs per request against a dict, and the fields read together lie together.
    __slots__ = (
        "conn", "credited", "grew_at", "headed", "left", "owed", "parked", "parked_bytes", "peer", "prepaid",
        "recv_window", "replay", "replay_bytes", "sid", "state", "window",
    )  # fmt: skip

    conn: "Connection"
    peer: "Stream"
    parked: "deque[Parked] | None"
    replay: list[bytes] | None
    grew_at: float  # when the last part of a message of a declared length came; unset for other messages

    def __init__(self, conn: "Connection", sid: int, window: int) -> None:
        self.conn = conn
        self.sid = sid
        self.state = 0
        self.window = window  # what the peer lets us send
        self.recv_window = STREAM_WINDOW_BYTES  # what we let the peer send
        self.owed = 0  # received and passed on, not yet credited
        self.credited = 0  # given back so far
        self.left = -1  # content-length still to come; -1: not declared
        self.parked = None  # not None: everything must queue here, in order
        self.replay = None  # the DATA received so far, while it can still be sent once more
        self.replay_bytes = 0
        self.prepaid = 0  # bytes to be written onward that were credited already (sent again after a retry)
        self.parked_bytes = 0
        self.headed = False  # the first header block of the peer's side has come

    @property
    def moved(self) -> int:
        """How many bytes were received, but for a constant."""
        return self.credited - self.recv_window


def no_connection() -> "Connection":
    """For a stream that waits for a connection: it is parked, so nobody looks."""
    return None  # type: ignore[return-value]


# Severs the two halves of an ended exchange, so that no cycle waits for the collector.
# Closed and parked: DATA for it takes the slow path and is dropped there.
GONE = Stream(no_connection(), 0, 0)
GONE.state = CLOSED
GONE.parked = deque()
