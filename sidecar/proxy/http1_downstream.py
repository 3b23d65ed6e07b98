# Hot path: bench/switch.py
"""Serves HTTP/1.1 callers. Each request becomes an HTTP/2 stream, one at a time and in order.

`flush` translates the response's frames back to HTTP/1.1 (see `unframed`), so both versions share all policy.
"""

import asyncio
from typing import TYPE_CHECKING, Final, cast

from weft.kernel.outcomes import CANCELLED

from ..h2.codec import BlockDecoder, BlockEncoder
from ..h2.connection import PAUSED
from ..h2.errors import ConnectionFault, ErrorCode
from ..h2.frames import DATA, END_STREAM, FRAME_BYTES_MAX, HEADERS, RST_STREAM, WINDOW_UPDATE
from ..h2.stream import RECV_DONE, SENT_DONE, Stream
from ..http1 import websocket
from ..http1.decoder import Decoder
from ..http1.encoder import (
    BODILESS,
    CHUNKED,
    CLOSE,
    HAS_DATE,
    HAS_LENGTH,
    INFORMATIONAL,
    KEEP_ALIVE,
    TRAILERS,
    UPGRADE_DECLINED,
    ResponseEncoder,
    encode_chunk,
    last_chunk,
)
from ..http1.errors import BadMessage
from ..http1.hop_by_hop import CONTINUE_S
from ..http1.message import Message
from ..http1.reader import Reader
from ..http1.statuses import REASONS
from . import small_reads
from .cuts import log_throttled
from .dates import http_date
from .downstream import DRAIN_ANNOUNCED, NOT_DRAINING, Downstream
from .exchange import Exchange, cancel_upstream, reset_caller
from .http1_half_closed import is_peer_reading
from .socket_options import fin_once_written, reset_at_close
from .tls_layer import TlsLayer
from .unframed import FLAGS_AT, KIND_AT, OPEN_WINDOW, queue_frame, queue_head, reopen_window

if TYPE_CHECKING:
    from ..h2.outbox import Outbox
    from .connection_manager import ConnectionManager
    from .upstream import Upstream

# Reading pauses when this many received bytes wait.
UNREAD_BYTES_MAX: Final = 64 * 1024
# After an early response, we read and drop this much of the request body, so that the response arrives.
DROPPED_BYTES_MAX = 1024 * 1024
WRITE_HIGH_BYTES = 16 * 1024  # small, because thousands of connections may stall and the kernel buffers too
DRAIN_IDLE_S = 2  # a drain closes a connection that is idle this long; busier ones get "connection: close"
_CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
# The status and the reason that replace an RST_STREAM if no response has begun.
_RESET_STATUS: dict[int, tuple[int, str]] = {
    ErrorCode.PROTOCOL_ERROR: (400, "malformed"),
    ErrorCode.REFUSED_STREAM: (503, "connect_failed"),
    ErrorCode.ENHANCE_YOUR_CALM: (503, "buffers_full"),
}
_REFUSALS = {408: "slow_client", 414: "headers_too_large", 431: "headers_too_large"}


