# Hot path: bench/switch.py
"""Connections to the application over HTTP/1.1: one exchange at a time, kept alive between them."""

import asyncio
from typing import TYPE_CHECKING, Final, cast

from weft.proxy_rules.inbound import KEEP_ALIVE_MS_DEFAULT

from ..h2.codec import BlockDecoder, BlockEncoder
from ..h2.connection import PAUSED
from ..h2.errors import ConnectionFault, ErrorCode
from ..h2.flow import drop_parked, send_parked
from ..h2.frames import DATA, END_STREAM, FRAME_BYTES_MAX, HEADERS, WINDOW_UPDATE
from ..h2.outbox import NEVER
from ..h2.settings import RESPONSE_HEADER_LIST_BYTES_MAX
from ..h2.stream import CLOSED, RECV_DONE, SENT_DONE, Stream
from ..http1 import declined_upgrade, websocket
from ..http1.decoder import Decoder
from ..http1.encoder import EXPECTS, LOGIN, TRAILERS, RequestEncoder, encode_chunk, finish_request, last_chunk
from ..http1.errors import BadMessage
from ..http1.hop_by_hop import CONTINUE_S
from ..http1.message import Message
from ..http1.reader import Reader
from . import attempts, small_reads
from .exchange import Exchange
from .http1_downstream import WRITE_HIGH_BYTES
from .socket_options import fin_once_written, reset_at_close, send_quick_ack
from .unframed import FLAGS_AT, KIND_AT, OPEN_WINDOW, queue_frame, queue_head, reopen_window
from .upstream import Upstream

if TYPE_CHECKING:
    from ..h2.outbox import Outbox
    from .endpoint import Endpoint
    from .pool import Pool

# The default idle limit. Applications keep idle connections longer (gunicorn 2 s), so we close first.
IDLE_S = KEEP_ALIVE_MS_DEFAULT / 1000
QUIET_TUNNEL_S = 2  # a drain waits for no tunnel that has been silent for so long
TIMER_GRAIN_S = 0.001
UNREAD_BYTES_MAX: Final = 64 * 1024  # reading pauses when this much of a response waits for its caller
_SETTINGS = b"\x04\0\0\0\0\0"  # bytes 3 to 8 of the first frame of an HTTP/2 server


