"""The admin port: `/ready`, `/metrics`, `/config`, `/tap` over HTTP/1.1, on loopback.

asyncio reads the bytes, and the data path's parser reads the head. An HTTP framework would cost 10 MB of
resident memory in every sidecar, for four GETs, and `http.server` 2 MB.
"""

import asyncio
import contextlib
import json
import socket
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractContextManager
from http import HTTPStatus
from types import MappingProxyType
from typing import Any, NamedTuple, Protocol

from weft import __version__
from weft.kernel.addresses import is_loopback, join_host_port, split_authority
from weft.kernel.errors import PortTaken, UsageError, WeftError

from ..config.traffic import Address
from ..http1.errors import BadMessage
from ..http1.heads import read_request
from ..lifecycle.sockets import Sockets
from ..proxy.dates import http_date

HEAD_BYTES_MAX = 16 * 1024  # a scraper's request is below 1 KiB
READ_TIMEOUT_S = 5.0  # the time allowed to receive a request and answer it; loopback needs milliseconds
CONNECTIONS_MAX = 32  # ample for a scraper and a person with curl
POLL_INTERVAL_S = 0.5  # how often a feed checks whether its reader has gone
CLOSE_S = 2.0  # how long shutdown waits for unfinished responses


class Page(NamedTuple):
    status: HTTPStatus
    content_type: str
    body: bytes
    is_gzip: bool = False


def json_page(content: Any, status: HTTPStatus = HTTPStatus.OK) -> Page:
    return Page(status, "application/json", json.dumps(content, indent=2, default=str).encode() + b"\n")


class Feed(Protocol):
    """A streamed response that lasts at most `seconds`."""

    content_type: str
    seconds: float

    async def next(self, wait_s: float) -> bytes:
        """Returns the next chunk, or b"" if nothing arrives within `wait_s`."""


Headers = Mapping[str, str]
"""A request's headers, with names in lower case."""
MakePage = Callable[[Headers], Page | Awaitable[Page]]
Pages = Mapping[str, MakePage]
Feeds = Mapping[str, Callable[[str], AbstractContextManager[Feed]]]
"""Maps a path to a function that opens its feed from the query string. The function may raise WeftError."""


