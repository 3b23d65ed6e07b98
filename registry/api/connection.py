"""Limits on HTTP connections.

aiohttp limits the size of a request head and the life of an idle connection. This module limits the number
of connections, the time to send a head, and the time to read a response. One task checks all connections
every other second, so a request needs no timer.
"""

import asyncio
import logging
import re
import socket
import sys
from collections.abc import Awaitable, Callable
from typing import Any, cast

from aiohttp import HttpVersion11, StreamReader, web
from aiohttp.http import HttpProcessingError

from weft.kernel.aio import Tasks, next_tick

from ..limits import settings as bounds
from ..limits.guard import Limits
from ..limits.refusals import Limit
from ..limits.source import rate_limit_key

SWEEP_S = 2.0
_RETRANSMITS_AT = 2  # the offset of tcpi_retransmits: the time-outs since the last acknowledgement
_ACKED_AT = 120  # the offset of tcpi_bytes_acked (64 bits)
_NOT_SENT_AT = 144  # the offset of tcpi_notsent_bytes (32 bits)
TOO_MANY_CONNECTIONS = b"HTTP/1.1 429 Too Many Requests\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
_WRITES = b"PUT /", b"POST /", b"DELETE /"
_TYPE_TWICE = re.compile(rb"(\r\nContent-Type:[^\r]*\r\n)Content-Type(?=:)", re.IGNORECASE)

Handler = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]


def _redact_parser_error(record: logging.LogRecord) -> bool:
    """Removes the parser's error from a log record. It quotes the bad line, which may hold a token."""
    error = record.exc_info[1] if record.exc_info else None
    if isinstance(error, HttpProcessingError):
        record.msg = f"{record.msg}: malformed request ({type(error).__name__})"
        record.exc_info = None
    return True


logging.getLogger("aiohttp.server").addFilter(_redact_parser_error)


def _dedupe_content_type(data: bytes) -> bytes:
    """Returns the bytes of a request with a second Content-Type header renamed.

    Terraform's Consul provider sends Content-Type twice, and aiohttp has no setting to allow that. As in
    Consul, the first counts. The new name has the same length, so that no request boundary moves.
    """
    twice = _TYPE_TWICE.search(data, 0, data.find(b"\r\n\r\n") + 2) if data.startswith(_WRITES) else None
    return data[: twice.end(1)] + b"X-Duplicated" + data[twice.end() :] if twice else data


class Connection(asyncio.Protocol):
    """Passes a transport's events to aiohttp's protocol, and tracks the client's progress."""

    transport: asyncio.Transport

    def __init__(self, connections: Connections, http: asyncio.Protocol) -> None:
        self._connections = connections
        self._http = http
        self._loop = asyncio.get_running_loop()
        self._is_accepted = False
        self._is_tls = False
        self._is_writing_paused = False
        self._request: web.BaseRequest | None = None  # set while the handler runs
        self._last_body: StreamReader | None = None
        self._head_since: float | None = None  # when the first byte of the next request arrived
        self._swept_at = 0.0
        self._acked = 0  # bytes that the client had acknowledged at the last sweep
        self._due_at: float | None = None  # the client must read more by this time
        self.source = ""  # empty for Unix sockets

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        peer = transport.get_extra_info("peername")
        self.source = rate_limit_key(peer[0]) if peer else ""
        self._is_tls = transport.get_extra_info("sslcontext") is not None
        self._is_accepted = self._connections.try_add(self)
        if self._is_accepted:
            self._http.connection_made(transport)
        else:
            self.transport.write(TOO_MANY_CONNECTIONS)
            self.transport.close()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._is_accepted:
            self._connections.remove(self)
            self._http.connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        if self._is_accepted:
            if self._head_since is None and self._expects_new_request():
                self._head_since = self._loop.time()
                data = _dedupe_content_type(data)
            self._http.data_received(data)

    def eof_received(self) -> bool | None:
        return self._http.eof_received()

    def pause_writing(self) -> None:
        self._is_writing_paused = True
        self._http.pause_writing()

    def resume_writing(self) -> None:
        self._is_writing_paused = False
        self._http.resume_writing()

    def begin_request(self, request: web.BaseRequest) -> None:
        self._request = request
        self._last_body = request.content
        self._head_since = None
        if request.headers.get("Expect", "").lower() == "100-continue" and request.version == HttpVersion11:
            self.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")  # `web.Server` does not send it

    def end_request(self) -> None:
        self._request = None

    def _expects_new_request(self) -> bool:
        """Whether the next bytes from the client begin a new request. A finished handler is not enough:
        aiohttp may still be writing the response or discarding an unread body."""
        is_busy = self._request is not None or self._is_writing_paused
        return not is_busy and (self._last_body is None or self._last_body.is_eof())

    def exceeded_timeout(self, now: float) -> Limit | None:
        since = self._head_since
        swept_at = self._swept_at
        self._swept_at = now
        # A request head begun since the last sweep is not late: a stalled loop may not have parsed it yet.
        is_late = since is not None and since < swept_at and now - since > bounds.HEAD_TIMEOUT_S
        if is_late and not self.transport.is_closing():
            return Limit.SLOW_HEAD
        return Limit.SLOW_READER if self._is_reader_stalled(now) else None

    def _is_reader_stalled(self, now: float) -> bool:
        sock = self.transport.get_extra_info("socket")  # None if a TLS transport has just closed
        if sock is None or sock.family == socket.AF_UNIX:  # only TCP reports the client's progress
            return False
        may_owe = (
            self._is_writing_paused or self.transport.is_closing() or self.transport.get_write_buffer_size()
        )
        # With TLS, always ask the kernel: the TLS transport hides the TCP transport's write buffer.
        if not may_owe and not self._is_tls:
            self._due_at = None
            return False
        acked, unsent = tcp_send_progress(self.transport)
        if not may_owe and not unsent:
            self._due_at = None
            return False
        if self._due_at is None:
            self._acked = 0
            self._due_at = now + bounds.STALL_S
        self._acked, self._due_at = acked, extend_deadline(self._due_at, acked - self._acked, now)
        if now >= self._due_at:
            if (unsent or self.transport.get_write_buffer_size()) and not _is_unreachable(self.transport):
                return True
            self.abort()  # the client's machine is gone, or it has the whole response but does not close
        return False

    @property
    def is_blocking_query(self) -> bool:
        request = self._request
        if request is None or request.method != "GET":
            return False
        return "index" in request.query or "hash" in request.query

    def abort(self) -> None:
        self.transport.abort()