class Http1Upstream(Upstream):
    """The client role of one HTTP/1.1 connection."""

    __slots__ = (
        "aio", "announced_idle_s", "chunked", "got_eof", "has_login", "headers_received", "idle_until",
        "keep_alive", "last_read_at", "paused_at", "protocol", "read_paused", "reader", "responded", "served",
        "sid", "timer", "timer_at", "tunnel", "tunnel_ended", "waited_s", "websocket_key", "withheld_end",
        "withholding",
    )  # fmt: skip

    def __init__(self, outbox: Outbox, pool: Pool, endpoint: Endpoint) -> None:
        super().__init__(outbox, pool, endpoint)
        self.reader = Reader(cast(Decoder, self.decoder))
        self.aio: asyncio.Transport
        self.window = self.stream_window = OPEN_WINDOW
        self.streams_max = 1
        self.sid = 0  # the current stream
        self.headers_received = False
        self.chunked = False  # the request is chunked
        self.protocol = b""  # the upgrade protocol that the request asks for
        self.websocket_key = b""
        self.tunnel = False  # the application has switched protocols
        self.tunnel_ended = False  # the caller's last byte in the tunnel is written
        self.withholding = False  # the body waits for the application's 100 or 101
        self.withheld_end = b""  # a withheld empty body's last chunk, which a zero window would not hold back
        self.keep_alive = True
        self.has_login = False  # the application may take any further request for that of the same user
        self.served = 0
        self.responded = False  # a byte of the answer has come
        self.got_eof = False  # the application has closed its side
        self.read_paused = False
        self.waited_s = 0  # time spent waiting for a 100
        self.announced_idle_s = 0.0  # the idle limit from the application's Keep-Alive; 0: none
        self.last_read_at = 0.0  # when we last read; the application's idle timer may have started then
        self.paused_at = 0.0  # when we first paused reading, or 0; the application may be idle since then
        self.idle_until = 0.0
        self.timer: asyncio.TimerHandle | None = None
        self.timer_at = NEVER

    def make_codec(self) -> tuple[BlockDecoder, BlockEncoder]:
        decoder = Decoder(requests=False, list_max=RESPONSE_HEADER_LIST_BYTES_MAX)
        return decoder, RequestEncoder()

    # --- asyncio -------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        aio = cast(asyncio.Transport, transport)
        self.transport = self.aio = aio
        aio.set_write_buffer_limits(high=WRITE_HIGH_BYTES)
        if not self.pool.connector.admit_connection(self, aio):
            self.closing = True
            aio.abort()
            return
        self.preface_received = True
        self.settings_received = True
        self._update_stream_limit()
        self.ready.set_result(None)
        self._set_idle_timer(self.outbox.clock() + (self.pool.connector.keep_alive_s or IDLE_S))

    def connection_lost(self, error: Exception | None) -> None:
        self._cancel_idle_timer()
        super().connection_lost(error)

    def data_received(self, data: bytes) -> None:
        outbox = self.outbox
        outbox.now = self.last_read_at = outbox.clock()
        self.received_since_tick = True
        if self.closing:
            return
        if self.sid not in self.streams:
            self.reader.feed(data)
            if not self._speaks_http2() or self.reader.unread_bytes() > UNREAD_BYTES_MAX:
                self.abort()  # bytes that answer no request
            return
        self.responded = True
        self.reader.feed(data)
        self._process_input()
        self.flush_single_stream()
        if self.streams and self.responded and self.served and not self.tunnel:  # more is due
            send_quick_ack(self.aio)

    def eof_received(self) -> bool:
        if self.closing:
            return False
        self.got_eof = True
        if self.sid not in self.streams:
            return False
        self._process_input()
        self.outbox.flush()
        return not self.closing

    def on_last_bytes(self, data: bytes, error: OSError) -> None:
        """The rest of the response waits on the caller's stream, because this connection cannot hold it."""
        stream = self.streams[self.sid]
        stream.recv_window += OPEN_WINDOW
        stream.credited += OPEN_WINDOW
        if data:
            self.data_received(data)
        else:
            self._process_input()
        if (
            self.streams
            and self.headers_received
            and self._is_end_of_response(cast(Exchange, stream.peer), error)
        ):
            self.got_eof = True
            self._process_input()

    def _is_end_of_response(self, exchange: Exchange, error: OSError) -> bool:
        """Whether the break completes a response without a length. A server that closes with an unread body
        sends a reset in place of its FIN. Linux reports EPIPE if a FIN came first."""
        is_upload = self.chunked or exchange.block.content_length() > 0
        return isinstance(error, BrokenPipeError) or (is_upload and exchange.http_status >= 400)

    # --- responses -----------------------------------------------------------------------------------

    def _process_input(self) -> None:
        sid = self.sid
        stream: Stream | None
        try:
            while sid == self.sid and (stream := self.streams.get(sid)) is not None:
                if stream.state & RECV_DONE:
                    if self.withholding:
                        self._end_stream(stream)
                    break
                if not (self._forward_body(stream) if self.headers_received else self._read_head(stream)):
                    break
        except BadMessage as bad:
            self._on_malformed(sid, bad.reason)
        except ConnectionFault as fault:
            self._on_malformed(sid, fault.reason)
        if self.closing:
            return
        stop = self.reader.unread_bytes() > UNREAD_BYTES_MAX and not self._needs_more_input()
        if stop != self.read_paused:
            self.read_paused = stop
            if stop:
                self.paused_at = self.paused_at or self.last_read_at
                small_reads.pause_reading(self.aio)
            else:
                self.aio.resume_reading()

    def _needs_more_input(self) -> bool:
        """Whether a head, chunk line or trailer section is unfinished. The reader bounds their size."""
        stream = self.streams.get(self.sid)
        return stream is not None and stream.recv_window > 0 and not stream.state & RECV_DONE

    def _on_malformed(self, sid: int, reason: str) -> None:
        stream = self.streams.get(sid)
        self.keep_alive = False
        if stream is not None:
            self._fail_stream(stream, reason)
        self.abort()

    def _fail_stream(self, stream: Stream, reason: str) -> None:
        if self.protocol and self._speaks_http2():
            attempts.on_wrong_protocol(self.pool, cast(Exchange, stream.peer), "an upgrade needs HTTP/1.1")
        else:
            self.on_stream_fault(stream, ErrorCode.PROTOCOL_ERROR, reason)

    def _speaks_http2(self) -> bool:
        return not self.served and not self.reader.raw and self.reader.buffer[3:9] == _SETTINGS

    def _read_head(self, stream: Stream) -> bool:
        """Reads a final or interim response head. Returns False if it is incomplete."""
        message = self.reader.read_head()
        if message is None:
            if self.got_eof and self.reader.unread_bytes():
                raise BadMessage("the connection closed before the end of the headers")
            if self.got_eof:
                self.abort()  # `connection_lost` retries or fails the exchange
            return False
        exchange: Exchange = stream.peer  # type: ignore[assignment]  # always; cast() costs 0.05 µs
        if message.upgrade:
            self._on_upgrade(stream, message)
            return True
        if message.head.status < 200:
            self.on_response(stream, message, 0)
            if message.head.status == 100 and self.withholding and not self.protocol:
                self._release_body(stream)
            return True
        self.headers_received = True
        bodiless = exchange.plan.head_only or message.head.status in (204, 304)
        more = self.reader.start_response_body(message, bodiless)
        self.keep_alive = message.keep_alive and (message.length >= 0 or message.chunked or bodiless)
        if (announced_s := message.keep_alive_s) > 0:
            self.announced_idle_s = announced_s - 1 if announced_s > 1 else 0.5
        if self.withholding:
            message = self._on_early_response(stream, message)
        if not more:
            self._on_response_end()
        self.on_response(stream, message, 0 if more else END_STREAM)
        return True

    def _on_upgrade(self, stream: Stream, message: Message) -> None:
        raw = self.reader.raw
        if message.upgrade != self.protocol:
            raise BadMessage("got a 101 response for a protocol that was not requested")
        if self.protocol == websocket.WEBSOCKET:
            if message.head.value(websocket.ACCEPT) != websocket.accept_value(self.websocket_key):
                raise BadMessage("sec-websocket-accept does not match the request's key")
            if not websocket.has_key(cast(Exchange, stream.peer).plan.fields):
                raw = websocket.without_accept(raw)
        self._start_tunnel(stream)
        self.on_header_block(stream.sid, raw, 0)
        self._release_body(stream)

    def _start_tunnel(self, stream: Stream) -> None:
        self.headers_received = True
        self.tunnel = True
        self.keep_alive = False
        self.reader.start_tunnel()
        if not stream.state & SENT_DONE:
            reset_at_close(self.aio)

    def _release_body(self, stream: Stream) -> None:
        self.withholding = False
        stream.window = OPEN_WINDOW
        send_parked(stream)
        if self.withheld_end:
            self.write(self.withheld_end)

    def _on_early_response(self, stream: Stream, message: Message) -> Message:
        """Handles a final response in place of a 100 or 101. Returns the head to forward. `flush` drops the
        request body from now on."""
        drop_parked(stream, self.outbox)
        self.keep_alive = False
        stream.window = OPEN_WINDOW
        if self.protocol and message.head.status < 300:
            return cast(Decoder, self.decoder).decode_head(declined_upgrade.wrap_as_404(self.reader.raw))
        return message

    def _end_stream(self, stream: Stream) -> None:
        """Ends the stream after a complete response, because the caller might never end its request."""
        exchange = cast(Exchange, stream.peer)
        self._close_without_reset(stream)
        self._reset_after_response(exchange, ErrorCode.NO_ERROR)

    def _forward_body(self, stream: Stream) -> bool:
        room = stream.recv_window
        if room <= 0 or not (self.got_eof or self.reader.unread_bytes()):
            return False
        payload, ended = self.reader.read_body(room if room < FRAME_BYTES_MAX else FRAME_BYTES_MAX)
        if not ended and not payload:
            if not self.got_eof:
                return False
            if not self.reader.is_complete_at_eof():
                self.report("malformed_response", problem="the connection closed before the end of the body")
                self.abort()
                return False
            ended = True
        if ended:
            self._on_response_end()
            if self.reader.trailers and not self.tunnel:
                self.decoder.decode(self.reader.trailers, trailers=True)
                if payload:
                    self.on_data(stream, payload, 0, len(payload))
                self.on_header_block(stream.sid, self.reader.trailers, END_STREAM)
                return True
        self.on_data(stream, payload, END_STREAM if ended else 0, len(payload))
        return True

    def _on_response_end(self) -> None:
        """Called at the end of a response. Turns keep-alive off if surplus bytes or EOF followed."""
        if self.reader.unread_bytes() or self.got_eof:
            self.keep_alive = False

    # --- requests ------------------------------------------------------------------------------------

    def open_stream(self, exchange: Exchange, endpoint: Endpoint) -> None:
        if self in endpoint.conns:
            endpoint.conns.remove(self)
        head = exchange.block.head
        self.sid = self.next_sid
        self.headers_received = False
        self.chunked = False
        self.tunnel = False
        self.responded = False
        self.protocol = head.protocol and head.protocol.lower()
        super().open_stream(exchange, endpoint)
        self.withholding = False
        marks: int = self.encoder.marks  # type: ignore[attr-defined]  # cast() costs 0.05 µs
        if marks & LOGIN:
            self.has_login = True
        if self.protocol or marks & EXPECTS:
            self._withhold_body(exchange)

    def _withhold_body(self, exchange: Exchange) -> None:
        """Withholds the body until the application answers 100 or 101. An application that declines might
        otherwise read the body as another request, which no intention has checked."""
        if self.sid in self.streams and (self.protocol or not exchange.state & RECV_DONE):
            self.withholding = True
            self.streams[self.sid].window = 0
            self.withheld_end = b""
            self.waited_s = 0

    def defer_window_update(self, stream: Stream) -> None:
        reopen_window(stream)

    def send(self, frame: bytes) -> None:
        queue_frame(self, frame)

    def write_block(self, sid: int, block: bytes, end: int) -> None:
        queue_head(self, block, end)

    def flush(self) -> None:
        out, self.out = self.out, []
        if self.closing:
            return
        parts: list[bytes] = []
        credited = False
        over = False
        withholding = self.withholding
        for at in range(0, len(out), 2):
            header: bytes = out[at]
            payload: bytes = out[at + 1]
            kind = header[KIND_AT]
            end = header[FLAGS_AT] & END_STREAM
            if kind == DATA:
                if payload and not withholding:
                    parts.append(encode_chunk(payload) if self.chunked else payload)
                if end and self.chunked:
                    self._end_chunks(last_chunk(), parts)
                over = over or end != 0
            elif kind == HEADERS:
                self._write_head(payload, end, parts)
            elif kind == WINDOW_UPDATE:
                credited = True
        if parts:
            self.write(b"".join(parts))
        self.window = OPEN_WINDOW - PAUSED if self.paused else OPEN_WINDOW
        stream: Stream | None = self.streams.get(self.sid)
        if stream is not None and (self.headers_received or not withholding):
            stream.window = OPEN_WINDOW
        if over and self.tunnel and not self.closing:
            if self.aio.can_write_eof() and stream is not None:
                self.aio.write_eof()
            self.tunnel_ended = True
            fin_once_written(self.aio)
        if credited:
            self._process_input()

    def resume_writing(self) -> None:
        if self.tunnel_ended:
            fin_once_written(self.aio)
        super().resume_writing()

    def _end_chunks(self, last: bytes, parts: list[bytes]) -> None:
        if self.withholding:
            self.withheld_end = last
        else:
            parts.append(last)

    def write(self, data: bytes) -> None:
        assert self.transport is not None
        self.outbox.written += len(data)
        self.transport.write(data)

    def _write_head(self, encoded: bytes, end: int, parts: list[bytes]) -> None:
        if encoded[0] & TRAILERS:
            if self.chunked:
                self._end_chunks(last_chunk(encoded), parts)
            return
        head, self.chunked = finish_request(encoded, end)
        if self.protocol and self.protocol == websocket.WEBSOCKET:
            self.websocket_key = websocket.extract_key(head)
        parts.append(head)

    # --- ends ----------------------------------------------------------------------------------------

    def on_stream_closed(self, stream: Stream) -> None:
        self.served += 1
        idle_s = self.announced_idle_s
        set_s = self.pool.connector.keep_alive_s
        if not idle_s or 0 < set_s < idle_s:
            idle_s = set_s or IDLE_S
        self.idle_until = until = (self.paused_at or self.last_read_at) + idle_s
        self.paused_at = 0.0
        is_spent = self.has_login or self.retired or self.closing
        if self.keep_alive and not is_spent and until > self.outbox.now:
            if until < self.timer_at:  # an earlier timer stays, and re-arms itself when it fires
                self._set_idle_timer(until)
            self.endpoint.conns.insert(0, self)  # reuse the newest first, so that the others time out
        else:
            self._stop_taking_streams()
        super().on_stream_closed(stream)

    def abort(self) -> None:
        if self.tunnel and self.transport is not None and (self.streams or self.unsent_bytes()):
            reset_at_close(self.aio)
        super().abort()

    def reset_stream(self, stream: Stream, code: int) -> None:
        """Closes the connection, because HTTP/1.1 has no other way to cancel a request."""
        if stream.state == CLOSED and stream.sid not in self.streams:
            return
        request_state = cast(Exchange, stream.peer).request_state
        slot = request_state.slot if request_state is not None and self._is_at_work_on(stream) else None
        if slot is not None:
            self.closing = True
            slot.keep_until_done(self.aio)
        if not self.tunnel:
            self.out.clear()  # the reset may have come in the same read as the request
        drop_parked(stream, self.outbox)
        stream.state = CLOSED
        self.keep_alive = False
        self.on_stream_closed(stream)
        if slot is not None:
            self.connection_lost(None)

    def _is_at_work_on(self, stream: Stream) -> bool:
        """Whether the application has been sent the whole request, and has not begun to answer."""
        return stream.state == SENT_DONE and not (self.out or self.responded or self.closing)

    @property
    def was_idle(self) -> bool:
        """Whether this is a reused connection on which no byte of the current response has come."""
        return self.served > 0 and not self.responded

    @property
    def is_idle_tunnel(self) -> bool:
        """Whether all bytes are delivered, and the application owes no reply."""
        is_quiet = (
            self.silent_s >= QUIET_TUNNEL_S
            and not self.received_since_tick
            and not self.reader.unread_bytes()
        )
        return is_quiet and self.streams[self.sid].peer.parked is None and (self.got_eof or self.responded)

    def _close_gracefully(self) -> None:
        self.flush_and_close()

    def _cancel_idle_timer(self) -> None:
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None

    def _set_idle_timer(self, moment: float) -> None:
        self._cancel_idle_timer()
        self.timer_at = moment
        self.timer = asyncio.get_running_loop().call_later(moment - self.outbox.clock(), self._on_idle_timer)

    def _on_idle_timer(self) -> None:
        """Closes an idle connection before the application does, because its close could lose a request."""
        self.timer = None
        self.timer_at = NEVER
        if self.streams or self.retired:
            return
        if not self.served and self not in self.endpoint.conns:  # a busy pool has not taken it yet
            self._set_idle_timer(self.outbox.clock() + IDLE_S)
        elif self.idle_until - self.outbox.clock() > TIMER_GRAIN_S:
            self._set_idle_timer(self.idle_until)
        else:
            self.retire()
            self.outbox.flush()

    def on_tick(self) -> None:
        if self.streams and self.withholding and not self.headers_received and not self.protocol:
            self.waited_s += 1
            if self.waited_s > CONTINUE_S:
                self._release_body(self.streams[self.sid])
