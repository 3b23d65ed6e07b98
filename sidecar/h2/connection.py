# Hot path: bench/switch.py
"""One HTTP/2 connection (RFC 9113). It parses received frames and forwards DATA at once.

Sans-IO: a subclass exchanges bytes with an asyncio transport. `Connection` handles frames, streams and
windows. The subclasses in `sidecar.proxy.downstream` and `.upstream` handle header blocks.
"""

from typing import ClassVar, Final, Protocol

from . import control, frames, settings
from .abuse import DRIBBLE_BYTES, FloodGuard
from .codec import BlockDecoder, BlockEncoder
from .errors import ConnectionFault, ErrorCode
from .flow import CREDIT_BYTES, JOIN_BYTES, drop_parked, park_body, resume_blocked, return_credit, send_parked
from .frames import (
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    FRAME_BYTES_MAX,
    HEADERS,
    PADDED,
    STREAM_ID_MAX,
    WINDOW_MAX,
    WINDOW_UPDATE,
)
from .octets import pack_header, part, unpack_header
from .outbox import Outbox
from .settings import CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES
from .stream import CLOSED, RECV_DONE, SENT_DONE, Stream
from .windows import Growth, credit_connection, credit_stream

# Subtracted from the connection's window while the socket is full, so the fast path needs only one check.
PAUSED: Final = 1 << 40
# Connections take turns, because one read may hold 20,000 frames and libuv reads up to 32 times in a row.
# Reading the clock is costly, so a turn is a number of frames, adapted to the duration of the last turn: 128
# usual frames, or 4 that are crafted to be slow.
TURN_S = 0.00025  # turn length of one caller's connection
SHARED_TURN_S = 0.001  # turn length of a shared one
TURN_MIN = 4
TURN_FIRST = 32
TURN_MAX = 128
# After a read above this size, check the turn's time too, because libuv will read again at once.
TURN_BYTES: Final = 128 * 1024
TURNS_AT_END_MAX = 16  # after a caller's EOF, its remaining frames get at most this many parsing turns
NO_LIMIT: Final = 1 << 31  # RFC 9113 section 6.5.2: initially there is no limit
# By default, a request can be retried only if its body fits one stream window.
REPLAY_BYTES_MAX: Final = 64 * 1024
REPLAY_SMALL_BYTES: Final = 1024  # a body of this size is kept even if the buffer budget is tight
# Header blocks are not flow-controlled, and a few octets of HPACK can expand to 64 KiB (section 10.5.1). So
# blocks above this size are flushed early, in batches, which lets the socket push back.
LARGE_BLOCK_BYTES: Final = 4096
LARGE_BLOCKS_BYTES = 256 * 1024
# We remember this many streams that we reset, and ignore their late frames. Frames on older ones are errors.
RESETS_REMEMBERED_MAX = 4096

_LAST_HEADERS: Final = END_HEADERS | END_STREAM
_CONNECTION_CREDIT_BYTES: Final = CONNECTION_WINDOW_BYTES // 2


class Transport(Protocol):
    """The part of asyncio.Transport that a connection uses."""

    def write(self, data: bytes) -> None: ...

    def close(self) -> None: ...

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...

    def abort(self) -> None: ...

    def get_write_buffer_size(self) -> int: ...


