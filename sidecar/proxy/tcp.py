# Hot path: bench/switch.py
"""Proxies opaque TCP. Each connection becomes one CONNECT stream (RFC 9113 section 8.5).

The stream uses the pooled mTLS connection, so identity and intentions are checked before a byte reaches the
application. Flow control applies as usual. A half-close becomes END_STREAM, and a reset RST_STREAM.

The caller's sidecar times each *wait*, from the client's latest bytes to the server's next ones. So a
greeting, a pushed message, an idle connection and an upload that still flows are no waits.
"""

import asyncio
from bisect import bisect_left
from typing import TYPE_CHECKING, Final, cast

from weft.telemetry.histogram import FINE_BOUNDS_S

from ..h2.block import NO_EXTRA
from ..h2.errors import ErrorCode
from ..h2.fields import request_head, response_head
from ..h2.outbox import NEVER
from ..http1.errors import BadMessage
from ..http1.message import Message
from ..policy import proxy_protocol
from ..policy.proxy_protocol import ENDS, Addresses
from ..policy.tunnels import TunnelCleaner
from ..telemetry.counters import TCP_BYTES
from ..telemetry.stats import CallLabels, Count, Direction, Gauges, Series
from .downstream import DRAIN_ANNOUNCED, Downstream
from .exchange import Exchange, Plan, cancel_upstream
from .http1_downstream import Http1Downstream
from .http1_upstream import Http1Upstream
from .socket_options import reset_at_close

if TYPE_CHECKING:
    from ..h2.outbox import Outbox
    from ..telemetry.stats import Telemetry
    from .connection_manager import ConnectionManager
    from .endpoint import Endpoint
    from .pool import Pool

_OK = Message(response_head(((b":status", b"200"),)), NO_EXTRA, b"1.1")
_UNCOUNTED = Count(())  # stands for the counters of bytes until the call is known
_UNTIMED = Series(CallLabels(Direction.OUTBOUND, "", ""))  # likewise for the waits, and for inbound ones
LONG_WAIT_S: Final[float] = 0.25  # far above a usual query, and below the usual time-outs for locks
OPEN_WAIT_S: Final[float] = 1.0  # an unanswered wait shows from this age on, as an open call does


def byte_counters(telemetry: Telemetry, call: CallLabels) -> tuple[Count, Count]:
    """The counters for bytes from the caller, and for bytes to the caller."""
    labels = (call.direction.value, call.source, call.destination)
    return telemetry.count(TCP_BYTES, *labels, "sent"), telemetry.count(TCP_BYTES, *labels, "received")


def socket_addresses(conn: Downstream) -> Addresses | None:
    if conn.aio is None:
        return None
    client = conn.aio.get_extra_info("peername")
    server = conn.aio.get_extra_info("sockname")
    return (
        Addresses(client[:2], server[:2]) if isinstance(client, tuple) and isinstance(server, tuple) else None
    )


def connect_message(authority: bytes) -> Message:
    message = Message(request_head(((b":method", b"CONNECT"), (b":authority", authority))), NO_EXTRA, b"1.1")
    message.method = b"CONNECT"
    return message


class TcpDownstream(Http1Downstream):
    """A caller's connection whose bytes are forwarded unparsed."""

    __slots__ = ("asked_at", "counted_until", "expects_answers", "read_count", "waits", "write_count")

    def __init__(self, outbox: Outbox, manager: ConnectionManager) -> None:
        super().__init__(outbox, manager)
        self.allows_connect = True
        self.present_until = NEVER  # TCP delivers what a caller has written before it closed
        self.read_count: Count = _UNCOUNTED
        self.write_count: Count = _UNCOUNTED
        self.waits: Series = _UNTIMED
        self.asked_at: float = NEVER  # when the open wait began
        self.counted_until: float = NEVER  # `long_wait_ms` has that wait up to here
        # False once the client has gone on after a long silence. Such bytes need no answer, as with a stream
        # of logs or an acknowledgement, so a later silence proves nothing.
        self.expects_answers = True

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if self.closing:
            return
        reset_at_close(self.aio)
        self.outbox.now = self.outbox.clock()
        self.message = connect_message(self.manager.authority)
        self.sid = 1
        self.last_sid = 1
        self.tunnel = True
        self.receiving = True
        self.reader.start_tunnel()
        self.on_request(1, self.message, 0)
        if self.message.head.plan is not None:
            call = cast(Plan, self.message.head.plan).series.call
            self.read_count, self.write_count = byte_counters(self.manager.telemetry, call)
        exchange = cast("Exchange | None", self.streams.get(self.sid))
        if exchange is not None and exchange.plan.series.call.direction is Direction.OUTBOUND:
            self.waits = self.manager.telemetry.waits(exchange.plan.series.call)
        self.outbox.flush()

    def data_received(self, data: bytes) -> None:
        self.read_count.value += len(data)
        super().data_received(data)
        now: float = self.outbox.now
        if now - self.asked_at >= OPEN_WAIT_S:
            self.expects_answers = False
        self.asked_at = now
        self.counted_until = now

    def write(self, data: bytes) -> None:
        self.write_count.value += len(data)
        super().write(data)
        if data and self.asked_at != NEVER:  # after the write, so that the client does not wait for this
            self._end_wait(self.outbox.now)

    def _end_wait(self, now: float) -> None:
        waited_s: float = now - self.asked_at
        self.asked_at = NEVER
        self.waits.requests += 1
        self.waits.sum_s += waited_s
        self.waits.fine[bisect_left(FINE_BOUNDS_S, waited_s)] += 1
        if waited_s >= LONG_WAIT_S and self.expects_answers:
            self._count_long_wait(now)

    def _count_long_wait(self, now: float) -> None:
        if now > self.counted_until:
            self.waits.long_wait_ms += round((now - self.counted_until) * 1000)
            self.counted_until = now

    def add_open_wait(self, now: float, gauges: Gauges) -> None:
        """Adds the connection's wait, if an answer is due. None is due from a target that has never given
        one, from a server that has closed its side, or to a client that does not read."""
        is_due = self.expects_answers and self.waits.requests > 0 and not (self.response_done or self.paused)
        if is_due and now - self.asked_at >= OPEN_WAIT_S and self.waits is not _UNTIMED:
            self._count_long_wait(now)
            gauges.add_waits(self.waits.call, 1, now - self.asked_at)

    def _write_head(self, encoded: bytes, end: int, parts: list[bytes]) -> None:
        """Opens the tunnel on a 2xx. Any other status resets the connection: that is as near as TCP gets to
        a refusal, and a client would take a plain close for success."""
        self.head_sent = self.until_close = encoded[10:11] == b"2"
        if not self.head_sent:
            self.receiving = False  # or a FIN goes first, because uvloop aborts only in its next turn
            self.abort()

    def _translate_reset(self, code: int, parts: list[bytes]) -> None:
        if self.response_done:
            self.flush_and_close()
        else:
            self._write_and_abort(parts)

    def drain(self) -> None:
        """Only marks the connection as draining, as TCP has no GOAWAY. It may stay until the drain ends."""
        self.draining = DRAIN_ANNOUNCED

    def on_tick(self) -> None:
        """Does nothing: the called service's sidecar enforces the idle time-out."""