def extend_deadline(due_at: float, taken_bytes: int, now: float) -> float:
    """Returns the deadline `due_at`, extended in proportion to the bytes that the client has acknowledged. A
    client may save up some time, because TCP reports progress only every 100 KiB or more."""
    return min(due_at + taken_bytes / bounds.READ_BYTES_PER_S_MIN, now + bounds.STALLS_SAVED * bounds.STALL_S)


def tcp_send_progress(transport: asyncio.Transport) -> tuple[int, int]:
    """Returns the total of acknowledged bytes, and the kernel's unsent bytes. Needs Linux 4.6 or later."""
    info = _tcp_info(transport)
    acked = info[_ACKED_AT : _ACKED_AT + 8]
    not_sent = info[_NOT_SENT_AT:]
    return int.from_bytes(acked, sys.byteorder), int.from_bytes(not_sent, sys.byteorder)


def _is_unreachable(transport: asyncio.Transport) -> bool:
    """Whether the client seems unreachable, because the kernel is retransmitting TCP segments to it.

    A client that merely does not read still acknowledges what it gets.
    """
    return _tcp_info(transport)[_RETRANSMITS_AT] > 0


def _tcp_info(transport: asyncio.Transport) -> bytes:
    handle = transport.get_extra_info("socket").fileno()
    if handle < 0:
        return bytes(_NOT_SENT_AT + 4)  # the socket has just closed
    kernel = socket.socket(socket.AF_INET, socket.SOCK_STREAM, fileno=handle)
    try:
        return kernel.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _NOT_SENT_AT + 4)
    finally:
        kernel.detach()


class Connections:
    """The protocol factory of HTTP listeners. `options` go to aiohttp's `web.Server`."""

    def __init__(self, handler: Handler, limits: Limits, **options: Any) -> None:
        self._handler = handler
        self._server = web.Server(self._handle, **options)
        self._limits = limits
        self._open: dict[asyncio.Transport | None, Connection] = {}
        self._tasks = Tasks()

    def start(self) -> None:
        self._tasks.spawn_loop(self._evict_slow_clients, "slow HTTP clients")

    async def stop(self) -> None:
        """Stops checking connections, and aborts those that wait in a blocking query.

        Such queries would only hold up the shutdown, and their clients ask again.
        """
        for connection in list(self._open.values()):
            if connection.is_blocking_query:
                connection.abort()
        await self._tasks.close()

    def pre_shutdown(self) -> None:
        self._server.pre_shutdown()

    async def shutdown(self, within_s: float) -> None:
        await self._server.shutdown(within_s)

    def __call__(self) -> Connection:
        return Connection(self, self._server())

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        connection = self._open.get(request.transport)
        if connection is None:  # the connection has closed already
            return await self._handler(request)
        connection.begin_request(request)
        try:
            return await self._handler(request)
        finally:
            connection.end_request()

    def try_add(self, connection: Connection) -> bool:
        if limit := self._limits.connections.acquire(connection.source):
            self._limits.record_refusal(limit, connection.source)
            return False
        self._open[connection.transport] = connection
        return True

    def remove(self, connection: Connection) -> None:
        del self._open[connection.transport]
        self._limits.connections.release(connection.source)

    async def _evict_slow_clients(self) -> None:
        while True:
            await next_tick(SWEEP_S)
            now = asyncio.get_running_loop().time()
            for connection in list(self._open.values()):
                if limit := connection.exceeded_timeout(now):
                    self._limits.record_refusal(limit, connection.source)
                    connection.abort()
