# Hot path: bench/switch.py
"""Connections that we open: to a peer's sidecar, or to our own application."""

import asyncio
import contextlib
import os
from typing import TYPE_CHECKING, cast

from weft.kernel.errors import Unavailable
from weft.protocol.instance_states import State

from ..h2 import abuse, control, frames, probes, settings
from ..h2.abuse import INFORMATIONAL_BYTES_MAX
from ..h2.block import Block, Field
from ..h2.codec import BlockDecoder, BlockEncoder
from ..h2.connection import Connection
from ..h2.decoder import Decoder
from ..h2.encoder import Encoder
from ..h2.errors import ConnectionFault, ErrorCode, StreamFault
from ..h2.fields import fits_header_list
from ..h2.flow import drop_parked, park_frame, send_parked
from ..h2.frames import HEADERS, RST_STREAM
from ..h2.outbox import NEVER, Outbox
from ..h2.settings import HEADER_LIST_BYTES_MAX
from ..h2.stream import CLOSED, RECV_DONE, SENT_DONE, Stream
from ..http1 import websocket
from ..policy.instance_health import REPORT_S, InstanceHealth
from ..policy.local_replies import DEADLINE_EXCEEDED, STALE
from ..policy.response_filter import all_fields
from ..policy.results import Verdict
from . import attempts, evidence, grpc_go, reports
from .cuts import report_cut
from .exchange import Exchange, end_grpc_web, end_with_fields, is_grpc_web, release_replay
from .grpc_replies import end_health_watches
from .peer_replies import attribute_error
from .request_state import on_response_head, update_grpc_timeout
from .socket_options import read_remaining
from .tls_layer import TlsLayer

if TYPE_CHECKING:
    from .endpoint import ConnectionGroup, Endpoint
    from .peer import Peer
    from .pool import Pool

WRITE_HIGH_BYTES = 256 * 1024
# A connection is replaced above this stream id. The wide margin to 2^31 allows checking only once a second.
STREAM_ID_ROLL = 0x7000_0000
# We replace a connection after sending RESETS_ROLL resets; the count drops by RESETS_PER_S each second.
# Otherwise the cancellations of many clients would add up, and make the server end their shared connection.
# Netty tolerates 200 in 30 s. nghttp2, and hence Node, tolerates 1000 at once and 33 a second.
RESETS_ROLL = 100
RESETS_PER_S = 3
# The same limits towards a sidecar, which tolerates more (`h2.abuse`). They leave room for resetting every
# stream that is still open on the old connection. They are high because each replacement costs a TLS
# handshake: with a limit of 400, a flood of cancellations caused fifty a second.
PEER_RESETS_ROLL = abuse.RESETS_MAX - settings.STREAMS_MAX
PEER_RESETS_PER_S = abuse.RESETS_PER_S * 3 // 4
# Stream limit per connection to an application. All may be reset at once, so this plus RESETS_ROLL must stay
# below the 1000 resets that nghttp2 tolerates.
APP_STREAMS_MAX = 512
# A peer that announces this stream limit and window is a sidecar. We send it no WebSocket key, because
# sidecars make their own.
SIDECAR_SETTINGS = 2048, 65_535
# Why a connection never became ready.
NO_SETTINGS = "the connection was closed before SETTINGS"
NOT_HTTP2 = "the response was not HTTP/2"