class Http1Downstream(Downstream):
    """The server role of one HTTP/1.1 connection."""

    __slots__ = (
        "awaits_continue", "chunked", "dropped", "got_eof", "head_sent", "is_last_request", "message",
        "read_paused", "reader", "receiving", "response_done", "sid", "tunnel", "until_close", "waited_s",
    )  # fmt: skip

    aio: asyncio.Transport

    def __init__(self, outbox: Outbox, manager: ConnectionManager) -> None:
        super().__init__(outbox, manager)
        self.reader = Reader(cast(Decoder, self.decoder))
        self.stream_window = self.window = OPEN_WINDOW
        self.message: Message | None = None  # the request being served, until its answer is written
        self.sid = 0
        self.receiving = False  # the request body or tunnel bytes are still to come
        self.awaits_continue = False  # the caller sent `Expect: 100-continue` and still holds back the body
        self.head_sent = False
        self.chunked = False  # the response is chunked
        self.until_close = False  # only closing the connection ends the response
        self.response_done = False
        self.tunnel = False  # another protocol has taken over
        self.got_eof = False  # the caller has closed its side
        self.is_last_request = False
        self.read_paused = False
        self.dropped = 0
        self.waited_s = 0

    def make_codec(self, manager: ConnectionManager) -> tuple[BlockDecoder, BlockEncoder]:
        decoder = Decoder(
            requests=True,
            authority=manager.authority,
            promoted=manager.head_fields,
            list_max=manager.header_list_max,
        )
        return decoder, ResponseEncoder()

    # --- asyncio -------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.aio = self.transport = cast(asyncio.Transport, transport)
        self.aio.set_write_buffer_limits(high=WRITE_HIGH_BYTES)
        self.preface_received = True
        self.settings_received = True
        if not self.manager.admit(self):
            self.closing = True
            self.aio.abort()
        elif caller := self.manager.caller_key(self):
            cast(Decoder, self.decoder).share_heads(self.manager.shared_heads, caller)

    def data_received(self, data: bytes) -> None:
        outbox = self.outbox
        outbox.now = outbox.clock()
        self.received_since_tick = True
        if self.closing:
            return
        self.reader.feed(data)
        self._process_input()
        self.flush_single_stream()

    def eof_received(self) -> bool:
        """Returns True, which keeps the connection open, if a half-closed caller still awaits a response."""
        if self.closing or self.message is None:
            return False
        if not self.tunnel and not is_peer_reading(self.aio):
            self._abort_if_cut()
            return False
        self.got_eof = True
        self.outbox.now = self.outbox.clock()
        self._process_input()
        self.outbox.flush()
        return not self.closing

    # --- requests ------------------------------------------------------------------------------------

    def _process_input(self) -> None:
        """Processes buffered bytes as far as flow control and the order of requests allow."""
        try:
            while not self.closing:
                if self.message is None:
                    if self.is_last_request or (message := self.reader.read_head()) is None:
                        if self.got_eof:
                            self.flush_and_close()
                        break
                    self._start_request(message)
                elif self.receiving:
                    if not self._forward_body():
                        break
                elif self.response_done and not self.tunnel:
                    self._finish_request()
                else:
                    break
        except BadMessage as bad:
            self._refuse_message(bad)
        except ConnectionFault as fault:
            self.fail(fault)
        if not self.closing:
            waiting = self.reader.unread_bytes()
            self._set_read_paused(waiting > UNREAD_BYTES_MAX and not self._needs_more_input(waiting))

    def _needs_more_input(self, waiting: int) -> bool:
        """Whether to read on past UNREAD_BYTES_MAX, because a large head or trailers may be incomplete."""
        exchange = self.streams.get(self.sid)
        is_wanted = self.message is None or (
            self.receiving and exchange is not None and exchange.recv_window > 0
        )
        return is_wanted and waiting <= self.header_list_max + UNREAD_BYTES_MAX

    def _set_read_paused(self, stop: bool) -> None:
        if stop != self.read_paused:
            self.read_paused = stop
            if stop:
                small_reads.pause_reading(self.aio)
            else:
                self.aio.resume_reading()

    def _start_request(self, message: Message) -> None:
        self.message = message
        self.sid = self.last_sid = self.last_sid + 2 if self.last_sid else 1
        self.head_sent = False
        self.chunked = False
        self.response_done = False
        self.dropped = 0
        self.waited_s = 0
        self.is_last_request = not message.keep_alive or self.draining != NOT_DRAINING
        self.awaits_continue = message.expects_continue
        tunnel = message.upgrade != b"" or message.method == b"CONNECT"
        self.receiving = not tunnel and self.reader.start_request_body(message)
        self.on_request(self.sid, message, 0 if self.receiving or tunnel else END_STREAM)
        if tunnel and not self._can_upgrade(message):
            self._end_request()

    def _can_upgrade(self, message: Message) -> bool:
        """Whether the next hop can open this tunnel. Envoy upgrades only GET requests."""
        if message.method in (b"GET", b"CONNECT"):
            return True
        exchange = self.streams.get(self.sid)
        if exchange is None or exchange.state & RECV_DONE:
            return False
        upstream = cast("Upstream | None", exchange.peer.conn)  # None while it waits for a connection
        return upstream is None or upstream.tls_peer is None or upstream.peer_is_sidecar

    def _end_request(self) -> None:
        """Ends the request side of a stream whose tunnel was declined."""
        exchange = self.streams.get(self.sid)
        if exchange is not None and not exchange.state & RECV_DONE:
            self._forward_data(b"", END_STREAM)

    def _forward_body(self) -> bool:
        """Forwards a piece of the body. Returns False if there is no piece, or no window for it."""
        exchange: Stream | None = self.streams.get(self.sid)
        if exchange is None or exchange.state & RECV_DONE:
            return self._discard_body()
        room = exchange.recv_window
        if room <= 0 or not (self.got_eof or self.reader.unread_bytes()):
            return False
        payload, ended = self.reader.read_body(room if room < FRAME_BYTES_MAX else FRAME_BYTES_MAX)
        if ended:
            self.receiving = False
            if self.reader.trailers and not self.tunnel:
                if payload:
                    self._forward_data(payload, 0)
                self.on_header_block(self.sid, self.reader.trailers, END_STREAM)
                return True
        elif not payload:
            if self.got_eof:
                self._on_eof_in_request()
            return False
        self.awaits_continue = False
        self._forward_data(payload, END_STREAM if ended else 0)
        return True

    def _forward_data(self, payload: bytes, end: int) -> None:
        exchange: Stream | None = self.streams.get(self.sid)
        if exchange is not None:
            self.on_data(exchange, payload, end, len(payload))

    def _discard_body(self) -> bool:
        """Drops a piece of a body whose request is answered already. Returns whether it made progress."""
        payload, ended = self.reader.read_body(FRAME_BYTES_MAX)
        self.dropped += len(payload)
        if ended:
            self.receiving = False
            return True
        # The response may still wait in `out`, which a close would drop.
        if self.response_done and (self.dropped > DROPPED_BYTES_MAX or (self.got_eof and not payload)):
            self._lingering_close()
        return bool(payload)

    # --- refusals ------------------------------------------------------------------------------------

    def _refuse_message(self, bad: BadMessage) -> None:
        self.manager.conn_stats.count_refusal("malformed")
        if bad.status in (414, 431):
            self.report("headers_too_large", problem=bad.reason, setting="MaxRequestHeadersKB")
        else:
            self.report("malformed", problem=bad.reason)
        self.refuse(bad.status, bad.reason)

    def refuse(self, status: int, reason: str) -> None:
        """Ends the current request and the connection. Responds with `status` if still possible."""
        for exchange in cast(list[Exchange], list(self.streams.values())):
            if not exchange.responded:
                exchange.http_status = status
            elif not exchange.state & SENT_DONE:
                cancel_upstream(exchange, ErrorCode.CANCEL)
                reset_caller(exchange, ErrorCode.CANCEL, CANCELLED)
        self._end_exchange()
        self._send_error(status, _REFUSALS.get(status, "malformed"), reason)

    def on_unserved(self, destination: str, problem: str) -> None:
        """Resets a caller that has dialled an instance. It would take a 503 for that one's own answer, and
        not try its next address."""
        if not self.tunnel and self.manager.has_dialled_instance(self):
            event = "reset a connection, because its instance does not serve"
            log_throttled(
                self.manager.telemetry, event, destination, destination=destination, problem=problem
            )
            reset_at_close(self.aio)
            self.abort()

    def _end_exchange(self) -> None:
        for stream in list(self.streams.values()):
            cancel_upstream(cast(Exchange, stream), ErrorCode.CANCEL)
            self.reset_stream(stream, ErrorCode.CANCEL)
        self.out.clear()
        self.receiving = False

    def _send_error(self, status: int, reason: str, problem: str) -> None:
        if not self.closing and not self.head_sent:
            body = f"weft: {problem}\n".encode()
            last = b"x-weft-reason: %b\r\n%b" % (reason.encode(), CLOSE)
            self.aio.write(
                b"HTTP/1.1 %d %b\r\ncontent-type: text/plain\r\ncontent-length: %d\r\ndate: %b\r\n%b\r\n%b"
                % (status, REASONS.get(b"%d" % status, b""), len(body), http_date(), last, body)
            )
        self._abort_if_cut()
        self._lingering_close()

    def _lingering_close(self) -> None:
        """Half-closes, and drops input until the caller closes or `CLOSING_S` pass. A full close could
        destroy our last response (RFC 9112 section 9.6)."""
        if self.closing:
            return
        self._set_read_paused(False)
        self.closing = True
        self.aio.write_eof()

    def fail(self, fault: ConnectionFault) -> None:
        self.manager.conn_stats.count_refusal(fault.code.name.lower())
        self.report("malformed", problem=fault.reason)
        self.refuse(400, fault.reason)

    # --- responses -----------------------------------------------------------------------------------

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
        ended = False
        for at in range(0, len(out), 2):
            header: bytes = out[at]
            payload: bytes = out[at + 1]
            kind = header[KIND_AT]
            end = header[FLAGS_AT] & END_STREAM
            if kind == DATA:
                if payload:
                    parts.append(encode_chunk(payload) if self.chunked else payload)
                if end and self.chunked:
                    parts.append(last_chunk())
            elif kind == HEADERS:
                self._write_head(payload, end, parts)
                credited = credited or self.tunnel  # forward the bytes that the caller has sent early
            elif kind == WINDOW_UPDATE:
                credited = True
            elif kind == RST_STREAM and not ended:
                self._translate_reset(int.from_bytes(payload, "big"), parts)
                return
            ended = ended or (end != 0 and kind != RST_STREAM)
        tls: TlsLayer | None = None
        if ended and self.is_last_request and isinstance(self.aio, TlsLayer):
            tls = self.aio
            tls.cork()
        if parts:
            self.write(b"".join(parts))
        self._open_windows()
        if ended:
            self._on_response_end()
        if credited or ended:
            self._process_input()
        if tls is not None:
            tls.uncork()
        if ended and self.until_close:
            fin_once_written(self.aio)

    def write(self, data: bytes) -> None:
        assert self.transport is not None
        self.written += len(data)
        self.outbox.written += len(data)
        self.transport.write(data)

    def _open_windows(self) -> None:
        self.window = OPEN_WINDOW - PAUSED if self.paused else OPEN_WINDOW
        exchange: Stream | None = self.streams.get(self.sid)
        if exchange is not None:
            exchange.window = OPEN_WINDOW

    def _write_head(self, encoded: bytes, end: int, parts: list[bytes]) -> None:
        message = self.message
        if message is None:
            return
        marks = encoded[0]
        if marks & TRAILERS:
            if self.chunked:
                parts.append(last_chunk(encoded))
        elif marks & INFORMATIONAL:
            if message.version == b"1.1":
                parts.append(encoded[1:] + b"\r\n")
                self.awaits_continue = self.awaits_continue and encoded[10:13] != b"100"
        else:
            self.head_sent = True
            switched = encoded[10:11] == b"2" and (
                message.method == b"CONNECT"
                # A 2xx with a length or END_STREAM does not open a tunnel. It is a declined upgrade from a
                # proxy that does not mark those (see `http1.declined_upgrade`).
                or (message.upgrade != b"" and not end and not marks & (UPGRADE_DECLINED | HAS_LENGTH))
            )
            switched = switched and self._can_upgrade(message)
            parts.append(
                self._start_tunnel(message, encoded) if switched else self._add_framing(message, encoded, end)
            )

    def _add_framing(self, message: Message, encoded: bytes, end: int) -> bytes:
        """Completes a response head with Date and the framing fields (RFC 9112 section 6)."""
        marks = encoded[0]
        head = encoded[1:] if marks & HAS_DATE else encoded[1:] + b"date: %b\r\n" % http_date()
        self.chunked = False
        if not marks & (HAS_LENGTH | BODILESS) and message.method != b"HEAD":
            if end:
                head += b"content-length: 0\r\n"
            elif message.version == b"1.1":
                self.chunked = True
                head += CHUNKED
            else:
                self.is_last_request = True
                self.until_close = True
                reset_at_close(self.aio)
        if message.upgrade or message.method == b"CONNECT":  # the tunnel was declined, so no body follows
            self._end_request()
        if self.receiving and not 0 <= message.content_length() <= DROPPED_BYTES_MAX:
            self.is_last_request = True  # the rest of the body may be too long to drop
        # A caller that still awaits 100 Continue may or may not send its body, so close in that case too.
        if self.is_last_request or self.awaits_continue:
            self.is_last_request = True
            head += CLOSE
        elif message.version != b"1.1":
            head += KEEP_ALIVE
        return head + b"\r\n"

    def _start_tunnel(self, message: Message, encoded: bytes) -> bytes:
        self.tunnel = True
        self.receiving = True
        self.is_last_request = True
        self.until_close = True
        reset_at_close(self.aio)
        self.reader.start_tunnel()
        if message.method == b"CONNECT":
            return b"HTTP/1.1 200 OK\r\n\r\n"
        head = b"HTTP/1.1 101 Switching Protocols\r\nconnection: Upgrade\r\nupgrade: %b\r\n" % message.upgrade
        if message.upgrade == websocket.WEBSOCKET:
            key = message.head.value(websocket.KEY) or b""
            head += b"%b: %b\r\n" % (websocket.ACCEPT, websocket.accept_value(key))
        return head + encoded[encoded.index(b"\r\n") + 2 :] + b"\r\n"

    def _on_response_end(self) -> None:
        self.response_done = True
        if self.tunnel:
            if self.receiving and self.aio.can_write_eof():
                self.aio.write_eof()
            else:
                self.flush_and_close()
        elif self.awaits_continue:  # the body is not wanted any more, and may never come
            self._end_exchange()
            self._lingering_close()

    def _on_eof_in_request(self) -> None:
        if not self.tunnel:
            if exchange := self.streams.get(self.sid):
                self._on_cancelled(cast(Exchange, exchange), ErrorCode.CANCEL)
            self._end_exchange()
            self._abort_if_cut()
            self.flush_and_close()
            return
        self.receiving = False
        self._forward_data(b"", END_STREAM)
        if self.response_done:
            self.flush_and_close()

    def _finish_request(self) -> None:
        if self.is_last_request:
            if self.reader.unread_bytes():
                self._lingering_close()
            else:
                self.flush_and_close()
        self.message = None
        self.head_sent = False
        self.waited_s = 0

    def _translate_reset(self, code: int, parts: list[bytes]) -> None:
        if self.response_done:
            self._process_input()
            return
        if self.head_sent or self.tunnel:
            self._write_and_abort(parts)
            return
        status, reason = _RESET_STATUS.get(code, (502, "upstream_reset"))
        if code not in _RESET_STATUS:
            self.report(reason, problem=f"the instance reset the request with HTTP/2 error {code}")
        self._send_error(status, reason, "the request was not served")

    def _write_and_abort(self, parts: list[bytes]) -> None:
        if parts:
            self.aio.write(b"".join(parts))
        self.abort()

    def _abort_if_cut(self) -> None:
        """Comes before a close, whose FIN or close_notify would complete an unfinished response."""
        if self.until_close and not self.response_done:
            self.abort()

    def abort(self) -> None:
        self.until_close = False  # an abort empties the write buffer, which must not pass for its delivery
        super().abort()

    # --- ends ----------------------------------------------------------------------------------------

    def is_tcp_tunnel(self, exchange: Exchange) -> bool:
        """Whether a CONNECT tunnel is open. Until then, a forward proxy's client awaits an HTTP response."""
        return self.tunnel and super().is_tcp_tunnel(exchange)

    def has_caller_closed(self, tunnel: Exchange) -> bool:
        """Whether the caller has closed. A local caller that has only half-closed counts as still there."""
        return self.got_eof and not (self.manager.is_local and is_peer_reading(self.aio))

    def drain(self) -> None:
        """Closes after the next response. Closing now could lose a request (RFC 9112 section 9.6)."""
        if self.closing or self.draining:
            return
        self.draining = DRAIN_ANNOUNCED
        self.waited_s = 0
        if self.message is not None and not self.head_sent:
            self.is_last_request = True

    def send_final_goaway(self) -> None:
        """Does nothing, because HTTP/1.1 has no second GOAWAY."""

    def close_idle(self) -> None:
        self.flush_and_close()

    def on_tick(self) -> None:
        self.waited_s += 1
        if self.got_eof and not self.tunnel and not is_peer_reading(self.aio):
            self.abort()  # the half-closed caller has gone
        elif self.message is None:
            if self.draining and not self.reader.unread_bytes() and self.waited_s > DRAIN_IDLE_S:
                self.flush_and_close()
        elif self.awaits_continue and not self.head_sent and self.waited_s > CONTINUE_S:
            self.awaits_continue = False
            self.write(_CONTINUE)
        elif self.message.upgrade and not self.head_sent and not self._can_upgrade(self.message):
            self._end_request()  # we now know that the next hop cannot upgrade

    def resume_writing(self) -> None:
        if self.until_close and self.response_done:
            fin_once_written(self.aio)
        super().resume_writing()
        self._open_windows()
