"""Handles control frames, and the rare cases of HEADERS and DATA (RFC 9113 section 6)."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from . import frames, probes, settings
from .abuse import (
    BLOCK_BYTES_MAX,
    BLOCK_PER_LIST,
    CONTINUATION_BYTES,
    CONTINUATIONS_MAX,
    CONTINUATIONS_S,
    LATE_FRAMES_MAX,
    LATE_RESET_COST,
    RENEWAL_COST,
    SETTINGS_BYTES_PER_COST,
    SETTINGS_COST,
)
from .errors import ConnectionFault, ErrorCode
from .flow import CREDIT_BYTES, send_parked
from .frames import (
    ACK,
    CONTINUATION,
    END_HEADERS,
    END_STREAM,
    PADDED,
    PREFACE,
    PRIORITISED,
    SETTING_BYTES,
    WINDOW_MAX,
)
from .stream import RECV_DONE, Stream
from .windows import credit_stream

if TYPE_CHECKING:
    from .connection import Connection


# A connection is aborted if its unsent bytes exceed this fraction of the buffer budget. Flow control does not
# prevent that, as it ignores headers and control frames.
UNSENT_SHARE = 1 / 4
_RESET_BY_PEER = -1  # in `Connection.resets`, in place of a count of late frames


def _fault(code: ErrorCode, reason: str) -> ConnectionFault:
    return ConnectionFault(code, reason)


# --- opening -----------------------------------------------------------------------------------------


def open_connection(conn: Connection, *, mesh: bool, streams_max: int = settings.STREAMS_MAX) -> None:
    """Sends our preface: SETTINGS, and the whole connection window at once (RFC 9113 section 3.4)."""
    preface = PREFACE if conn.is_client else b""
    increment = settings.CONNECTION_WINDOW_BYTES - settings.STREAM_WINDOW_BYTES
    ours = settings.local_settings(conn.is_client, conn.header_list_max, conn.initial_window, streams_max)
    if mesh:
        ours[settings.SIDECAR] = 1
        ours[settings.TAKES_BACK if conn.is_client else settings.VERSIONS] = 1
    conn.send(preface + frames.settings(ours) + frames.window_update(0, increment))
    probes.record_sent(conn)


def check_preface(conn: Connection, data: bytes) -> int:
    """Checks the peer's preface. Returns the offset of the first frame, or -1 if more bytes are needed.

    Raises ConnectionFault if the peer speaks another protocol, such as HTTP/1.1.
    """
    preface = b"" if conn.is_client else PREFACE
    if data[: len(preface)] != preface[: len(data)]:
        raise _fault(ErrorCode.PROTOCOL_ERROR, "not an HTTP/2 client preface")
    at = len(preface)
    if len(data) < at + frames.HEADER_BYTES:
        return -1
    _, _, kind, flags, sid = frames.HEADER.unpack_from(data, at)
    if kind != frames.SETTINGS or flags & ACK or sid:
        raise _fault(ErrorCode.PROTOCOL_ERROR, "not HTTP/2 (no SETTINGS frame); check the Protocol")
    conn.preface_received = True
    return at


# --- header blocks -----------------------------------------------------------------------------------


class PartialBlock:
    """A header block whose CONTINUATION frames are still to come."""

    __slots__ = ("age_s", "end", "frames", "parts", "sid", "size")

    def __init__(self, sid: int, end: int, part: bytes) -> None:
        self.sid = sid
        self.end = end
        self.parts = [part]
        self.size = len(part)
        self.frames = 0
        self.age_s = 0


def on_headers(conn: Connection, flags: int, sid: int, payload: bytes) -> PartialBlock | None:
    """Handles a HEADERS frame that has padding or priority, or lacks END_HEADERS (RFC 9113 section 6.2)."""
    if not sid:
        raise _fault(ErrorCode.PROTOCOL_ERROR, "HEADERS frame is not allowed on stream 0")
    start = 0
    stop = len(payload)
    if flags & PADDED:
        start = 1
    if flags & PRIORITISED:
        start += 5
    if start > stop:
        raise _fault(ErrorCode.FRAME_SIZE_ERROR, "HEADERS frame too short for its padding or priority fields")
    if flags & PADDED:
        stop -= payload[0]
        if start > stop:
            raise _fault(ErrorCode.PROTOCOL_ERROR, "padding longer than the frame")
    if flags & PRIORITISED:
        _check_dependency(sid, payload[start - 5 : start])
    if flags & END_HEADERS:
        conn.on_header_block(sid, payload[start:stop], flags & END_STREAM)
        return None
    conn.partial = PartialBlock(sid, flags & END_STREAM, payload[start:stop])
    return conn.partial


def on_continuation(conn: Connection, kind: int, flags: int, sid: int, payload: bytes) -> PartialBlock | None:
    """Handles a CONTINUATION, or any frame that interrupts a header block (RFC 9113 section 6.10)."""
    partial = conn.partial
    if partial is None or kind != CONTINUATION or sid != partial.sid:
        raise _fault(ErrorCode.PROTOCOL_ERROR, "interrupted header block, or unexpected CONTINUATION")
    partial.frames += 1
    partial.size += len(payload)
    maximum = max(BLOCK_BYTES_MAX, BLOCK_PER_LIST * conn.header_list_max)
    if partial.frames > max(CONTINUATIONS_MAX, maximum // CONTINUATION_BYTES) or partial.size > maximum:
        raise _fault(ErrorCode.ENHANCE_YOUR_CALM, "header block too long")
    partial.parts.append(payload)
    if not flags & END_HEADERS:
        return partial
    conn.partial = None
    conn.on_header_block(partial.sid, b"".join(partial.parts), partial.end)
    return None


# --- unusual or invalid DATA -------------------------------------------------------------------------


def is_idle_stream(conn: Connection, sid: int) -> bool:
    ours = bool(sid & 1) == conn.is_client
    return sid >= conn.next_sid if ours else sid > conn.last_sid


def on_stray_data(conn: Connection, sid: int, length: int) -> None:
    """Handles DATA on a stream that is not open. That ends the connection, unless the stream was reset."""
    if not sid or is_idle_stream(conn, sid):
        raise _fault(ErrorCode.PROTOCOL_ERROR, "DATA frame received on an idle stream")
    if sid not in conn.resets:
        raise _fault(ErrorCode.STREAM_CLOSED, "DATA frame received on a closed stream")
    if not length or conn.resets[sid] == _RESET_BY_PEER:
        count_late_frame(conn, sid)


def count_late_frame(conn: Connection, sid: int) -> None:
    """Counts a dataless frame on a closed stream towards the flood limit.

    The first few after our reset are exempt, or one caller's cancellations could end a shared connection.
    A frame after the peer's own reset is only a stream error (RFC 7540 section 5.1). grpc-java sends some.
    """
    if conn.resets.get(sid) == _RESET_BY_PEER:
        conn.send(frames.rst_stream(sid, ErrorCode.STREAM_CLOSED))
    came = conn.resets.get(sid, LATE_FRAMES_MAX) + 1
    if came > LATE_FRAMES_MAX:
        conn.flood_guard.count_empty_frame()
    else:
        conn.resets[sid] = came


def strip_padding(payload: bytes) -> bytes:
    """Strips the padding from DATA (RFC 9113 sections 4.2 and 6.1). Raises ConnectionFault."""
    if not payload:
        raise _fault(ErrorCode.FRAME_SIZE_ERROR, "padded DATA frame has no Pad Length field")
    if payload[0] >= len(payload):
        raise _fault(ErrorCode.PROTOCOL_ERROR, "padding longer than the frame")
    return payload[1 : len(payload) - payload[0]]


def on_empty_data(stream: Stream, length: int) -> None:
    """Drops DATA that has only padding and no END_STREAM. If we forwarded it, the next hop would penalise all
    callers on the shared connection (CVE-2019-9518)."""
    conn = stream.conn
    conn.flood_guard.count_empty_frame()
    stream.unacked_bytes += length
    if stream.unacked_bytes >= CREDIT_BYTES:
        credit_stream(stream)


def refuse_data(stream: Stream) -> None:
    """Resets a stream whose state or window forbids the DATA that it received."""
    if stream.state & RECV_DONE:
        stream.conn.on_stream_fault(stream, ErrorCode.STREAM_CLOSED, "DATA after END_STREAM")
    elif stream.recv_window < 0:
        stream.conn.on_stream_fault(stream, ErrorCode.FLOW_CONTROL_ERROR, "DATA exceeds the stream window")
    else:
        stream.conn.on_stream_fault(stream, ErrorCode.PROTOCOL_ERROR, "DATA before HEADERS")


# --- control frames ----------------------------------------------------------------------------------


def on_stray_window_update(conn: Connection, sid: int, increment: int) -> None:
    """Handles a WINDOW_UPDATE that is invalid, or whose stream is not open (RFC 9113 section 6.9)."""
    if not sid:
        raise _fault(ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE increment must not be 0")
    stream = conn.streams.get(sid)
    if stream is None:
        if is_idle_stream(conn, sid):
            raise _fault(ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE frame received on an idle stream")
    elif not increment:
        conn.on_stream_fault(stream, ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE increment must not be 0")
    else:
        conn.on_stream_fault(stream, ErrorCode.FLOW_CONTROL_ERROR, "stream send window exceeds 2^31-1")


def _on_bad_window_update(conn: Connection, flags: int, sid: int, payload: bytes) -> None:
    raise _fault(ErrorCode.FRAME_SIZE_ERROR, "WINDOW_UPDATE payload must be 4 bytes")


def _on_priority(conn: Connection, flags: int, sid: int, payload: bytes) -> None:
    """Validates a PRIORITY frame, and otherwise ignores it as deprecated (RFC 9113 section 5.3.2)."""
    if not sid:
        raise _fault(ErrorCode.PROTOCOL_ERROR, "PRIORITY frame is not allowed on stream 0")
    if len(payload) != 5:
        stream = conn.streams.get(sid)
        if stream is None:
            raise _fault(ErrorCode.FRAME_SIZE_ERROR, "PRIORITY payload must be 5 bytes")
        conn.on_stream_fault(stream, ErrorCode.FRAME_SIZE_ERROR, "PRIORITY payload must be 5 bytes")
    else:
        _check_dependency(sid, payload)
    conn.flood_guard.count_empty_frame()


def _check_dependency(sid: int, priority: bytes) -> None:
    """Refuses a stream that depends on itself (RFC 7540 section 5.3.1)."""
    if int.from_bytes(priority[:4], "big") & frames.STREAM_ID_MAX == sid:
        raise _fault(ErrorCode.PROTOCOL_ERROR, "a stream depends on itself")


def _on_rst_stream(conn: Connection, flags: int, sid: int, payload: bytes) -> None:
    if len(payload) != 4:
        raise _fault(ErrorCode.FRAME_SIZE_ERROR, "RST_STREAM payload must be 4 bytes")
    if not sid or is_idle_stream(conn, sid):
        raise _fault(ErrorCode.PROTOCOL_ERROR, "RST_STREAM frame received on an idle stream")
    stream = conn.streams.pop(sid, None)
    if stream is not None:
        conn.remember_reset(sid)
        conn.resets[sid] = _RESET_BY_PEER
        conn.on_reset(stream, int.from_bytes(payload, "big"))
    elif not conn.is_client:
        # We had closed the stream already. The reset counts fully towards the flood limit only if it came in
        # the same read as the stream's HEADERS.
        conn.flood_guard.count_reset(LATE_RESET_COST if sid <= conn.read_sid else 1)
    elif sid in conn.resets and conn.resets[sid] != _RESET_BY_PEER:
        count_late_frame(conn, sid)
    else:
        conn.flood_guard.count_late_reset(conn.next_sid // 2)


def _on_settings(conn: Connection, flags: int, sid: int, payload: bytes) -> None:
    if sid:
        raise _fault(ErrorCode.PROTOCOL_ERROR, "SETTINGS frame with a non-zero stream id")
    if flags & ACK:
        if payload:
            raise _fault(ErrorCode.FRAME_SIZE_ERROR, "SETTINGS ACK must have an empty payload")
        probes.on_ack(conn)
        return
    if len(payload) % SETTING_BYTES:
        raise _fault(ErrorCode.FRAME_SIZE_ERROR, "SETTINGS payload must be a multiple of 6 bytes")
    conn.flood_guard.count_control_frame(SETTINGS_COST + len(payload) // SETTINGS_BYTES_PER_COST)
    # One frame can repeat a setting 2,730 times, and each window change touches every stream. So only the net
    # result is applied (CVE-2019-9515).
    tables: list[int] = []
    windows: list[int] = []
    for key, value in frames.read_settings(payload):
        settings.check(key, value, from_server=conn.is_client)
        if key == settings.HEADER_TABLE_SIZE:
            tables.append(value)
        elif key == settings.INITIAL_WINDOW_SIZE:
            windows.append(value)
        elif key == settings.MAX_CONCURRENT_STREAMS:
            conn.streams_max = value
        elif key == settings.MAX_HEADER_LIST_SIZE:
            conn.peer_header_list_max = value
        elif key == settings.SIDECAR:
            conn.peer_is_sidecar = value == 1
        elif key == settings.VERSIONS:
            conn.peer_wants_versions = value == 1
        elif key == settings.TAKES_BACK:
            conn.peer_takes_back = value == 1
    if tables:
        conn.encoder.set_table_size(min(tables))
        conn.encoder.set_table_size(tables[-1])
    widened = _change_stream_windows(conn, windows[-1], max(windows)) if windows else []
    conn.settings_received = True
    conn.send(frames.SETTINGS_ACK)
    for stream in widened:  # Send DATA only after the SETTINGS ack, or gRPC's C core resets the stream.
        send_parked(stream)
    conn.on_settings()
    if len(payload) > SETTINGS_BYTES_PER_COST:
        conn.yield_if_slow()  # a frame of 2,730 settings takes 2 ms with all streams open


def _change_stream_windows(conn: Connection, value: int, highest: int) -> list[Stream]:
    """Applies a new initial window to open streams, even below zero (RFC 9113 section 6.9.2).

    `highest` is the largest value in the frame. Returns the parked streams whose window has grown.
    """
    change = value - conn.stream_window
    room = WINDOW_MAX - (highest - conn.stream_window)
    conn.stream_window = value
    for stream in conn.streams.values():
        if stream.window > room:
            raise _fault(ErrorCode.FLOW_CONTROL_ERROR, "stream send window exceeds 2^31-1")
        stream.window += change
    return [stream for stream in conn.streams.values() if stream.parked is not None] if change > 0 else []


def _on_push_promise(conn: Connection, flags: int, sid: int, payload: bytes) -> None:
    raise _fault(ErrorCode.PROTOCOL_ERROR, "received PUSH_PROMISE, but server push is disabled")


def _on_ping(conn: Connection, flags: int, sid: int, payload: bytes) -> None:
    if sid:
        raise _fault(ErrorCode.PROTOCOL_ERROR, "PING frame with a non-zero stream id")
    if len(payload) != frames.PING_BYTES:
        raise _fault(ErrorCode.FRAME_SIZE_ERROR, "PING payload must be 8 bytes")
    if flags & ACK:
        conn.flood_guard.count_control_frame()
        conn.on_ping_ack(payload)
    else:
        conn.flood_guard.count_ping(conn.written)
        # Leave our ack out of `written`, or it would exempt the next PING from the flood limit.
        conn.written -= frames.HEADER_BYTES + frames.PING_BYTES
        conn.send_frame(frames.PING, ACK, 0, payload)


def _on_goaway(conn: Connection, flags: int, sid: int, payload: bytes) -> None:
    if sid:
        raise _fault(ErrorCode.PROTOCOL_ERROR, "GOAWAY frame with a non-zero stream id")
    if len(payload) < 8:
        raise _fault(ErrorCode.FRAME_SIZE_ERROR, "GOAWAY payload must be at least 8 bytes")
    conn.flood_guard.count_empty_frame()
    last_sid = int.from_bytes(payload[:4], "big") & 0x7FFF_FFFF
    conn.on_goaway(last_sid, int.from_bytes(payload[4:8], "big"))


def _on_renewal(conn: Connection, flags: int, sid: int, payload: bytes) -> None:
    """Stores a RENEWAL extension frame, in which a peer sidecar proves its renewed certificate.

    Only the latest is kept. The connection's once-a-second checks verify it.
    """
    conn.flood_guard.count_control_frame(RENEWAL_COST)
    if conn.peer_is_sidecar and not sid:
        conn.renewal = payload


def _on_report(conn: Connection, flags: int, sid: int, payload: bytes) -> None:
    conn.flood_guard.count_empty_frame()
    if conn.peer_is_sidecar:
        conn.on_report(payload)


def _on_queue(conn: Connection, flags: int, sid: int, payload: bytes) -> None:
    conn.flood_guard.count_queue_frame((conn.next_sid if conn.is_client else conn.last_sid + 1) // 2)
    if conn.peer_is_sidecar:
        conn.on_queue_frame(flags, conn.streams.get(sid))


def on_unknown_frame(conn: Connection, flags: int, sid: int, payload: bytes) -> None:
    """Unknown frames are ignored (RFC 9113 section 5.5), but count towards the flood limit."""
    conn.flood_guard.count_empty_frame()


HANDLERS: dict[int, Callable[[Connection, int, int, bytes], None]] = {
    frames.PRIORITY: _on_priority,
    frames.RST_STREAM: _on_rst_stream,
    frames.SETTINGS: _on_settings,
    frames.PUSH_PROMISE: _on_push_promise,
    frames.PING: _on_ping,
    frames.GOAWAY: _on_goaway,
    frames.WINDOW_UPDATE: _on_bad_window_update,
    frames.RENEWAL: _on_renewal,
    frames.REPORT: _on_report,
    frames.QUEUE: _on_queue,
}


# --- every second ------------------------------------------------------------------------------------


def tick(conn: Connection) -> None:
    conn.flood_guard.tick(conn.last_sid // 2, conn.is_yielding and bool(conn.unparsed))
    conn.rtt_probed = False
    conn.silent_s = 0 if conn.received_since_tick or not conn.reading else conn.silent_s + 1
    conn.received_since_tick = False
    if conn.partial is not None:
        conn.partial.age_s += 1
        if conn.partial.age_s > CONTINUATIONS_S:
            conn.fail(_fault(ErrorCode.ENHANCE_YOUR_CALM, "timed out waiting for CONTINUATION"))
    elif conn.paused and conn.unsent_bytes() > conn.outbox.buffered_max * UNSENT_SHARE:
        conn.abort_with("buffers_full", setting="MaxBufferedMB")
