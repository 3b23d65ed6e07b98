"""One HTTP connection, with the patience that we have for its client.

aiohttp bounds what a head and a body may hold, and how long an idle connection stays. This adds how many
there may be, and how long a head may take to arrive and an answer to be taken: a sweep over all connections,
every other second, costs a request nothing. It also offers each parsed request to a `Shortcut`, before
aiohttp's task sees it.
"""

import asyncio
import socket
import sys
from collections.abc import Callable
from typing import Any, Protocol, cast

from aiohttp import web
from aiohttp.http import RawRequestMessage
from aiohttp.web_protocol import RequestHandler

from weft.kernel.aio import Tasks

from ..limits import settings as bounds
from ..limits.guard import Limits
from ..limits.refusals import Limit
from ..limits.source import source_of
from .repeated_reads import Done

SWEEP_S = 2.0
_ACKED_AT, _NOT_SENT_AT = 120, 144  # offsets of tcpi_bytes_acked (64 bits) and tcpi_notsent_bytes (32)
FULL = b"HTTP/1.1 429 Too Many Requests\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"


class Shortcut(Protocol):
    """Answers some requests that have no body."""

    def answer(self, message: RawRequestMessage, is_tls: bool, done: Done) -> None: ...


class Connection(RequestHandler):
    """`source` is "" until it has a place, and for Unix sockets."""

    __slots__ = (
        "_connections",
        "_due_at",
        "_early",
        "_head_since",
        "_is_tls",
        "_place",
        "_sent",
        "_wire",
        "source",
    )

    def __init__(self, connections: "Connections", *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._connections = connections
        self._wire: asyncio.Transport | None = None  # ours to the end; aiohttp forgets it when it closes
        self._early = b""  # came between a response and the moment that aiohttp's task waits again
        self._place = self._is_tls = False
        self._head_since: float | None = None  # when the first byte of a head came that is not whole
        self._sent = 0  # bytes that the client had taken at the last sweep
        self._due_at: float | None = None  # when the client must have taken more
        self.source = ""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._wire = cast(asyncio.Transport, transport)
        peer = transport.get_extra_info("peername")
        self.source = source_of(peer[0]) if peer else ""
        self._is_tls = transport.get_extra_info("sslcontext") is not None
        if not self._connections.take(self):
            self._wire.write(FULL)
            self._wire.close()
            return
        self._place = True
        super().connection_made(transport)

    def connection_lost(self, exc: BaseException | None) -> None:
        if self._place:
            self._connections.drop(self)
            super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        if not self._place:
            return
        if self._early:
            self._early += data
        elif self._waiter is None and not self._request_in_progress and data.startswith(b"GET "):
            self._early = data
            self._loop.call_soon(self._parse_early)
        else:
            self._parse(data)

    def _parse_early(self) -> None:
        data, self._early = self._early, b""
        self._parse(data)

    def _parse(self, data: bytes) -> None:
        # aiohttp's task sleeps on `_waiter` between requests. It is hidden here, so the parser only queues.
        waiter, self._waiter = self._waiter, None
        is_idle = waiter is not None and not waiter.done() and not self._messages
        try:
            super().data_received(data)
        finally:
            self._waiter = waiter
        if not is_idle:
            self._head_since = None
        elif self._messages:
            self._head_since = None
            self._offer()
        elif self._head_since is None:
            self._head_since = self._loop.time()

    def _offer(self) -> None:
        """aiohttp keeps the first request, which starts its idle timer, and clients that read slowly."""
        message, payload = self._messages[0]
        shortcut = self._connections.shortcut
        is_plain = payload.is_eof() and len(self._messages) == 1 and self._request_count > 1
        if shortcut and isinstance(message, RawRequestMessage) and is_plain and not self._paused:
            self._next_keepalive_close_time = self._loop.time() + self._keepalive_timeout
            shortcut.answer(message, self._is_tls, self._answered)
        else:
            self._answered(None)

    def _answered(self, response: bytes | None) -> None:
        """Sends the response to the first request of the queue, and wakes aiohttp's task for the rest."""
        if self.transport is None or self.transport.is_closing():
            return
        if response is not None:
            self._messages.popleft()
            parser = getattr(self, "_parser", None)  # aiohttp 3.12 has another name for it
            if consumed := getattr(parser, "message_consumed", None):  # newer parsers count the queue
                consumed()
            self.transport.write(response)
        if self._messages and self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def overdue(self, now: float) -> Limit | None:
        """What this client has taken too long for."""
        if self._head_since is not None and now - self._head_since > bounds.HEAD_TIMEOUT_S:
            return Limit.SLOW_HEAD
        return Limit.SLOW_READER if self._stalls(now) else None

    def _stalls(self, now: float) -> bool:
        """Whether response bytes are pending and the client reads them too slowly."""
        assert self._wire is not None
        held = self._wire.get_extra_info("socket")  # None if a TLS transport has just closed
        if held is None or held.family == socket.AF_UNIX:  # only TCP reports the client's progress
            return False
        may_owe = self._paused or self._wire.is_closing() or self._wire.get_write_buffer_size()
        if not may_owe and not self._is_tls:  # a TLS transport hides the buffer below it
            self._due_at = None
            return False
        sent, waits = progress(self._wire)
        if not may_owe and not waits:
            self._due_at = None
            return False
        if self._due_at is None:
            self._sent, self._due_at = 0, now + bounds.STALL_S
        self._sent, self._due_at = sent, extended(self._due_at, sent - self._sent, now)
        if now >= self._due_at:
            if waits or self._wire.get_write_buffer_size():
                return True
            self.abort()  # the client has the whole response, but does not close
        return False

    @property
    def is_parked(self) -> bool:
        """Whether the connection serves a blocking query."""
        request = self._current_request
        if request is None or request.method != "GET":
            return False
        return "index" in request.query or "hash" in request.query

    def abort(self) -> None:
        assert self._wire is not None
        self._wire.abort()


def extended(due_at: float, taken_bytes: int, now: float) -> float:
    """Extends the deadline for acknowledged bytes. TCP reports progress in steps of 100 KiB or more."""
    return min(due_at + taken_bytes / bounds.READ_BYTES_PER_S_MIN, now + bounds.STALLS_SAVED * bounds.STALL_S)


def progress(wire: asyncio.Transport) -> tuple[int, int]:
    """Returns the total of acknowledged bytes, and the kernel's unsent bytes. Needs Linux 4.6 or later."""
    handle = wire.get_extra_info("socket").fileno()
    if handle < 0:
        return 0, 0  # the socket has just closed
    kernel = socket.socket(socket.AF_INET, socket.SOCK_STREAM, fileno=handle)
    try:
        info = kernel.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _NOT_SENT_AT + 4)
    finally:
        kernel.detach()
    acked, not_sent = info[_ACKED_AT : _ACKED_AT + 8], info[_NOT_SENT_AT:]
    return int.from_bytes(acked, sys.byteorder), int.from_bytes(not_sent, sys.byteorder)