class Connection:
    """The state that client and server connections share."""

    # Slots save 1.2 MB per thousand idle connections.
    __slots__ = (
        "age_s", "blocked", "close_pending", "closing", "closing_s", "decoder", "encoder", "flood_guard",
        "growth", "is_remote", "is_resuming", "is_yielding", "large_block_bytes", "last_sid", "newly_blocked",
        "next_sid", "out", "outbox", "partial", "paused", "peer_header_list_max", "peer_is_sidecar",
        "peer_takes_back", "peer_wants_versions", "pending_streams", "preface_received", "probed_at",
        "probed_received", "probed_written", "read_sid", "reading", "received", "received_since_tick",
        "renewal", "resets", "round_trip_s", "rtt_probed", "settings_received", "shared_max", "silent_s",
        "stream_window", "streams", "streams_max", "to_credit", "transport", "turn_frames", "turn_limit",
        "unacked_bytes", "unparsed", "window", "written",
    )  # fmt: skip

    is_client: ClassVar[bool]  # whether we opened the connection
    header_list_max = settings.HEADER_LIST_BYTES_MAX  # announced in our SETTINGS
    initial_window = STREAM_WINDOW_BYTES  # the initial stream window that we announce
    turn_s = SHARED_TURN_S
    final_sid = frames.STREAM_ID_MAX  # the last stream id in our GOAWAY; a later GOAWAY may not raise it

    def __init__(self, outbox: Outbox, decoder: BlockDecoder, encoder: BlockEncoder) -> None:
        self.outbox = outbox
        self.decoder = decoder
        self.encoder = encoder
        self.transport: Transport | None = None
        self.out: list[bytes] = []
        self.unparsed = b""  # an incomplete frame, or frames left for our next turn
        self.turn_frames: int = TURN_FIRST  # frames to parse before yielding to other connections
        self.turn_limit = 0  # the current turn ends after this many frames
        self.is_resuming = False  # the bytes being parsed have already waited for a turn
        self.is_yielding = False  # reading is paused until our next turn
        self.reading = True  # False while the peer does not read our output
        self.partial: control.PartialBlock | None = None  # a header block without END_HEADERS yet
        self.preface_received = False
        self.settings_received = False
        self.streams: dict[int, Stream] = {}
        self.shared_max = NO_LIMIT  # how many of a caller's streams may use shared upstream connections
        self.pending_streams = 0  # the number of streams that wait for an upstream connection
        self.last_sid = 0  # the highest stream id that the peer opened
        self.read_sid = 0  # `last_sid` before the current read
        self.next_sid: int = 1 if self.is_client else 2  # the next stream id that we open
        self.streams_max = NO_LIMIT  # the peer's SETTINGS_MAX_CONCURRENT_STREAMS
        self.window = STREAM_WINDOW_BYTES  # the connection's window starts at this size too (RFC 9113, 6.9.2)
        self.stream_window = STREAM_WINDOW_BYTES  # the peer's SETTINGS_INITIAL_WINDOW_SIZE
        self.peer_header_list_max = NO_LIMIT
        self.peer_is_sidecar = False  # the peer has sent the setting SIDECAR
        self.peer_wants_versions = False  # and the setting VERSIONS
        self.peer_takes_back = False  # and the setting TAKES_BACK
        self.renewal = b""  # the payload of the peer's last RENEWAL frame, until we accept it
        self.unacked_bytes = 0
        self.to_credit: list[Stream] | None = None  # streams to credit at the end of the turn
        self.received = 0  # DATA bytes received, not counting `unacked_bytes`
        self.is_remote = False  # the peer may be on another machine, so windows may grow
        self.growth: Growth | None = None
        self.round_trip_s = 0.0  # 0: not known yet
        self.rtt_probed = True  # the round trip was probed in this second
        self.probed_at: float | None = None  # when the unanswered probe was sent
        self.probed_received = 0  # the byte counter when the probe was sent
        self.probed_written = 0  # likewise
        self.close_pending = False  # the connection closes once the peer has read everything
        # Streams that wait for the connection's window. `newly_blocked` ones have had no turn and go first.
        # Otherwise a short response would wait for one frame from each of a thousand long ones.
        self.newly_blocked: dict[Stream, None] = {}
        self.blocked: dict[Stream, None] = {}
        self.resets: dict[int, int] = {}  # counts late frames on each stream that we reset; oldest first
        self.flood_guard = FloodGuard()
        self.paused = False
        self.large_block_bytes = 0  # bytes of large header blocks since the last early flush
        self.written = 0  # octets sent, not counting PING acknowledgements
        self.closing = False
        self.received_since_tick = True
        self.silent_s = 0
        self.age_s = 0
        self.closing_s = 0

    # --- hooks for subclasses ------------------------------------------------------------------------

    def on_header_block(self, sid: int, block: bytes, end: int) -> None:
        """Called with a complete header block of stream `sid`. `end` is END_STREAM or 0."""
        raise NotImplementedError

    def on_stream_closed(self, stream: Stream) -> None:
        raise NotImplementedError

    def on_reset(self, stream: Stream, code: int) -> None:
        """Called when the peer has reset the stream, after its removal from `streams`."""
        raise NotImplementedError

    def on_stream_fault(self, stream: Stream, code: ErrorCode, reason: str) -> None:
        """Called on a stream error. Must reset the stream and end the stream that it is paired with."""
        raise NotImplementedError

    def on_report(self, payload: bytes) -> None:
        """Called on a REPORT extension frame, which carries the state of the peer's application."""

    def on_probe_answered(self) -> None:
        """Called when the peer has acknowledged our SETTINGS, which also serve as a liveness probe."""

    def on_queue_frame(self, flag: int, stream: Stream | None) -> None:
        """Called on a QUEUE extension frame, which is about requests that wait at a concurrency limit.

        `stream` is None if the frame names no open stream.
        """

    def on_settings(self) -> None:
        """Called after the peer's SETTINGS were applied."""

    def on_goaway(self, last_sid: int, code: int) -> None:
        """Called on the peer's GOAWAY. The peer will not process streams above `last_sid`."""

    def on_ping_ack(self, payload: bytes) -> None:
        """Called when the peer has acknowledged one of our PINGs."""

    def on_tick(self) -> None:
        """Called once a second, for the subclass's own time limits."""

    def report(self, reason: str, **fields: object) -> None:
        """Counts and logs traffic that we end or refuse."""

    def on_unserved(self, destination: str, problem: str) -> None:
        """Called before we answer a request ourselves, because no application does."""

    # --- receiving -----------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        """Handles bytes from the peer, then has the outbox flush the resulting frames."""
        outbox = self.outbox
        outbox.now = outbox.clock()
        self.received_since_tick = True
        if self.closing:
            return
        if self.unparsed:
            if self.is_yielding:  # some transports deliver data after pause_reading
                self.unparsed += data
                return
            data = self.unparsed + data
            self.unparsed = b""
        if not self.is_resuming:
            self.read_sid = self.last_sid
        try:
            if self.preface_received:
                self._parse_frames(data, 0)
            elif (at := control.check_preface(self, data)) >= 0:
                self._parse_frames(data, at)
            else:
                self.unparsed = data
        except ConnectionFault as fault:
            self.fail(fault)
        if self.flood_guard.throttled and not self.is_resuming and not self.is_yielding and not self.closing:
            self.yield_turn()
        if len(data) < FRAME_BYTES_MAX and len(self.streams) <= 1 and not self.is_yielding:
            self.flush_single_stream()
        else:
            outbox.flush()

    def flush_single_stream(self) -> None:
        """Flushes after a read on a connection with at most one stream. If the receiving connection has no
        other stream either, there is nothing to batch, so this writes at once."""
        outbox = self.outbox
        if not outbox.flush_scheduled and len(outbox.dirty) == 1:
            peer_conn: Connection = outbox.dirty[0]
            if len(peer_conn.streams) <= 1:
                outbox.dirty.pop()
                peer_conn.flush()
        outbox.flush()

    def _parse_frames(self, data: bytes, at: int) -> None:
        size = len(data)
        partial = self.partial
        received = 0
        parsed = 0
        self.turn_limit = self.turn_frames
        self.to_credit = []
        while at + 9 <= size:
            if parsed >= self.turn_limit:
                self.wait_for_turn(parsed)
                break
            high, length, kind, flags, sid = unpack_header(data, at)
            if high != 0 or length > FRAME_BYTES_MAX:
                raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "frame longer than SETTINGS_MAX_FRAME_SIZE")
            stop = at + 9 + length
            if stop > size:
                break
            payload = part(data, at + 9, stop)
            at = stop
            parsed += 1
            sid &= STREAM_ID_MAX  # the reserved bit is ignored (section 4.1)
            if partial is not None or kind == CONTINUATION:
                partial = control.on_continuation(self, kind, flags, sid, payload)
            elif kind == HEADERS:
                if flags | END_STREAM == _LAST_HEADERS and sid != 0:
                    self.on_header_block(sid, payload, flags - END_HEADERS)
                else:
                    partial = control.on_headers(self, flags, sid, payload)
            elif kind == DATA:
                received += length
                stream: Stream | None = self.streams.get(sid)
                if stream is None:
                    control.on_stray_data(self, sid, length)
                elif flags & PADDED:
                    self.on_data(stream, control.strip_padding(payload), flags & END_STREAM, length)
                else:
                    self.on_data(stream, payload, flags & END_STREAM, length)
            elif kind == WINDOW_UPDATE and length == 4:
                self._on_window_update(
                    sid, (payload[0] & 0x7F) << 24 | payload[1] << 16 | payload[2] << 8 | payload[3]
                )
            else:
                control.HANDLERS.get(kind, control.on_unknown_frame)(self, flags, sid, payload)
                if self.closing:
                    return
        self._send_window_updates()
        if received:
            self.unacked_bytes += received
            if self.unacked_bytes > _CONNECTION_CREDIT_BYTES:
                credit_connection(self)
        if at < size:
            self.unparsed = data[at:]
        if size > TURN_BYTES and not self.is_yielding:
            outbox = self.outbox
            outbox.open_batch()  # even without output, or the time since the last batch would count
            if outbox.clock() - outbox.batch_started > self.turn_s:
                self.wait_for_turn(parsed)

    def _on_window_update(self, sid: int, increment: int) -> None:
        stream: Stream | None = self.streams.get(sid)
        if not sid and increment:
            self.window += increment
            if self.window > WINDOW_MAX:
                raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, "connection send window exceeds 2^31-1")
            if self.blocked or self.newly_blocked:
                resume_blocked(self)
        elif stream is None or not increment or stream.window + increment > WINDOW_MAX:
            control.on_stray_window_update(self, sid, increment)
        else:
            stream.window += increment
            if stream.parked is not None:
                if increment < DRIBBLE_BYTES:
                    self.flood_guard.count_tiny_frame()
                send_parked(stream)

    def on_data(self, stream: Stream, payload: bytes, end: int, length: int) -> None:
        """Forwards a piece of a body. `length` includes the frame's padding, as flow control counts that."""
        passed = len(payload)
        stream.recv_window -= length
        if stream.recv_window < 0 or stream.state & RECV_DONE or not stream.headers_received:
            control.refuse_data(stream)
            return
        if passed < DRIBBLE_BYTES and not end:
            if not passed:
                control.on_empty_data(stream, length)
                return
            self.flood_guard.count_tiny_frame()
        if stream.body_left >= 0:
            stream.body_left -= passed
            stream.last_data_at = self.outbox.now
            if stream.body_left < 0 or (end and stream.body_left):
                problem = "content-length differs from the DATA sent"
                self.on_stream_fault(stream, ErrorCode.PROTOCOL_ERROR, problem)
                return
        if stream.transcode is not None:
            self._transcode_data(stream, payload, end, length)
            return
        if stream.replay is not None:
            if passed > REPLAY_SMALL_BYTES or stream.replay:
                self.buffer_for_retry(stream, payload)
            else:  # most calls have one small DATA frame
                stream.replay.append(payload)
                stream.replay_bytes = passed
                self.outbox.buffered += passed
        peer = stream.peer
        peer_conn: Connection = peer.conn
        if peer.parked is not None or passed > peer.window or passed > peer_conn.window:
            self._park_data(stream, payload, end, length - passed)
            return
        peer.window -= passed
        peer_conn.window -= passed
        peer_conn.send_frame(DATA, end, peer.sid, payload)
        if peer.boundaries is not None:
            peer.boundaries.feed(payload)
        if end:
            state = stream.state = stream.state | RECV_DONE
            peer.state |= SENT_DONE
            if peer.state == CLOSED:
                peer_conn.on_stream_closed(peer)
            if state == CLOSED:
                self.on_stream_closed(stream)
        else:
            stream.unacked_bytes += length
            if stream.unacked_bytes >= CREDIT_BYTES:
                self.defer_window_update(stream)

    def defer_window_update(self, stream: Stream) -> None:
        """Returns a stream's flow-control credit only after the current batch of received frames.

        So the stream gets one WINDOW_UPDATE, and none if it ends meanwhile.
        """
        if self.to_credit is None:
            credit_stream(stream)
        else:
            self.to_credit.append(stream)

    def _send_window_updates(self) -> None:
        owing, self.to_credit = self.to_credit, None
        while owing:
            stream: Stream = owing.pop()
            if stream.unacked_bytes and not stream.state & RECV_DONE and stream.sid in self.streams:
                credit_stream(stream)

    def _transcode_data(self, stream: Stream, payload: bytes, end: int, length: int) -> None:
        """Translates a piece of a body with `stream.transcode`, and forwards the result.

        The sender gets flow-control credit for the bytes that it sent, not for the translated ones.
        """
        assert stream.transcode is not None
        try:
            recoded: bytes = stream.transcode(payload, end)
        except ValueError as error:
            self.on_stream_fault(stream, ErrorCode.PROTOCOL_ERROR, str(error))
            return
        if not recoded and not end:
            stream.unacked_bytes += length
            return
        if stream.replay is not None:
            self.buffer_for_retry(stream, recoded)
        stream.precredited += max(0, len(recoded) - length)
        self._park_data(stream, recoded, end, max(0, length - len(recoded)))

    def yield_if_slow(self) -> None:
        """Yields to other connections after this frame if `turn_s` has passed. Call it after costly work."""
        outbox = self.outbox
        if outbox.clock() - outbox.now > self.turn_s:
            self.end_turn()

    def end_turn(self) -> None:
        self.turn_limit = 0

    def wait_for_turn(self, parsed: int) -> None:
        """Yields to other connections, and sizes the next turn by how long the last `parsed` frames took."""
        outbox = self.outbox
        took = max(outbox.clock() - outbox.now, 1e-6)
        self.turn_frames = max(TURN_MIN, min(TURN_MAX, int(parsed * self.turn_s / took)))
        self.yield_turn()

    def yield_turn(self) -> None:
        if not self.is_yielding and not self.closing:
            self.is_yielding = True
            if self.transport is not None:
                self.transport.pause_reading()
            self.schedule_resume()

    def schedule_resume(self) -> None:
        self.outbox.call_soon(self.resume)

    def resume(self) -> None:
        if self.is_yielding:
            self.is_yielding = False
            self.is_resuming = True
            self.data_received(b"")
            self.is_resuming = False
            if not self.is_yielding and self.reading and self.transport is not None and not self.closing:
                self.transport.resume_reading()

    def parse_remaining(self) -> None:
        """Parses the remaining frames after EOF. A caller gets only a few turns, as it may be flooding."""
        turns = 0
        maximum = 1 if self.flood_guard.throttled else TURNS_AT_END_MAX
        while self.is_yielding and not self.closing and (self.is_client or turns < maximum):
            turns += 1
            self.resume()

    def _park_data(self, stream: Stream, payload: bytes, end: int, padding: int) -> None:
        peer = stream.peer
        if end:
            stream.state |= RECV_DONE
        if peer.state & SENT_DONE:  # the peer stream has ended, so drop the data
            if stream.state == CLOSED:
                self.on_stream_closed(stream)
            return
        park_body(peer, payload, end, self.outbox)
        if padding and not end:
            stream.unacked_bytes += padding
        buffer = stream.buffer or peer.buffer
        if buffer is not None:
            buffer.on_parked(stream)
            peer = stream.peer
        if self.outbox.buffered > self.outbox.buffered_max:
            self.outbox.free_buffers()
            if stream.state == CLOSED and self.streams.get(stream.sid) is not stream:
                return
            if self.outbox.buffered > self.outbox.buffered_max:
                self.on_overflow(stream)
                return
        send_parked(peer)
        if stream.state == CLOSED and self.streams.get(stream.sid) is stream:
            self.on_stream_closed(stream)

    def on_overflow(self, stream: Stream) -> None:
        self.report("buffers_full", setting="MaxBufferedMB")
        self.on_stream_fault(stream, ErrorCode.ENHANCE_YOUR_CALM, "buffers are full due to slow readers")

    def buffer_for_retry(self, stream: Stream, payload: bytes) -> None:
        outbox = self.outbox
        assert stream.replay is not None
        if (
            stream.replay_bytes + len(payload) > self.replay_max(stream)
            or outbox.buffered > outbox.buffered_max // 2
        ):
            stream.replay = None
            outbox.buffered -= stream.replay_bytes
        else:
            replay = stream.replay
            if replay and len(replay[-1]) + len(payload) <= JOIN_BYTES:
                replay[-1] += payload
            else:
                replay.append(payload)
            stream.replay_bytes += len(payload)
            outbox.buffered += len(payload)

    def replay_max(self, stream: Stream) -> int:
        return REPLAY_BYTES_MAX

    # --- sending -------------------------------------------------------------------------------------

    def send(self, frame: bytes) -> None:
        if not self.out:
            self.outbox.dirty.append(self)
        self.out.append(frame)

    def send_frame(self, kind: int, flags: int, sid: int, payload: bytes) -> None:
        """Queues a frame as two items of `out`: its header and its payload."""
        out = self.out
        if not out:
            self.outbox.dirty.append(self)
        out.append(pack_header(len(payload), kind, flags, sid))
        out.append(payload)

    def write_parked(self, stream: Stream, payload: bytes, end: int) -> int:
        """Sends as much of a queued DATA payload as the windows allow, in one frame. Returns its size."""
        size: int = min(len(payload), max(0, min(stream.window, self.window)))
        if size < len(payload):
            payload = part(payload, 0, size)
            end = 0
            if not size:
                return 0
        stream.window -= size
        self.window -= size
        stream.parked_bytes -= size
        self.outbox.buffered -= size
        self.send_frame(DATA, end, stream.sid, payload)
        if stream.boundaries is not None:
            stream.boundaries.feed(payload)
        return_credit(stream.peer, size)
        return size

    def write_block(self, sid: int, block: bytes, end: int) -> None:
        """Sends HEADERS. `block` must be the encoder's latest output."""
        if len(block) <= FRAME_BYTES_MAX:
            self.send_frame(HEADERS, END_HEADERS + end, sid, block)
        else:
            self.send(frames.split_header_block(block, end, sid))

    def forward_block(self, sid: int, block: bytes, end: int) -> None:
        """Sends a proxied header block. Flushes early once large blocks add up to LARGE_BLOCKS_BYTES."""
        self.write_block(sid, block, end)
        if len(block) <= LARGE_BLOCK_BYTES:
            return
        self.large_block_bytes += len(block)
        if self.large_block_bytes > LARGE_BLOCKS_BYTES:
            self.large_block_bytes = 0
            self.flush()  # may call pause_writing

    def reset_stream(self, stream: Stream, code: int) -> None:
        """Sends RST_STREAM and forgets the stream. Late frames on it will be ignored."""
        if stream.state == CLOSED and stream.sid not in self.streams:
            return
        drop_parked(stream, self.outbox)
        self.send_reset(stream.sid, code)
        self.remember_reset(stream.sid)
        if stream.state != CLOSED:
            stream.state = CLOSED
        self.on_stream_closed(stream)

    def send_reset(self, sid: int, code: int) -> None:
        self.send(frames.rst_stream(sid, code))

    def remember_reset(self, sid: int) -> None:
        resets = self.resets
        resets[sid] = 0
        if len(resets) > RESETS_REMEMBERED_MAX:
            del resets[next(iter(resets))]

    def flush(self) -> None:
        written = b"".join(self.out)
        self.out = []
        if written and self.transport is not None and not self.closing:
            self.written += len(written)
            self.outbox.written += len(written)
            self.transport.write(written)

    def fail(self, fault: ConnectionFault) -> None:
        """Sends GOAWAY with the fault's code and closes (RFC 9113 section 5.4.1)."""
        if not self.closing:
            flood = fault.code == ErrorCode.ENHANCE_YOUR_CALM
            self.report("flood" if flood else "malformed", problem=fault.reason)
            last_sid = min(self.last_sid, self.final_sid)
            self.send(frames.goaway(last_sid, fault.code, fault.reason.encode()))
            self.flush_and_close()

    def flush_and_close(self) -> None:
        if self.closing:
            return
        if self.out:
            if self in self.outbox.dirty:
                self.outbox.dirty.remove(self)
            self.flush()
        self.closing = True
        self.end_turn()  # ignore the remaining frames
        if self.transport is not None:
            self.transport.close()

    def abort(self) -> None:
        """Closes at once, without GOAWAY. asyncio then calls `connection_lost`."""
        self.closing = True
        if self.transport is not None:
            self.transport.abort()

    def abort_with(self, reason: str, **fields: object) -> None:
        self.report(reason, **fields)
        self.abort()

    def unsent_bytes(self) -> int:
        return self.transport.get_write_buffer_size() if self.transport is not None else 0

    def pause_writing(self) -> None:
        if not self.paused:
            self.paused = True
            self.window -= PAUSED

    def resume_writing(self) -> None:
        if self.paused:
            self.paused = False
            self.window += PAUSED
            if (
                self.window > WINDOW_MAX
            ):  # `_on_window_update` missed this overflow while PAUSED was subtracted
                self.fail(
                    ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, "connection send window exceeds 2^31-1")
                )
                return
            resume_blocked(self)
            self.outbox.flush()
