# Hot path: bench/switch.py
"""Connections that callers open to us: the application on an outbound listener, peers on the inbound one."""

import asyncio
from bisect import bisect_left
from typing import TYPE_CHECKING, Final, cast

from weft.kernel.outcomes import CANCELLED
from weft.telemetry.histogram import FINE_BOUNDS_S

from ..errors import DeadlineExceeded, HeadersTooLarge
from ..h2 import abuse, control, frames, probes
from ..h2.abuse import FAULT_COST, LATE_RESET_COST
from ..h2.block import Block
from ..h2.codec import BlockDecoder, BlockEncoder
from ..h2.connection import SHARED_TURN_S, TURN_S, Connection
from ..h2.decoder import Decoder
from ..h2.encoder import Encoder
from ..h2.errors import ConnectionFault, ErrorCode, HeaderListTooLarge, StreamFault
from ..h2.flow import drop_parked, park_frame, send_parked
from ..h2.frames import HEADERS
from ..h2.grpc_messages import Boundaries
from ..h2.outbox import Outbox
from ..h2.settings import STREAM_WINDOW_BYTES
from ..h2.stream import CLOSED, CLOSED_STREAM, RECV_DONE, Stream
from ..policy import timeouts
from ..policy.instance_health import InstanceHealth
from ..policy.local_replies import INTERNAL, LOCAL_REPLIES, RESOURCE_EXHAUSTED, LocalReply
from ..policy.normalize import without_fields
from ..telemetry.stats import OUTCOME
from . import abnormal_completion, grpc_go
from .cuts import report_cut
from .exchange import Exchange, Plan, cancel_upstream, count_call, get_details, release_replay, reset_caller
from .http1_half_closed import has_gone
from .open_streams import LONG_S, has_stalled
from .start import start_request

if TYPE_CHECKING:
    from ..policy.authorize import Verdict
    from .connection_manager import ConnectionManager
    from .peer import Peer

# These header fields are always decoded, because request planning reads or removes them.
HEAD_FIELDS = frozenset((b"x-forwarded-client-cert", b"host", b"max-forwards", b"sec-websocket-key"))
# We stop reading a caller's requests when it leaves this many of our bytes unread.
BACKLOG_BYTES_MAX = 1024 * 1024
WRITE_HIGH_BYTES = 256 * 1024
# A request head above this size counts against a per-caller limit, with FIELD_COST_BYTES added per field.
# Heads are kept for retries, so 2048 heads of 64 KiB would otherwise cost 128 MiB for one caller.
LARGE_HEAD_BYTES: Final = 4096
LARGE_HEADS_BYTES_MAX = 32 * 1024 * 1024
# Above this total, the caller is slowed down, because a tiny HPACK block can decode to 64 KiB.
LARGE_HEADS_BYTES_CALM = 1024 * 1024
FIELD_COST_BYTES = 100
# This many streams of a caller use the shared upstream connections. The rest use `Endpoint.overflow`, so a
# thousand downloads delay no other caller. A peer's sidecar gets more, as it carries many callers. A caller
# with many resets or large heads gets none.
SHARED_STREAMS = 32
PEER_SHARED_STREAMS = 128
OVERFLOW_RESETS = 64
# A caller may open streams freely up to its previous peak, which starts at INITIAL_PEAK. Beyond the peak, it
# is paused after every GROWTH_PER_TURN new streams. This spreads a burst of a thousand requests over half a
# second, so an abusive caller is cut off before most have begun.
INITIAL_PEAK = 128
GROWTH_PER_TURN = 4
# The streams of a lost caller end in batches of this size, as each causes a reset at every later hop.
LOST_PER_TURN = 16
SLOW_S = 0.002
# Flow control lets one window of a body wait at an instance that reads nothing, and about one more here.
UNREAD_BYTES_MAX = 4 * STREAM_WINDOW_BYTES
# A request may have waited unread, while the sidecar was dead or frozen. So we ask the kernel whether its
# caller is still there. The answer holds this long, which spares a busy connection the system call.
PRESENT_S: Final = 0.1
NOT_DRAINING: Final = 0
DRAIN_ANNOUNCED: Final = 1  # the first GOAWAY was sent; new streams are still served
DRAIN_FINAL: Final = 2  # the second GOAWAY has named the last stream
_TIMEOUT = LOCAL_REPLIES[DeadlineExceeded]


