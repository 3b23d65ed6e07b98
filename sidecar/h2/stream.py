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
    END_STREAM received          state |= RECV_DONE      CLOSED: `Connection.on_stream_closed(stream)`
    END_STREAM written           state |= SENT_DONE      CLOSED: `Connection.on_stream_closed(stream)`
    RST_STREAM received          state = CLOSED          `Connection.on_reset(stream, code)`
    RST_STREAM written           state = CLOSED          id remembered: stragglers are ignored

Idle is "id above the highest seen"; pushed streams do not exist (SETTINGS_ENABLE_PUSH is 0). A stream is in
its connection's table exactly while it is not CLOSED.
"""

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, Protocol

from .grpc_messages import Boundaries
from .settings import STREAM_WINDOW_BYTES

if TYPE_CHECKING:
    from .connection import Connection

RECV_DONE: Final = 1
SENT_DONE: Final = 2
CLOSED: Final = 3

# A frame that waits to be written: (DATA, payload, END_STREAM), (HEADERS, Block, END_STREAM) or (RST_STREAM,
# code, 0). Header blocks wait decoded, because HPACK must encode them in wire order. (ON_DISK, page, 0)
# stands for DATA that `page.read()` returns.
Parked = tuple[int, Any, int]
ON_DISK: Final = -1


class Buffer(Protocol):
    """A hook that can buffer a request's or response's body, so that a slow receiver delays no sender."""

    def on_parked(self, source: Stream) -> None:
        """Called when a frame from `source` was queued on the paired stream instead of being sent.

        It may end or redirect the request.
        """


class Stream:
    # Slots save 0.2 µs per request, and keep the attributes close together in memory.
    __slots__ = (
        "body_left", "boundaries", "buffer", "conn", "credited", "headers_received", "last_data_at", "parked",
        "parked_bytes", "peer", "precredited", "recv_window", "replay", "replay_bytes", "sid", "state",
        "transcode", "unacked_bytes", "window",
    )  # fmt: skip

    boundaries: Boundaries | None  # of the messages that we have sent; only if the receiver needs it
    buffer: Buffer | None  # only on the caller's stream; it serves both directions
    conn: Connection
    peer: Stream
    parked: deque[Parked] | None
    replay: list[bytes] | None
    transcode: Callable[[bytes, int], bytes] | None  # translates each received piece; may raise ValueError
    last_data_at: float  # when the last DATA came; set only if the message declares a length

    def __init__(self, conn: Connection, sid: int, window: int) -> None:
        self.conn = conn
        self.sid = sid
        self.state = 0
        self.window = window  # bytes that we may send
        self.recv_window = STREAM_WINDOW_BYTES  # bytes that the peer may send
        self.unacked_bytes = 0  # bytes that we have forwarded, but not yet credited to their sender
        self.credited = 0  # total credit returned to the peer
        self.body_left = -1  # content-length still to come; -1: not declared
        self.parked = None  # frames that wait to be written; unless it is None, new frames must queue too
        self.replay = None  # the DATA received so far, while a retry is possible
        self.transcode = None
        self.boundaries = None
        self.buffer = None
        self.replay_bytes = 0
        self.precredited = 0  # bytes that a retry sends again, and that were credited already
        self.parked_bytes = 0
        self.headers_received = False

    @property
    def recv_offset(self) -> int:
        """The bytes received, minus the initial window."""
        return self.credited - self.recv_window


def no_connection() -> Connection:
    """Returns None, typed as a Connection, for a stream that waits for one. Such a stream never writes."""
    return None  # type: ignore[return-value]


# A closed dummy stream that becomes the `peer` of an ended exchange, to break the reference cycle between the
# two streams. `parked` is set, so DATA for it takes the slow path and is dropped there.
CLOSED_STREAM = Stream(no_connection(), 0, 0)
CLOSED_STREAM.state = CLOSED
CLOSED_STREAM.parked = deque()