class TcpUpstream(Http1Upstream):
    __slots__ = ("cleaner", "early_data", "read_count", "write_count")

    def __init__(self, outbox: Outbox, pool: Pool, endpoint: Endpoint) -> None:
        super().__init__(outbox, pool, endpoint)
        self.cleaner: TunnelCleaner | None = None  # None: the caller's bytes pass unread
        self.early_data = b""
        self.read_count: Count = _UNCOUNTED
        self.write_count: Count = _UNCOUNTED

    def open_stream(self, exchange: Exchange, endpoint: Endpoint) -> None:
        super().open_stream(exchange, endpoint)
        self.write_count, self.read_count = byte_counters(
            exchange.conn.manager.telemetry, exchange.plan.series.call
        )
        self.cleaner = exchange.conn.manager.tunnel_cleaner(exchange.conn)
        self.responded = True
        self._start_tunnel(exchange.peer)
        if self.pool.connector.proxy_protocol:
            named = proxy_protocol.parse_addresses(exchange.block.extra.value(ENDS) or b"")
            super().write(
                proxy_protocol.build_header(
                    self.pool.connector.proxy_protocol, named or socket_addresses(exchange.conn)
                )
            )
        self.on_response(exchange.peer, _OK, 0)
        if self.early_data:
            early, self.early_data = self.early_data, b""
            self.outbox.flush()  # schedule a flush, so the response is not written in the middle of parsing
            self.data_received(early)

    def data_received(self, data: bytes) -> None:
        """Forwards the application's bytes. A greeting that comes before the stream opens is buffered."""
        if self.sid in self.streams:
            self.read_count.value += len(data)
            if self.cleaner is not None:
                self.cleaner.on_reply(data)
            super().data_received(data)
        elif not self.served and not self.closing:
            self.early_data += data

    def write(self, data: bytes) -> None:
        self.write_count.value += len(data)
        self.received_since_tick = True  # a byte in either direction ends the silence
        self.responded = False
        if self.cleaner is not None:
            try:
                data = self.cleaner.clean(data)
            except BadMessage as bad:
                self._refuse(bad.reason)
                return
            if self.cleaner.is_done:
                self.cleaner = None
        super().write(data)

    def _refuse(self, problem: str) -> None:
        stream = self.streams.get(self.sid)
        self.abort()
        if stream is not None:
            exchange = cast(Exchange, stream.peer)
            exchange.conn.report("malformed", problem=problem)
            self._cancel(exchange)
            self.outbox.flush()

    def _cancel(self, exchange: Exchange) -> None:
        cancel_upstream(exchange, ErrorCode.CANCEL)
        exchange.conn.reset_stream(exchange, ErrorCode.CANCEL)

    def _write_head(self, encoded: bytes, end: int, parts: list[bytes]) -> None:
        """Does nothing, because the application must not see the CONNECT."""

    def on_tick(self) -> None:
        stream = self.streams.get(self.sid)
        if stream is None:
            super().on_tick()
            return
        exchange = cast(Exchange, stream.peer)
        if 0 < exchange.conn.manager.tcp_idle_s <= self.silent_s:
            exchange.conn.report("tcp_idle", seconds=self.silent_s, setting="TCPIdleTimeout")
            self._cancel(exchange)