class Connections(web.Server):
    """All of a server's, on every port; makes them for the event loop. `sweep` has to run."""

    def __init__(
        self,
        handler: Callable[..., Any],
        limits: Limits,
        shortcut: Shortcut | None = None,
        **options: Any,
    ) -> None:
        super().__init__(handler, **options)
        self.shortcut = shortcut
        self._limits = limits
        self._open: set[Connection] = set()
        self._tasks = Tasks()

    def begin(self) -> None:
        self._tasks.spawn(self._sweep(), "slow HTTP clients")

    async def end(self) -> None:
        """Drops blocking queries, which would only hold up the shutdown. Their clients ask again."""
        for connection in list(self._open):
            if connection.is_parked:
                connection.abort()
        await self._tasks.close()

    def __call__(self) -> RequestHandler:
        return Connection(self, self, loop=self._loop, **self._kwargs)

    def take(self, connection: Connection) -> bool:
        """Registers the connection. Returns False if a connection limit is reached."""
        if limit := self._limits.connections.enter(connection.source):
            self._limits.refused(limit, connection.source)
            return False
        self._open.add(connection)
        return True

    def drop(self, connection: Connection) -> None:
        self._open.discard(connection)
        self._limits.connections.leave(connection.source)

    async def _sweep(self) -> None:
        while True:
            await asyncio.sleep(SWEEP_S)
            now = self._loop.time()
            for connection in list(self._open):
                if limit := connection.overdue(now):
                    self._limits.refused(limit, connection.source)
                    connection.abort()
