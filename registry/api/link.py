"""The server's end of the WebSockets ("links") on which agents forward API requests.

A link grants no rights. Each request has the peer address of the request that opened the link.
It passes the same guards, limits and audit as any other request.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, nullcontext, suppress
from typing import cast

import structlog
from aiohttp import WSMsgType, web
from msgspec import DecodeError
from multidict import CIMultiDict
from yarl import URL

from weft.kernel.aio import Tasks, run_until_first

from ..catalog.acl_rules import WATCH_ACL
from ..catalog.state import State
from ..catalog.tables.acl_tokens import ANONYMOUS_SECRET
from ..errors import NotReady
from ..identity.authenticator import resolve_caller
from ..identity.errors import TokenUnknown
from ..limits.refusals import Limit
from ..limits.source import rate_limit_key
from . import link_frames as frames
from .http.errors import BadRequest
from .http.handling import Dependencies
from .http.origin import is_local_request
from .http.request import BufferedRequest
from .http.respond import Reply, compress_reply, error_reply, response_headers
from .link_frames import (
    PART_BYTES,
    WINDOW_BYTES,
    Cancel,
    Credit,
    Outbox,
    Part,
    RequestFrame,
    ResponseFrame,
    encode,
)

log = structlog.get_logger(__name__)

IDLE_TIMEOUT_S = 30.0  # a link closes after one such period of silence; an agent pings every second
CREDIT_S = 120.0  # how long a response waits for flow-control credit; an agent's slowest client takes 16 s
CLOSE_S = 0.5  # the wait for the agent's WebSocket close frame
TOKENS_EVERY_S = 0.5  # the pause between searches for blocking queries whose token was deleted
TARGET_CHARS_MAX = 32 * 1024  # longest path and query; twice the limit that an agent sets for its clients
HEADERS_MAX = 160  # per request; an agent accepts 128 from its client, and adds a few

Serve = Callable[[BufferedRequest], Awaitable[Reply]]
"""Answers a request whose body has arrived."""


class Links:
    def __init__(self, parts: Dependencies, serve: Serve) -> None:
        self.parts = parts
        self.serve = serve
        self._open: set[_Link] = set()
        self._none_open = asyncio.Event()
        self._is_leaving = False
        self._tasks = Tasks()

    def start(self) -> None:
        self._tasks.spawn_loop(self._watch_tokens, "tokens of blocking queries")

    async def accept(self, request: web.BaseRequest) -> web.StreamResponse | None:
        """Serves a link until it ends. Returns None if the request does not open a link.

        A link through a proxy is refused, because its requests would lack the proxy's headers.
        """
        socket = web.WebSocketResponse(
            timeout=CLOSE_S,
            protocols=(frames.PROTOCOL,),
            compress=False,
            max_msg_size=frames.MESSAGE_BYTES_MAX,
        )
        is_direct = is_local_request("127.0.0.1", request.headers)
        if self._is_leaving or not is_direct or not socket.can_prepare(request).protocol:
            return None
        await socket.prepare(request)
        link = _Link(self, request, socket)
        self._open.add(link)
        self._none_open.clear()
        try:
            await link.run()
        finally:
            self._open.discard(link)
            if not self._open:
                self._none_open.set()
        return socket

    async def close(self, within_s: float) -> None:
        """Asks the agents to disconnect. Each agent first waits for the responses to its writes."""
        self._is_leaving = True
        await self._tasks.close()
        for link in self._open:
            link.drain()
        with suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                while self._open:
                    await self._none_open.wait()
        for link in self._open:
            link.abort()

    async def _watch_tokens(self) -> None:
        """Ends a blocking query as soon as its token is deleted. An agent may share it among many clients."""
        index = 0  # after a restart of this loop, a token may have been deleted already
        with suppress(NotReady):  # raised when the Raft log closes
            while True:
                await self.parts.log.wait((WATCH_ACL,), index, 3600.0)
                state = self.parts.log.view()
                is_valid = dict[str, bool]()
                for link in self._open:
                    for carried in link.blocking_queries():
                        if carried.secret not in is_valid:
                            is_valid[carried.secret] = self._is_token_valid(state, carried.secret)
                        if not is_valid[carried.secret]:
                            link.reauthorize(carried)
                index = state.index
                del state
                await asyncio.sleep(TOKENS_EVERY_S)

    def _is_token_valid(self, state: State, secret: str) -> bool:
        try:
            resolve_caller(self.parts.callers, state, secret)
        except TokenUnknown:
            return False
        return True


class _Stream:
    """One request on an agent's link. `secret` is the token of a waiting blocking query, and "" otherwise."""

    __slots__ = ("credit", "credited", "id", "request", "secret", "task")

    def __init__(self, number: int, request: BufferedRequest, secret: str = "") -> None:
        self.id = number
        self.request = request
        self.secret = secret
        self.credit = WINDOW_BYTES
        self.credited: asyncio.Event | None = None
        self.task: asyncio.Task[None] | None = None