class Downstream(Connection, asyncio.Protocol):
    """The server side of an HTTP/2 connection."""

    __slots__ = (
        "aio", "allows_connect", "delay_resume", "drain_s", "draining", "final_sid", "header_list_max",
        "is_grpc_go", "large_heads", "manager", "peak_streams", "present_until", "tls_peer", "verdict",
    )  # fmt: skip

    is_client = False

    def __init__(self, outbox: Outbox, manager: ConnectionManager) -> None:
        super().__init__(outbox, *self.make_codec(manager))
        self.manager = manager
        self.shared_max = SHARED_STREAMS
        self.header_list_max = manager.header_list_max
        self.allows_connect = False  # whether plain CONNECT is allowed
        self.verdict: Verdict | None = None  # the intentions' verdict on the caller, in `manager.epoch`
        self.tls_peer: Peer | None = None  # the caller's verified identity; None on loopback
        self.is_grpc_go = False  # the client is that library, by its first request
        self.draining = NOT_DRAINING
        self.final_sid = frames.STREAM_ID_MAX
        self.drain_s = 0
        self.peak_streams = INITIAL_PEAK
        self.delay_resume = False  # whether the next pause in reading lasts SLOW_S
        self.large_heads: dict[int, int] = {}  # bytes, by stream
        self.aio: asyncio.Transport | None = None
        self.present_until: float = 0.0

    def make_codec(self, manager: ConnectionManager) -> tuple[BlockDecoder, BlockEncoder]:
        return Decoder(
            requests=True, promoted=manager.head_fields, header_list_max=manager.header_list_max
        ), Encoder()

    @property
    def turn_s(self) -> float:  # type: ignore[override]  # it depends on who is there
        """How long the connection may hold the event loop. A sidecar, with its many callers, gets longer."""
        return TURN_S if self.tls_peer is None else SHARED_TURN_S

    def report(self, reason: str, **fields: object) -> None:
        report_cut(self.manager.telemetry, reason, caller=self.manager.caller_name(self), **fields)

    # --- asyncio -------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.aio = self.transport = cast(asyncio.Transport, transport)
        self.aio.set_write_buffer_limits(high=WRITE_HIGH_BYTES)
        if not self.manager.admit(self):
            self.closing = True
            self.aio.abort()
            return
        self.update_stream_quota()
        if self.tls_peer is not None:
            self.flood_guard.thresholds = abuse.PEER
        self.is_remote = not self.manager.is_local
        control.open_connection(self, mesh=self.tls_peer is not None, streams_max=self.manager.streams_max)
        self.manager.greet(self)
        self.outbox.flush()

    def connection_lost(self, error: Exception | None) -> None:
        self.closing = True
        self.transport = None
        self.manager.on_connection_lost(self)
        self.outbox.now = self.outbox.clock()  # the last read may be long ago
        # Cancel queued requests first. Otherwise, cancelling the running ones would let them be sent.
        self._cancel_streams(
            sorted(self.streams.values(), key=lambda stream: cast(Exchange, stream).queued_on is None)
        )

    def _cancel_streams(self, streams: list[Stream]) -> None:
        for stream in streams[:LOST_PER_TURN]:
            if self.streams.pop(stream.sid, None) is not None:
                self._on_cancelled(cast(Exchange, stream), ErrorCode.CANCEL)
        del streams[:LOST_PER_TURN]
        self.out.clear()
        self.outbox.flush()
        if streams:
            asyncio.get_running_loop().call_later(SLOW_S, self._cancel_streams, streams)

    def eof_received(self) -> bool:
        self.parse_remaining()
        return False

    # --- requests ------------------------------------------------------------------------------------

    def on_header_block(self, sid: int, block: bytes, end: int) -> None:
        if sid <= self.last_sid or not sid & 1:
            self._on_trailers(sid, block, end)
            return
        self.last_sid = sid
        try:
            decoded = self.decoder.decode(block)
        except StreamFault as fault:
            self._refuse_headers(sid, end, fault)
            return
        if sid == 1:
            self.is_grpc_go = not self.peer_is_sidecar and grpc_go.has_sent(decoded)
        self.on_request(sid, decoded, end)

    def on_request(self, sid: int, decoded: Block, end: int) -> None:
        """Opens stream `sid` for a valid request head, and starts the request, unless its caller has gone."""
        if self.outbox.now > self.present_until:
            self.present_until = self.outbox.now + PRESENT_S
            if has_gone(cast(asyncio.Transport, self.aio)):
                self.flush_and_close()
                return
        if decoded.size() > LARGE_HEAD_BYTES:
            self.yield_if_slow()
            if self._refuse_large_head(sid, decoded):
                return
        head = decoded.head
        manager = self.manager
        if head.plan_epoch is not manager.epoch:
            manager.plan_request(self, head)
        plan: Plan = head.plan  # type: ignore[assignment]  # a slot of ours; cast() costs 0.05 µs
        exchange = Exchange(self, sid, self.stream_window, plan, decoded, self.outbox.now)
        if self.is_grpc_go and plan.grpc:
            exchange.boundaries = Boundaries()
        observer = manager.observer
        if observer is not None:
            observer(exchange)
        if end:
            exchange.state = RECV_DONE
        if (self.draining == DRAIN_FINAL or len(self.streams) >= self.shared_max) and not self._admit_stream(
            sid
        ):
            return
        self.streams[sid] = exchange
        if end and exchange.body_left > 0 and plan.refusal is None:
            count_call(exchange)
            self.on_stream_fault(exchange, ErrorCode.PROTOCOL_ERROR, "content-length without DATA")
        else:
            start_request(exchange, plan)

    def _admit_stream(self, sid: int) -> bool:
        """Whether a draining or busy connection takes one more stream. If not, it refuses the stream."""
        is_unserved = self.draining == DRAIN_FINAL  # a stream after our final GOAWAY gets no reply
        if not is_unserved and len(self.streams) < self.manager.streams_max:
            if len(self.streams) >= self.peak_streams:
                self._raise_stream_peak()
            return True
        if self.large_heads:
            self._release_large_head(sid)
        self._count_reset()
        if not is_unserved:
            self.report("too_many_streams", limit=self.manager.streams_max)
            self.send(frames.rst_stream(sid, ErrorCode.REFUSED_STREAM))
        self.remember_reset(sid)
        return False

    def _raise_stream_peak(self) -> None:
        self.peak_streams += 1
        if self.peak_streams % GROWTH_PER_TURN == 0:
            self._slow_down()

    def _slow_down(self) -> None:
        self.delay_resume = True
        self.end_turn()
        self.yield_turn()

    def update_stream_quota(self) -> None:
        if self.large_heads or self.flood_guard.resets > OVERFLOW_RESETS:
            self.shared_max = 0
        else:
            self.shared_max = SHARED_STREAMS if self.tls_peer is None else PEER_SHARED_STREAMS

    def on_tick(self) -> None:
        self.update_stream_quota()

    def schedule_resume(self) -> None:
        if self.delay_resume:
            self.delay_resume = False
            asyncio.get_running_loop().call_later(SLOW_S, _resume, self)
        elif self.flood_guard.throttled:
            asyncio.get_running_loop().call_later(self.outbox.throttle_delay_s(), _resume, self)
        else:
            super().schedule_resume()

    def _refuse_large_head(self, sid: int, decoded: Block) -> bool:
        """Counts a large head. If it exceeds a limit, refuses the stream and returns True."""
        size = decoded.size() + FIELD_COST_BYTES * len(decoded.head.fields)
        total = sum(self.large_heads.values()) + size
        if total > LARGE_HEADS_BYTES_MAX or self.outbox.is_full(size):
            self.report("buffers_full", problem="too many open requests have large headers")
            self._count_reset()
            self.send(frames.rst_stream(sid, ErrorCode.REFUSED_STREAM))
            self.remember_reset(sid)
            return True
        self.large_heads[sid] = size
        self.outbox.buffered += size
        self.shared_max = 0
        if total > LARGE_HEADS_BYTES_CALM:
            self._slow_down()
        return False

    def _release_large_head(self, sid: int) -> None:
        self.outbox.buffered -= self.large_heads.pop(sid, 0)
        if not self.large_heads:
            self.update_stream_quota()

    def replay_max(self, stream: Stream) -> int:
        """Returns how many bytes of the request's body to keep for a retry.

        The limit is at least UNREAD_BYTES_MAX while the upstream sidecar may not have read from the body,
        because it can still refuse the request or return it from its queue.
        """
        exchange: Exchange = stream  # type: ignore[assignment]  # all of ours are; cast() costs 0.05 µs
        limit = exchange.plan.replay_max
        conn = exchange.peer.conn
        is_unread = exchange.replay_bytes - exchange.peer.parked_bytes <= STREAM_WINDOW_BYTES
        if is_unread and (conn is None or conn.peer_is_sidecar):
            return max(limit, UNREAD_BYTES_MAX)
        return limit

    def total_buffered(self) -> int:
        return sum(map(self._buffered_bytes, self.streams.values()))

    def _buffered_bytes(self, stream: Stream) -> int:
        waits = stream.parked_bytes + stream.peer.parked_bytes + self.large_heads.get(stream.sid, 0)
        return waits + stream.replay_bytes if stream.replay is not None else waits

    def free_buffers(self) -> None:
        """Ends this caller's largest streams until a quarter of the buffer budget is free. Smaller streams
        survive, as a sidecar's connection carries many callers."""
        outbox = self.outbox
        for stream in sorted(self.streams.values(), key=self._buffered_bytes, reverse=True):
            if outbox.buffered <= outbox.buffered_max * 3 // 4 or not self._buffered_bytes(stream):
                break
            exchange = cast(Exchange, stream)
            cancel_upstream(exchange, ErrorCode.CANCEL)
            exchange.plan.series.count_refusal("held")
            self.report("buffers_full", setting="MaxBufferedMB")
            self.flood_guard.resets += 1  # `abuse.count_reset` could raise inside another connection's read
            reset_caller(exchange, ErrorCode.ENHANCE_YOUR_CALM, RESOURCE_EXHAUSTED)

    def _refuse_headers(self, sid: int, end: int, fault: StreamFault) -> None:
        """Refuses a request whose head is malformed or too large. The connection stays open."""
        unserved = self.draining == DRAIN_FINAL
        self._count_reset(1 if isinstance(fault, HeaderListTooLarge) else FAULT_COST)
        if unserved:
            self.remember_reset(sid)
            return
        if isinstance(fault, HeaderListTooLarge):
            self.report("headers_too_large", setting="MaxRequestHeadersKB")
            _refuse_unparsed(self, sid, LOCAL_REPLIES[HeadersTooLarge])
            if not end:
                self.send(frames.rst_stream(sid, ErrorCode.NO_ERROR))
        else:
            self.report("malformed", problem=fault.reason)
            self.send(frames.rst_stream(sid, fault.code))
        self.remember_reset(sid)

    def _on_trailers(self, sid: int, block: bytes, end: int) -> None:
        """Handles trailers, or a block on a closed stream. Either must be decoded to keep HPACK in sync.

        HEADERS after END_STREAM is a stream error; on a closed stream, a connection error (RFC 9113 section
        5.1).
        """
        stream = self.streams.get(sid)
        try:
            decoded: Block | None = self.decoder.decode(block, trailers=True)
        except StreamFault as fault:
            if stream is not None and not stream.state & RECV_DONE:
                self.on_stream_fault(stream, fault.code, fault.reason)
                return
            decoded = None
        if stream is None:
            if not sid & 1:
                raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "a client's stream id must be odd")
            if sid not in self.resets:
                raise ConnectionFault(ErrorCode.STREAM_CLOSED, "HEADERS frame received on a closed stream")
            control.count_late_frame(self, sid)
        elif stream.state & RECV_DONE:
            self.on_stream_fault(stream, ErrorCode.STREAM_CLOSED, "HEADERS after END_STREAM")
        elif not end:
            self.on_stream_fault(stream, ErrorCode.PROTOCOL_ERROR, "trailers without END_STREAM")
        elif stream.body_left > 0:
            self.on_stream_fault(
                stream, ErrorCode.PROTOCOL_ERROR, "content-length differs from the DATA sent"
            )
        else:
            stream.state |= RECV_DONE
            release_replay(cast(Exchange, stream))
            if decoded is not None and self.manager.reserved_headers:
                decoded = without_fields(decoded, self.manager.reserved_headers)
            park_frame(stream.peer, HEADERS, decoded, end)
            if stream.buffer is not None:
                stream.buffer.on_parked(stream)
            send_parked(stream.peer)
            if stream.state == CLOSED and sid in self.streams:
                self.on_stream_closed(stream)

    def on_queue_frame(self, flag: int, stream: Stream | None) -> None:
        self.manager.on_queue_frame(self, flag, cast(Exchange | None, stream))

    # --- ends ----------------------------------------------------------------------------------------

    def on_stream_closed(self, stream: Stream) -> None:
        exchange: Exchange = stream  # type: ignore[assignment]  # all of ours are; cast() costs 0.05 µs
        self.streams.pop(exchange.sid, None)
        if exchange.request_state is not None:
            # comes first, as it may change the request's metric series
            exchange.request_state.on_request_end(exchange)
        status = exchange.grpc_status
        http_status = exchange.http_status
        plan = exchange.plan
        series = plan.series
        series.active -= 1
        seconds = self.outbox.now - exchange.started
        health: InstanceHealth | None = None if exchange.endpoint is None else exchange.endpoint.health
        if (
            status == plan.ok_status
            and http_status < 400
            and seconds < LONG_S
            and health is not None
            and not health.has_open_failures
        ):
            health.on_success(exchange.started, self.outbox.now, exchange.open_before)
            at: int = OUTCOME[http_status] + status
            bucket: int = bisect_left(FINE_BOUNDS_S, seconds)
            series.ended[at] += 1
            series.fine[bucket] += 1
            series.sum_s += seconds
            method = plan.method
            if plan.paths is not None:
                block = exchange.block
                method = plan.paths.series_for(series.call.source, block.head.method, block.path(), True)
            if method is not None:
                method.ended[at] += 1
                method.fine[bucket] += 1
                method.sum_s += seconds
        else:
            # `outbox.now` is stale if a timer ended the call
            seconds = self.outbox.clock() - exchange.started
            abnormal_completion.record_metrics(exchange, seconds)
        if exchange.on_end is not None:
            exchange.on_end(exchange, seconds)
        if exchange.replay is not None:
            release_replay(exchange)
        if self.large_heads:
            self._release_large_head(exchange.sid)
        exchange.peer = CLOSED_STREAM
        if self.draining == DRAIN_FINAL and not self.streams:
            self._close_gracefully()

    def is_tcp_tunnel(self, exchange: Exchange) -> bool:
        """Whether the exchange carries a plain TCP connection, whose client expects no response head."""
        return exchange.block.head.method == b"CONNECT"

    def has_caller_closed(self, tunnel: Exchange) -> bool:
        return bool(tunnel.state & RECV_DONE)

    def on_reset(self, stream: Stream, code: int) -> None:
        exchange = cast(Exchange, stream)
        cost = LATE_RESET_COST if self._is_late_reset(exchange) else 1
        if self._is_lost_hedge(exchange, code):
            get_details(exchange).is_lost_hedge = True
        self._on_cancelled(exchange, code)
        self._count_reset(cost)
        self.update_stream_quota()

    def _is_lost_hedge(self, exchange: Exchange, code: int) -> bool:
        """Whether a cancelled call is a gRPC hedge that lost to another attempt.

        The calling sidecar sees all attempts of a call and decides. It informs the called sidecar by the
        reset `code` LOST_HEDGE.
        """
        answers = exchange.plan.answers
        if answers is None or exchange.responded:
            return code == ErrorCode.LOST_HEDGE and self.tls_peer is not None
        return answers.is_lost_hedge(exchange.block, exchange.replay, exchange.started, self.outbox.now)

    def _is_late_reset(self, exchange: Exchange) -> bool:
        """Whether the reset is harmless, because the call was answered or the caller waited long enough."""
        if exchange.sid > self.read_sid:  # the reset came in the same read as the HEADERS
            return False
        waited_s = self.outbox.now - exchange.started
        if exchange.responded or waited_s >= abuse.LATE_RESET_S:
            return True
        timeout_s = timeouts.request_timeout(exchange.block)
        return timeout_s >= abuse.DEADLINE_MIN_S and waited_s >= timeout_s * abuse.DEADLINE_SHARE

    def _on_cancelled(self, exchange: Exchange, code: int) -> None:
        if has_stalled(exchange, self.outbox.now):
            get_details(exchange).is_stalled = True
        drop_parked(exchange, self.outbox)
        exchange.state = CLOSED
        if exchange.grpc_status < 0 and exchange.http_status < 400:  # keep an error status that was sent
            timeout_s = timeouts.request_timeout(exchange.block) if exchange.plan.grpc else 0.0
            if timeouts.has_expired(timeout_s, self.outbox.now - exchange.started):
                exchange.plan.series.count_refusal(_TIMEOUT.reason)
                exchange.grpc_status = _TIMEOUT.grpc_status
                exchange.reason = _TIMEOUT.reason
            else:
                exchange.grpc_status = CANCELLED
        cancel_upstream(exchange, _forwarded_code(exchange, code))
        self.on_stream_closed(exchange)

    def _count_reset(self, cost: float = 1) -> None:
        """Counts a reset. Too many cause a graceful GOAWAY, which lets the other open calls finish."""
        self.flood_guard.count_reset(cost)
        if self.flood_guard.resets > abuse.RESETS_MAX and self.draining != DRAIN_FINAL:
            self.send_final_goaway()

    def on_stream_fault(self, stream: Stream, code: ErrorCode, reason: str) -> None:
        if code == ErrorCode.ENHANCE_YOUR_CALM:  # our buffers are full, and the caller broke no rule
            self._count_reset()
        else:
            self._count_reset(FAULT_COST)
            self.report("malformed", problem=reason)
        self.update_stream_quota()
        exchange = cast(Exchange, stream)
        cancel_upstream(exchange, ErrorCode.CANCEL)
        exchange.plan.series.count_refusal("malformed")
        exchange.reason = "malformed"
        reset_caller(exchange, code, INTERNAL)

    def send_reset(self, sid: int, code: int) -> None:
        self.manager.send_reset(self, sid, code)

    def fail(self, fault: ConnectionFault) -> None:
        self.manager.conn_stats.count_refusal(fault.code.name.lower())
        super().fail(fault)

    # --- going away ----------------------------------------------------------------------------------

    def drain(self) -> None:
        """Sends a first GOAWAY that refuses no stream, as requests may be in flight (RFC 9113, 6.8)."""
        if not self.draining and not self.closing:
            self.draining = DRAIN_ANNOUNCED
            self.send(frames.goaway(frames.STREAM_ID_MAX, ErrorCode.NO_ERROR))
            self.send(frames.ping(_DRAIN_PING))

    def on_ping_ack(self, payload: bytes) -> None:
        if payload == _DRAIN_PING and self.draining == DRAIN_ANNOUNCED:
            self.send_final_goaway()

    def send_final_goaway(self) -> None:
        """Sends the final GOAWAY with the last stream that we serve. The caller may retry later ones."""
        code = ErrorCode.NO_ERROR
        if self.flood_guard.resets > abuse.RESETS_MAX:
            code = ErrorCode.ENHANCE_YOUR_CALM
            self.manager.conn_stats.count_refusal(code.name.lower())
            self.report("flood", problem="too many streams reset")
        self.draining = DRAIN_FINAL
        self.final_sid = self.last_sid
        self.send(frames.goaway(self.last_sid, code))
        if not self.streams:
            self._close_gracefully()

    def _close_gracefully(self) -> None:
        if self.flood_guard.resets > abuse.RESETS_MAX:
            self.flush_and_close()
        else:
            probes.close_after_ack(self)

    def close_idle(self) -> None:
        if self.close_pending:
            self.flush_and_close()
        self.drain()

    # --- back-pressure -------------------------------------------------------------------------------

    def flush(self) -> None:
        super().flush()
        if self.paused and self.reading and self.aio and self.aio.get_write_buffer_size() > BACKLOG_BYTES_MAX:
            # Heads and control frames are not flow-controlled, so stop reading until the caller reads them.
            self.reading = False
            self.aio.pause_reading()

    def resume_writing(self) -> None:
        if not self.reading and self.aio and not self.closing:
            self.reading = True
            if not self.is_yielding:
                self.aio.resume_reading()
        super().resume_writing()


def _forwarded_code(cancelled: Exchange, code: int) -> ErrorCode:
    if cancelled.grpc_status == CANCELLED and cancelled.details.is_lost_hedge:
        return ErrorCode.LOST_HEDGE
    return ErrorCode.NO_ERROR if code == ErrorCode.NO_ERROR else ErrorCode.CANCEL


def _refuse_unparsed(conn: Connection, sid: int, how: LocalReply) -> None:
    """Refuses a request whose head could not be read. The reply suits both HTTP and gRPC callers."""
    fields = (
        (b":status", b"%d" % how.http_status),
        (b"content-length", b"0"),
        (b"grpc-status", b"%d" % how.grpc_status),
        (b"grpc-message", how.grpc_message.encode()),
        (b"x-weft-reason", how.reason.encode()),
    )
    conn.write_block(sid, conn.encoder.encode(fields), frames.END_STREAM)


_DRAIN_PING = b"weftGOAW"


def _resume(conn: Downstream) -> None:
    """Cython makes wrong C of an inherited method that is used as a value."""
    conn.resume()
