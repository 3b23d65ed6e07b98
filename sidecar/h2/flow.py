"""The slow path of flow control (RFC 9113 section 5.2): frames that must wait are parked on their stream.

The sender gets no stream credit for parked bytes. So at most one window waits per direction, and
back-pressure reaches the far end. The connection is credited on receipt, so its other streams continue. A
full socket counts as a closed connection window (`Connection.pause_writing`).
"""

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from .errors import ErrorCode
from .fields import fits_header_list
from .frames import DATA, FRAME_BYTES_MAX, HEADERS
from .settings import STREAM_WINDOW_BYTES
from .stream import CLOSED, ON_DISK, RECV_DONE, SENT_DONE, Stream
from .windows import credit_stream

if TYPE_CHECKING:
    from .connection import Connection
    from .outbox import Outbox

# We send WINDOW_UPDATE after forwarding this many bytes, half of the initial window. So the sender never
# stalls, and small messages need no update.
CREDIT_BYTES: Final = STREAM_WINDOW_BYTES // 2
# Small queued DATA frames are merged up to this size. Otherwise each one-byte frame from a peer would cost us
# 150 bytes of overhead (CVE-2019-9511, 9517).
JOIN_BYTES: Final = 1024
# `send_parked` flushes after this many bytes, so that a full socket can pause it.
PUMP_BYTES: Final = 256 * 1024


def park_frame(stream: Stream, kind: int, value: Any, end: int) -> None:
    """Appends a frame to the stream's queue. The caller must add DATA to `Outbox.buffered`."""
    if stream.parked is None:
        stream.parked = deque()
    queue = stream.parked
    if kind == DATA:
        stream.parked_bytes += len(value)
        if queue and len(value) < JOIN_BYTES:
            last_kind, last, last_end = queue[-1]
            if last_kind == DATA and not last_end and len(last) + len(value) <= JOIN_BYTES:
                queue[-1] = (DATA, last + value, end)
                return
    queue.append((kind, value, end))


def park_body(stream: Stream, body: bytes, end: int, outbox: Outbox) -> None:
    """Queues DATA of any length that we have made ourselves."""
    outbox.buffered += len(body)
    while len(body) > FRAME_BYTES_MAX:
        park_frame(stream, DATA, body[:FRAME_BYTES_MAX], 0)
        body = body[FRAME_BYTES_MAX:]
    park_frame(stream, DATA, body, end)


def send_parked(stream: Stream, frames: int = -1) -> None:
    """Writes parked frames as far as the windows allow. `frames` limits the DATA frames; -1: no limit."""
    conn = stream.conn
    queue = stream.parked
    if conn is None or queue is None:  # no connection yet, or nothing is parked
        return
    written = 0
    while queue:
        if written >= PUMP_BYTES:
            written = 0
            conn.flush()  # may call pause_writing
            if stream.parked is not queue or not queue:
                return
        kind, value, end = queue[0]
        if kind == DATA:
            taken: int = 0 if frames == 0 and value else conn.write_parked(stream, value, end)
            if taken < len(value):
                if taken:
                    queue[0] = (DATA, value[taken:], end)
                if stream.window > 0:
                    (conn.blocked if stream in conn.blocked else conn.newly_blocked)[stream] = None
                return
            queue.popleft()
            frames -= 1
            written += taken
        elif kind == HEADERS:
            if conn.is_client and not fits_header_list(
                value.head.size, value.extra, conn.peer_header_list_max
            ):
                problem = "the trailers exceed the server's size limit"
                stream.peer.conn.on_stream_fault(stream.peer, ErrorCode.PROTOCOL_ERROR, problem)
                return
            queue.popleft()
            conn.write_block(stream.sid, conn.encoder.encode(value.head.fields, value.extra), end)
        elif kind == ON_DISK:
            if not _load_from_disk(stream):
                return
        else:
            conn.reset_stream(stream, value)
            return
        if end:
            on_end_stream_sent(stream)
    stream.parked = None


def _load_from_disk(stream: Stream) -> bool:
    """Reads the buffered page at the front of the stream's send queue, and replaces it by DATA frames.

    Returns False if the read has failed, which ends the stream, or if it has to wait for the disk.
    """
    queue = stream.parked
    assert queue is not None
    if stream.buffer is not None:  # the sender may be waiting for room on disk
        stream.buffer.on_parked(stream.peer)
    try:
        body = queue[0][1].read(partial(_on_page_ready, stream))
    except OSError as error:
        stream.conn.on_stream_fault(stream, ErrorCode.INTERNAL_ERROR, f"buffer read failed: {error}")
        return False
    if body is None:
        return False
    queue.popleft()
    for at in reversed(range(0, len(body), FRAME_BYTES_MAX)):
        queue.appendleft((DATA, body[at : at + FRAME_BYTES_MAX], 0))
    stream.parked_bytes += len(body)
    stream.conn.outbox.buffered += len(body)
    stream.peer.precredited += len(body)  # the sender was credited when the page was written
    return True


def _on_page_ready(stream: Stream) -> None:
    if stream.parked:
        send_parked(stream)
        stream.conn.outbox.flush()


def on_end_stream_sent(stream: Stream) -> None:
    stream.state |= SENT_DONE
    if stream.state == CLOSED:
        stream.conn.on_stream_closed(stream)


def return_credit(source: Stream, size: int) -> None:
    """Credits `source` for `size` received bytes that we have forwarded or dropped."""
    if source.state & RECV_DONE:
        return
    if source.precredited:
        paid = min(size, source.precredited)
        source.precredited -= paid
        size -= paid
    source.unacked_bytes += size
    if source.unacked_bytes >= CREDIT_BYTES:
        credit_stream(source)


def drop_parked(stream: Stream, outbox: Outbox) -> None:
    if stream.parked is not None:
        outbox.buffered -= stream.parked_bytes
        stream.parked_bytes = 0
        stream.parked = None
        if stream.conn is not None:
            stream.conn.blocked.pop(stream, None)
            stream.conn.newly_blocked.pop(stream, None)


def resume_blocked(conn: Connection) -> None:
    """Resumes the streams that wait for the connection's window, a frame each in turn. New ones go first."""
    blocked = conn.blocked
    fresh = conn.newly_blocked
    written = 0
    while (fresh or blocked) and conn.window > 0:
        queue = fresh or blocked
        stream = next(iter(queue))
        del queue[stream]
        before = conn.window
        send_parked(stream, frames=1)
        if stream in fresh:  # the stream has had its turn and has more to send
            del fresh[stream]
            blocked[stream] = None
        written += before - conn.window
        if written >= PUMP_BYTES:
            conn.flush()  # may call pause_writing
            written = 0