class _Link:
    """One agent's link. Each running request counts as one connection against the limits."""

    def __init__(self, links: Links, opening: web.BaseRequest, socket: web.WebSocketResponse) -> None:
        self._links = links
        self._parts = links.parts
        self._opening = opening
        self._socket = socket
        self._host = opening.headers.get("Host", "")
        self._source = rate_limit_key(opening.remote or "")
        self._outbox = Outbox()
        self._running: dict[int, _Stream] = {}
        self._is_leaving = False
        self._has_heard = True  # in the current period of IDLE_TIMEOUT_S
        self._tasks = Tasks()

    async def run(self) -> None:
        self._send_pong()
        try:
            await run_until_first(
                self._read_frames(), self._outbox.run(self._socket.send_bytes), self._await_silence()
            )
        finally:
            for carried in list(self._running.values()):
                self._finish_request(carried)
            await self._tasks.close()

    def drain(self) -> None:
        self._is_leaving = True
        self._outbox.put(encode(frames.GoAway()))

    def abort(self) -> None:
        if transport := self._opening.transport:
            transport.abort()

    def blocking_queries(self) -> list[_Stream]:
        return [exchange for exchange in self._running.values() if exchange.secret]

    def reauthorize(self, carried: _Stream) -> None:
        """Restarts a request whose token was deleted, so that the normal checks refuse and audit it."""
        if carried.task:
            carried.task.cancel()
            again = self._running[carried.id] = _Stream(carried.id, carried.request)
            self._spawn(again)

    async def _await_silence(self) -> None:
        """A timeout for each message would cost a small request a twentieth of its time."""
        while self._has_heard:
            self._has_heard = False
            await asyncio.sleep(IDLE_TIMEOUT_S)

    async def _read_frames(self) -> None:
        with suppress(DecodeError, UnicodeDecodeError):
            while (message := await self._socket.receive()).type is WSMsgType.BINARY:
                self._has_heard = True
                for frame in frames.FROM_AGENT.decode(message.data):
                    if isinstance(frame, RequestFrame) and frame.id in self._running:
                        return
                    self._on_frame(frame)
                if self._outbox.is_full:
                    await self._outbox.wait_for_space()

    def _on_frame(self, frame: frames.Frame) -> None:
        if isinstance(frame, RequestFrame):
            if self._is_leaving:
                self._outbox.put(encode(frames.Declined(frame.id)))
            else:
                self._start_request(frame)
        elif isinstance(frame, Cancel):
            if carried := self._running.get(frame.id):
                self._finish_request(carried)
                if carried.task:
                    carried.task.cancel()
        elif isinstance(frame, Credit):
            if (carried := self._running.get(frame.id)) and carried.credited:
                carried.credit = min(carried.credit + frame.size, WINDOW_BYTES)
                carried.credited.set()
        else:
            self._send_pong()

    def _send_pong(self) -> None:
        cluster = self._parts.log.view().cluster
        pong = frames.Pong(self._parts.server.admission.lag_s(), cluster.trust_domain if cluster else "")
        self._outbox.put(encode(pong))

    def _start_request(self, ask: RequestFrame) -> None:
        try:
            request = self._parse_request(ask)
        except BadRequest as error:
            reply = error_reply(error)
            response = ResponseFrame(ask.id, reply.status, response_headers(reply, ""), reply.body, True)
            self._outbox.put(encode(response))
            return
        if limit := self._parts.limits.connections.acquire(self._source):
            self._parts.limits.record_refusal(limit, self._source)
            self._outbox.put(encode(ResponseFrame(ask.id, 429, {}, b"", True)))
            return
        blocks = ask.method == "GET" and "index=" in ask.target
        secret = (request.headers.get("X-Consul-Token") or ANONYMOUS_SECRET) if blocks else ""
        carried = self._running[ask.id] = _Stream(ask.id, request, secret)
        self._spawn(carried)

    def _finish_request(self, carried: _Stream) -> None:
        if self._running.get(carried.id) is carried:
            del self._running[carried.id]
            self._parts.limits.connections.release(self._source)

    def _spawn(self, carried: _Stream) -> None:
        carried.task = self._tasks.spawn_now(self._serve_request(carried), "link request")

    async def _serve_request(self, carried: _Stream) -> None:
        try:
            reply = await self._links.serve(carried.request)
            carried.secret = ""
            await self._send_response(carried, reply)
        except Exception as error:
            if not isinstance(error, ConnectionResetError):
                log.error("request failed", exc_info=error)
            self._outbox.put(encode(frames.Reset(carried.id)))
        finally:
            self._finish_request(carried)

    async def _send_response(self, carried: _Stream, reply: Reply) -> None:
        request = carried.request
        reply = compress_reply(reply, request.headers.get("Accept-Encoding", ""))
        policy = self._parts.default_policy if request.path.startswith("/v1/") else ""
        headers = response_headers(reply, policy)
        if reply.stream:
            with reply.file or nullcontext():
                async with aclosing(cast(AsyncGenerator[bytes], reply.stream)) as stream:
                    self._outbox.put(encode(ResponseFrame(carried.id, reply.status, headers, b"", False)))
                    async for block in stream:
                        await self._send_body(carried, block)
        elif len(reply.body) > PART_BYTES:
            headers["Content-Length"] = str(len(reply.body))
            self._outbox.put(encode(ResponseFrame(carried.id, reply.status, headers, b"", False)))
            await self._send_body(carried, reply.body)
        else:
            if self._outbox.is_full:
                await self._outbox.wait_for_space()
            self._outbox.put(encode(ResponseFrame(carried.id, reply.status, headers, reply.body, True)))
            return
        self._outbox.put(encode(Part(carried.id, b"")))

    def _parse_request(self, ask: RequestFrame) -> BufferedRequest:
        """Builds an HTTP request from the frame, splitting the URL as aiohttp does. Raises BadRequest."""
        if len(ask.target) > TARGET_CHARS_MAX or len(ask.headers) > HEADERS_MAX:
            raise BadRequest("Invalid request: its target is too long, or it has too many headers")
        if not ask.target.startswith("/") or not ask.method.isidentifier() or len(ask.method) > 16:
            raise BadRequest("Invalid request: it must have a method and a path")
        path, _, query = ask.target.partition("#")[0].partition("?")
        headers = CIMultiDict(ask.headers)
        headers["Host"] = self._host
        url = URL.build(path=path, query_string=query, encoded=True)
        return BufferedRequest(self._opening, ask.method, url, headers, ask.body)

    async def _send_body(self, carried: _Stream, block: bytes) -> None:
        """Sends the block in parts as the agent grants credit. Raises ConnectionResetError."""
        credited = carried.credited = carried.credited or asyncio.Event()
        for begin in range(0, len(block), PART_BYTES):
            part = block[begin : begin + PART_BYTES]
            if carried.credit < len(part):
                try:
                    async with asyncio.timeout(CREDIT_S):
                        while carried.credit < len(part):
                            credited.clear()
                            await credited.wait()
                except TimeoutError:
                    self._parts.limits.record_refusal(Limit.SLOW_READER, self._source)
                    raise ConnectionResetError("the agent stopped reading the response") from None
            await self._outbox.wait_for_space()
            carried.credit -= len(part)
            self._outbox.put(encode(Part(carried.id, part)))