class Admin:
    def __init__(
        self, pages: Pages, feeds: Feeds = MappingProxyType({}), timeout_s: float = READ_TIMEOUT_S
    ) -> None:
        self._timeout_s = timeout_s
        self._pages = pages
        self._feeds = feeds
        self._server: asyncio.Server | None = None
        self._open = 0
        self.closed = asyncio.Event()

    async def start(self, host: str, port: int, sockets: Sockets | None = None) -> str:
        """Starts listening, and returns the bound address as host:port. Raises PortTaken."""
        own = Sockets()
        try:
            listening = (sockets or own).get_or_bind(Address(host, port), copies=1)[0].dup()
        except WeftError as error:
            raise PortTaken(
                f"failed to listen on admin address {join_host_port(host, port)} ({error}); "
                "use another --admin-address"
            ) from error
        own.close()
        bound = listening.getsockname()
        await self.listen(listening)
        return join_host_port(bound[0], bound[1])

    async def listen(self, bound: socket.socket) -> None:
        self._server = await asyncio.start_server(self._serve, sock=bound, limit=HEAD_BYTES_MAX)

    async def close(self) -> None:
        self.closed.set()
        if self._server is not None:
            self._server.close()
            with contextlib.suppress(TimeoutError):  # a stalled client must not delay the exit
                async with asyncio.timeout(CLOSE_S):
                    await self._server.wait_closed()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._open += 1
        try:
            if self._open <= CONNECTIONS_MAX:
                async with asyncio.timeout(self._timeout_s):
                    exchange = _Exchange(await reader.readuntil(b"\r\n\r\n"), self._pages, self._feeds)
                    await exchange.finish_page()
                    if writer.transport.is_closing():  # uvloop raises on a write to a closed transport
                        return
                    writer.write(exchange.response())
                    await writer.drain()
                if exchange.feed is not None:
                    await self._stream_feed(exchange, reader, writer)
        except TimeoutError:
            writer.transport.abort()  # frees the buffered response, which the client is not reading
        except asyncio.IncompleteReadError, asyncio.LimitOverrunError, ConnectionError:
            pass  # the client left or did not speak HTTP
        finally:
            self._open -= 1
            writer.close()

    async def _stream_feed(
        self, exchange: _Exchange, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        assert exchange.feed is not None
        try:
            with exchange.feed(exchange.query) as feed:
                writer.write(exchange.feed_head(feed.content_type))
                async with asyncio.timeout(feed.seconds):
                    while not (self.closed.is_set() or reader.at_eof()):
                        await writer.drain()
                        lines = await feed.next(POLL_INTERVAL_S)
                        if writer.transport.is_closing():  # uvloop raises on a write to a closed transport
                            break
                        writer.write(lines)
        except WeftError as error:
            writer.write(exchange.error_response(error))


class _Exchange:
    """One request and its response, in memory and without a socket."""

    def __init__(self, head: bytes, pages: Pages, feeds: Feeds) -> None:
        self._pages = pages
        self._feeds = feeds
        self._method = ""
        self.feed: Callable[[str], AbstractContextManager[Feed]] | None = None  # set if a feed was requested
        self.query = ""
        try:
            self._page = self._dispatch(head)
        except BadMessage as error:
            self._page = text_page(HTTPStatus.BAD_REQUEST, str(error))

    async def finish_page(self) -> None:
        if isinstance(self._page, Awaitable):
            self._page = await self._page

    def response(self) -> bytes:
        """Returns the whole response, or nothing for a feed. Await `finish_page` first."""
        return self._encode_page(self._page) if isinstance(self._page, Page) else b""

    def feed_head(self, content_type: str) -> bytes:
        """Returns a feed's response head. The body ends when the connection closes."""
        return _format_head(HTTPStatus.OK, content_type)

    def error_response(self, error: WeftError) -> bytes:
        status = HTTPStatus.BAD_REQUEST if isinstance(error, UsageError) else HTTPStatus.SERVICE_UNAVAILABLE
        return self._encode_page(text_page(status, str(error)))

    def _dispatch(self, head: bytes) -> Page | Awaitable[Page] | None:
        method, target, _version, fields = read_request(head)
        self._method = method.decode()
        headers = {name.decode("latin-1").lower(): value.decode("latin-1") for name, value in fields}
        if self._method not in ("GET", "HEAD"):
            return text_page(HTTPStatus.METHOD_NOT_ALLOWED, "use GET")
        if not is_loopback(split_authority(headers.get("host", ""))[0]):
            # Guards against DNS rebinding, in which a browser sends the attacker's domain as Host.
            return text_page(HTTPStatus.MISDIRECTED_REQUEST, "use a loopback address as host")
        path, _, self.query = target.decode("latin-1").partition("?")
        path = "/" + path.lstrip("/")  # a script may append a path to a URL that ends in a slash
        if make := self._pages.get(path):
            return make(headers)
        if path in self._feeds and self._method == "GET":
            self.feed = self._feeds[path]
            return None
        paths = ", ".join(sorted((*self._pages, *self._feeds)))
        return text_page(HTTPStatus.NOT_FOUND, f"valid paths: {paths}")

    def _encode_page(self, page: Page) -> bytes:
        encoding = ["Content-Encoding: gzip"] if page.is_gzip else []
        head = _format_head(page.status, page.content_type, *encoding, f"Content-Length: {len(page.body)}")
        return head if self._method == "HEAD" else head + page.body


def _format_head(status: HTTPStatus, content_type: str, *fields: str) -> bytes:
    lines = (
        f"HTTP/1.1 {status:d} {HTTPStatus(status).phrase}",
        f"Server: weft/{__version__}",
        f"Date: {http_date().decode()}",
        f"Content-Type: {content_type}",
        *fields,
        "Connection: close",
    )
    return "\r\n".join((*lines, "", "")).encode()


def text_page(status: HTTPStatus, message: str) -> Page:
    return Page(status, "text/plain; charset=utf-8", message.encode() + b"\n")