class Upstream(Connection, asyncio.Protocol):
    """The client side of an HTTP/2 connection."""

    __slots__ = (
        "app_down_until", "cancelled_at", "connect_error", "endpoint", "group", "pool", "probed_calls",
        "ready", "resets_sent", "retired", "sni", "stream_limit", "tls_peer",
    )  # fmt: skip

    is_client = True
    header_list_max = settings.RESPONSE_HEADER_LIST_BYTES_MAX

    def __init__(
        self, outbox: Outbox, pool: Pool, endpoint: Endpoint, group: ConnectionGroup | None = None
    ) -> None:
        super().__init__(outbox, *self.make_codec())
        self.pool = pool
        self.sni = endpoint.sni  # a gateway routes by this name
        self.endpoint = endpoint
        self.group = group or endpoint  # the endpoint's shared or overflow connections
        self.stream_limit = 0  # the current stream limit; 0 before SETTINGS, and while paused or retired
        self.retired = False
        self.resets_sent = 0
        self.cancelled_at = self.app_down_until = -NEVER
        self.probed_calls = 0  # `streams_opened` at the last probe
        self.tls_peer: Peer | None = None  # the verified peer; None for our own application
        self.ready: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.connect_error = NO_SETTINGS
        self.flood_guard.thresholds = abuse.SERVER

    def make_codec(self) -> tuple[BlockDecoder, BlockEncoder]:
        return Decoder(requests=False, header_list_max=self.header_list_max), Encoder()

    def report(self, reason: str, **fields: object) -> None:
        report_cut(
            self.pool.telemetry, reason, destination=self.pool.name, instance=self.endpoint.key, **fields
        )

    # --- asyncio -------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        aio = cast(asyncio.Transport, transport)
        self.transport = aio
        aio.set_write_buffer_limits(high=WRITE_HIGH_BYTES)
        if not self.pool.connector.admit_connection(self, aio):
            self.closing = True
            aio.abort()
            return
        self.is_remote = aio.get_extra_info("ssl_object") is not None
        control.open_connection(self, mesh=self.tls_peer is not None)
        self.outbox.flush()

    def connection_lost(self, error: Exception | None) -> None:
        self.retired = True
        self.stream_limit = 0
        if isinstance(error, OSError) and self.streams and not self.closing:
            aio = cast(asyncio.Transport, self.transport)
            self.on_last_bytes(
                aio.decrypt_remaining() if isinstance(aio, TlsLayer) else read_remaining(aio), error
            )
        self.closing = True
        self.transport = None
        if not self.ready.done():
            self.ready.set_exception(Unavailable(self.connect_error))
            self.ready.exception()  # marks the exception as retrieved
        for stream in list(self.streams.values()):
            self._on_stream_lost(stream)
        self.out.clear()
        self.pool.connector.on_connection_lost(self)
        self.outbox.flush()

    def on_last_bytes(self, data: bytes, error: OSError) -> None:
        """Handles what had arrived before the connection broke, such as the refusal of an upload."""
        self.data_received(data)
        self.parse_remaining()

    def _on_stream_lost(self, stream: Stream) -> None:
        """Handles a stream whose connection broke. A complete response is still delivered."""
        exchange = cast(Exchange, stream.peer)
        if not (stream.state & RECV_DONE or exchange.state & SENT_DONE):
            attempts.on_connection_lost(self, stream)
            return
        self.detach_for_retry(stream)
        if not exchange.state & RECV_DONE:
            self._reset_after_response(exchange, ErrorCode.NO_ERROR)

    def fail_unanswered(self) -> None:
        """Fails the unanswered streams of a silent link. Answered ones wait until KeepAliveTimeout."""
        self.retire()
        unanswered = [stream for stream in self.streams.values() if not stream.headers_received]
        if unanswered:
            self.report("peer_silent", seconds=self.silent_s, setting="ConnectTimeoutMs")
        if len(unanswered) == len(self.streams):
            self.abort()
            return
        for stream in unanswered:
            self.send(frames.rst_stream(stream.sid, ErrorCode.CANCEL))
            self.remember_reset(stream.sid)
            attempts.on_connection_lost(self, stream)

    @property
    def was_idle(self) -> bool:
        """Whether the peer may have closed the connection as idle without notice. Only HTTP/1.1 does so."""
        return False

    def eof_received(self) -> bool:
        self.parse_remaining()
        return False

    def fail(self, fault: ConnectionFault) -> None:
        if not self.preface_received:
            self.connect_error = NOT_HTTP2
        super().fail(fault)

    def on_settings(self) -> None:
        self._update_stream_limit()
        if not self.ready.done():
            self.ready.set_result(None)
        else:
            self.pool.connector.dispatch_pending(self.endpoint)

    def on_report(self, payload: bytes) -> None:
        if payload == reports.APP_DOWN:
            if not (self.is_app_down or self.endpoint.is_app_down):
                self.pool.on_app_down()
            self.app_down_until = self.outbox.clock() + REPORT_S
        elif (state := reports.parse(payload)) is not None:
            if state is State.SERVING:
                self.app_down_until = -NEVER
            self.pool.on_report(self.endpoint, state)

    @property
    def is_app_down(self) -> bool:
        """Whether the peer sidecar has said that its application takes no requests."""
        return self.outbox.clock() < self.app_down_until

    def on_probe_answered(self) -> None:
        self.pool.on_probe_answered(self.endpoint)

    def on_queue_frame(self, flag: int, stream: Stream | None) -> None:
        self.pool.on_queue_frame(self, flag, stream)

    def _update_stream_limit(self) -> None:
        usable = self.settings_received and not self.retired and not self.paused and not self.closing
        maximum = self.streams_max if self.tls_peer is not None else min(self.streams_max, APP_STREAMS_MAX)
        self.stream_limit = maximum if usable else 0

    # --- requests ------------------------------------------------------------------------------------

    def admit_head(self, exchange: Exchange) -> bool:
        """Whether the request's headers fit the server's announced limit. If not, refuses the request.

        grpc-java and grpc-go would otherwise end the connection with all its streams.
        """
        if not fits_header_list(exchange.plan.fields_size, exchange.block.extra, self.peer_header_list_max):
            attempts.on_head_too_large(self, exchange)
            return False
        return True

    def open_stream(self, exchange: Exchange, endpoint: Endpoint) -> None:
        sid = self.next_sid
        self.next_sid = sid + 2
        block = exchange.block
        stream = Stream(self, sid, self.stream_window)
        stream.peer = exchange
        exchange.peer = stream
        exchange.endpoint = endpoint
        self.streams[sid] = stream
        health: InstanceHealth = endpoint.health
        active: int = endpoint.active
        exchange.open_before = active - health.idle_streams
        endpoint.active = active + 1
        end = exchange.state & RECV_DONE  # the same bit as END_STREAM
        plan = exchange.plan
        if block.head.protocol:
            fields = self.upgrade_headers(exchange)
        else:
            fields = plan.http1_fields if plan.http1_fields and self.peer_wants_versions else plan.fields
        self.forward_block(sid, self.encoder.encode(fields, block.extra), end)
        if end:
            stream.state = SENT_DONE

    def upgrade_headers(self, exchange: Exchange) -> tuple[Field, ...]:
        fields = exchange.plan.fields
        if exchange.block.head.protocol.lower() != websocket.WEBSOCKET:
            return fields
        makes_its_own = (self.streams_max, self.stream_window) == SIDECAR_SETTINGS
        return websocket.fields_for_next_hop(fields, makes_its_own, os.urandom(16))

    def open_queued(self, exchange: Exchange, endpoint: Endpoint) -> None:
        """As `open_stream`, for an exchange whose body began to wait before there was a connection."""
        if exchange.due != NEVER:
            update_grpc_timeout(exchange, self.outbox.clock())
        if not self.admit_head(exchange):
            return
        waiting = exchange.peer
        parked = waiting.parked
        parked_bytes = waiting.parked_bytes
        waiting.parked = None
        waiting.state = CLOSED
        ended = exchange.state & RECV_DONE
        if parked:
            exchange.state &= ~RECV_DONE
        self.open_stream(exchange, endpoint)
        exchange.state |= ended
        if parked:
            exchange.peer.parked = parked
            exchange.peer.parked_bytes = parked_bytes
            send_parked(exchange.peer)

    # --- responses -----------------------------------------------------------------------------------

    def on_header_block(self, sid: int, block: bytes, end: int) -> None:
        stream: Stream | None = self.streams.get(sid)
        if stream is None:
            self._on_stray_headers(sid, block)
            return
        try:
            decoded = self.decoder.decode(block, stream.headers_received)
        except StreamFault as fault:
            ended = stream.state & RECV_DONE  # STREAM_CLOSED takes precedence (RFC 9113 section 5.1)
            code = ErrorCode.STREAM_CLOSED if ended else ErrorCode.PROTOCOL_ERROR
            self.on_stream_fault(stream, code, fault.reason)
            return
        self.on_response(stream, decoded, end)

    def on_response(self, stream: Stream, decoded: Block, end: int) -> None:
        """Passes on a valid head or valid trailers."""
        exchange: Exchange = stream.peer  # type: ignore[assignment]  # always; cast() costs 0.05 µs
        downstream: Connection = exchange.conn
        head = decoded.head
        size = decoded.size()
        if size > HEADER_LIST_BYTES_MAX and size > downstream.peer_header_list_max:
            # A caller that received this head might end the connection, with all its streams.
            self.on_stream_fault(stream, ErrorCode.CANCEL, "the headers exceed the caller's size limit")
            return
        if stream.headers_received:
            if stream.state & RECV_DONE:
                self.on_stream_fault(stream, ErrorCode.STREAM_CLOSED, "HEADERS after END_STREAM")
                return
            if not end or stream.body_left > 0:
                self.on_stream_fault(stream, ErrorCode.PROTOCOL_ERROR, "trailers out of place")
                return
            exchange.grpc_status = head.grpc_status
            if head.grpc_status > 0:
                decoded = attribute_error(exchange, decoded, self.tls_peer is not None)
                if exchange.reason and grpc_go.is_concerned(exchange):
                    self._pass_on_local_reply(stream, all_fields(head.fields, decoded.extra))
                    return
            elif head.grpc_status == 0:
                self._sample_latency(exchange)
            if exchange.response_filter is not None and is_grpc_web(exchange):
                stream.state |= RECV_DONE
                if stream.state == CLOSED:
                    self.on_stream_closed(stream)
                end_grpc_web(exchange, all_fields(head.fields, decoded.extra))
                return
        elif head.status < 200:
            if end:
                self.on_stream_fault(stream, ErrorCode.PROTOCOL_ERROR, "1xx with END_STREAM")
                return
            # Add up the sizes of 1xx heads in `body_left`, below zero. Any negative value still means
            # "no declared length".
            stream.body_left -= size
            if stream.body_left < -1 - INFORMATIONAL_BYTES_MAX:
                self.on_stream_fault(stream, ErrorCode.ENHANCE_YOUR_CALM, "too many 1xx responses")
                return
            release_replay(exchange)  # no retry after the caller has seen a response
        else:
            plan = exchange.plan
            health: InstanceHealth = self.endpoint.health
            if head.grpc_status != DEADLINE_EXCEEDED:  # some servers send this for a handler that hangs
                health.answered_at = self.outbox.now
            if head.status >= 400 or head.grpc_status > 0:
                stream.headers_received = True
                if head.status in (401, 407) and attempts.refuse_login(self, exchange, decoded):
                    return
                may_retry = plan.retry is not None or head.status == STALE.http_status
                if may_retry and attempts.retry_on_error(self, stream, decoded, end):
                    return
                decoded = attribute_error(exchange, decoded, self.tls_peer is not None)
            else:
                if exchange.started > health.answered_up_to:
                    health.answered_up_to = exchange.started
                if plan.is_tunnel:  # it may stay open for weeks
                    evidence.record(exchange, self.endpoint, Verdict.GOOD)
                elif not plan.grpc:
                    self._sample_latency(exchange)
            stream.headers_received = True
            exchange.responded = True
            if plan.answers is not None:
                plan.answers.record(exchange.block, exchange.replay, self.outbox.now)
            if exchange.request_state is not None:
                on_response_head(exchange, exchange.request_state, decoded)
            if exchange.replay is not None:
                self.outbox.buffered -= exchange.replay_bytes
                exchange.replay = None
            if plan.editor is not None:
                decoded = plan.editor.edit_block(decoded)
                head = decoded.head
            exchange.http_status = head.status
            if head.grpc_status >= 0:
                exchange.grpc_status = head.grpc_status
            if head.status in (204, 304) or plan.head_only:
                stream.body_left = 0  # RFC 9110 section 6.4.1: whatever content-length says, no content
            elif (length := decoded.content_length()) >= 0:
                stream.body_left = length
                stream.last_data_at = self.outbox.now
                if end and stream.body_left:
                    self.on_stream_fault(stream, ErrorCode.PROTOCOL_ERROR, "content-length without DATA")
                    return
            if exchange.response_filter is not None:
                decoded = exchange.response_filter.edit_head(decoded)
                head = decoded.head
                web = exchange.response_filter.web
                stream.transcode = None if web is None else web.encode
        if exchange.parked is None:
            downstream.forward_block(exchange.sid, downstream.encoder.encode(head.fields, decoded.extra), end)
            if end:
                state = stream.state = stream.state | RECV_DONE
                exchange.state |= SENT_DONE
                if state == CLOSED:
                    self.on_stream_closed(stream)
                if exchange.state == CLOSED:
                    downstream.on_stream_closed(exchange)
        else:
            if end:
                stream.state |= RECV_DONE
            park_frame(exchange, HEADERS, decoded, end)
            if stream.state == CLOSED:
                self.on_stream_closed(stream)

    def _pass_on_local_reply(self, stream: Stream, trailers: tuple[Field, ...]) -> None:
        """Ends a call as if we had cut it ourselves, since the called sidecar may have cut a message."""
        exchange = cast(Exchange, stream.peer)
        if stream.state & SENT_DONE:
            self._close_without_reset(stream)
        else:
            self.reset_stream(stream, ErrorCode.CANCEL)
        drop_parked(exchange, self.outbox)
        end_with_fields(exchange, trailers)

    def _sample_latency(self, exchange: Exchange) -> None:
        pool = self.pool
        if pool.answers_to_sample == 1:
            pool.record_latency(exchange, self.endpoint)
        elif pool.answers_to_sample:
            pool.answers_to_sample -= 1

    def _on_stray_headers(self, sid: int, block: bytes) -> None:
        """Decodes HEADERS on a closed stream, to keep the HPACK table in sync."""
        if control.is_idle_stream(self, sid):
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "HEADERS frame received on an idle stream")
        with contextlib.suppress(StreamFault):
            self.decoder.decode(block, trailers=True)
        if sid not in self.resets:
            raise ConnectionFault(ErrorCode.STREAM_CLOSED, "HEADERS frame received on a closed stream")
        control.count_late_frame(self, sid)

    # --- ends ----------------------------------------------------------------------------------------

    def reset_stream(self, stream: Stream, code: int) -> None:
        is_foreign = code == ErrorCode.LOST_HEDGE and not self.peer_is_sidecar
        super().reset_stream(stream, ErrorCode.CANCEL if is_foreign else code)
        self.resets_sent += 1
        self.cancelled_at = self.outbox.clock()
        maximum = RESETS_ROLL if self.tls_peer is None else PEER_RESETS_ROLL
        if self.resets_sent > maximum:
            self.retire()
        elif self.resets_sent == maximum // 2:
            self.pool.connector.preconnect(self.endpoint, self.group)

    def on_stream_closed(self, stream: Stream) -> None:
        self.streams.pop(stream.sid, None)
        endpoint = self.endpoint
        endpoint.active -= 1
        if self.group.pending:
            self.pool.connector.dispatch_pending(endpoint)
        if self.retired and not self.streams:
            self._close_gracefully()

    def _close_without_reset(self, stream: Stream) -> None:
        drop_parked(stream, self.outbox)
        stream.state = CLOSED
        self.on_stream_closed(stream)

    def on_reset(self, stream: Stream, code: int) -> None:
        if not stream.state & RECV_DONE:
            attempts.on_reset(self, stream, code)
            return
        # The response is complete, so the reset only stops the upload (RFC 9113 section 8.1).
        exchange = cast(Exchange, stream.peer)
        self._close_without_reset(stream)
        self._reset_after_response(exchange, code)

    def _reset_after_response(self, exchange: Exchange, code: int) -> None:
        if exchange.state == CLOSED:
            return
        if exchange.parked is None:
            exchange.conn.reset_stream(exchange, code)
        else:
            park_frame(exchange, RST_STREAM, code, 0)

    def on_stream_fault(self, stream: Stream, code: ErrorCode, reason: str) -> None:
        exchange = cast(Exchange, stream.peer)
        self.reset_stream(stream, code)
        attempts.on_malformed_response(self, exchange, reason)

    def on_goaway(self, last_sid: int, code: int) -> None:
        self.retire()
        for stream in [stream for sid, stream in self.streams.items() if sid > last_sid]:
            attempts.on_goaway(self, stream)
        self.pool.connector.sort_pending(self.endpoint)
        if self.tls_peer is None:  # a server that stops gracefully waits for its open streams
            end_health_watches([cast(Exchange, stream.peer) for stream in self.streams.values()])

    def detach_for_retry(self, stream: Stream, code: int = -1) -> None:
        """Closes the stream so that the request can be retried. Sends RST_STREAM if `code` is given."""
        exchange = cast(Exchange, stream.peer)
        uncredited = stream.parked_bytes - exchange.precredited
        if code < 0:
            self._close_without_reset(stream)
        else:
            self.reset_stream(stream, code)
        if exchange.state != CLOSED:
            exchange.precredited = exchange.replay_bytes - uncredited

    @property
    def streams_opened(self) -> int:
        return self.next_sid // 2

    @property
    def awaits_response(self) -> bool:
        """Whether a call is open, or one was cancelled and the instance has answered no call since."""
        return bool(self.streams) or self.cancelled_at > self.endpoint.health.answered_at

    def tick(self) -> None:
        """Decays the reset count, and retires the connection before its stream ids run out."""
        forgotten = RESETS_PER_S if self.tls_peer is None else PEER_RESETS_PER_S
        self.resets_sent = max(0, self.resets_sent - forgotten)
        if self.next_sid > STREAM_ID_ROLL:
            self.retire()

    def retire(self) -> None:
        """Takes no new streams, and closes after the open ones have ended."""
        self._stop_taking_streams()
        if not self.streams:
            self._close_gracefully()

    def _stop_taking_streams(self) -> None:
        if not self.retired:
            self.retired = True
            self.stream_limit = 0
            self.pool.connector.on_retired(self)

    def _close_gracefully(self) -> None:
        if not self.closing and not self.close_pending:
            self.send(frames.goaway(0, ErrorCode.NO_ERROR))
            probes.close_after_ack(self)

    # --- back-pressure -------------------------------------------------------------------------------

    def pause_writing(self) -> None:
        super().pause_writing()
        self.stream_limit = 0  # heads are not flow-controlled: new requests wait or go elsewhere

    def resume_writing(self) -> None:
        super().resume_writing()
        self._update_stream_limit()
        self.pool.connector.dispatch_pending(self.endpoint)
        self.outbox.flush()
