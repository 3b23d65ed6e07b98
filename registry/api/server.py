"""The HTTP server. It takes each request through limits, guards, its handler and the audit log.

`respond.error_reply` maps every error to a response. Query strings may hold tokens, so they are never logged.
"""

import asyncio
import ssl
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import aclosing, nullcontext
from functools import partial
from typing import IO, cast

import structlog
from aiohttp import web
from msgspec.structs import replace

from weft.formats.regex import READ_BYTES_MAX, pattern_budget
from weft.kernel.addresses import join_host_port
from weft.kernel.errors import PortTaken

from ..acl.caller import Caller, PermissionDenied, ReadFilter
from ..audit.errors import AuditUnavailable
from ..errors import NoServers, NotReady, RetryLater
from ..filter.expression import Row, compile_filter
from ..identity.errors import TokenUnknown
from ..limits.errors import TooSlow
from ..limits.refusals import Limit
from ..limits.requests import Kind
from ..limits.settings import HEAD_TIMEOUT_S
from ..limits.source import rate_limit_key
from ..replica.attempts import rely_on_rights, run_attempts
from ..replica.audit_context import audit_scope
from ..ui.settings import DEFAULT_UI, UiSettings
from . import link_frames
from .catalog.imports import ImportReads
from .connection import Connections, Handler
from .http import blocking, origin, reads
from .http.audit import AuditContext
from .http.body import buffer_request, iter_body, read_body
from .http.errors import BadRequest, BodyTooLarge, Forbidden
from .http.handling import Call, CallHandler, Dependencies, match_all
from .http.parameters import NOTE
from .http.query import Consistency, Query
from .http.read_barrier import catch_up
from .http.reads import ParsedRead, Reads, mark_filtered, query_meta
from .http.request import BufferedRequest, Request
from .http.request_token import Browser, RequestToken, token_of
from .http.respond import Reply, compress_reply, error_reply, response_headers
from .http.route import Requires, Route
from .http.to_leader import forward_to_leader, is_for_leader
from .link import Links
from .redirects import redirect
from .route_table import RouteTable
from .ui.gate import BrowserGate

log = structlog.get_logger(__name__)

HEADER_BYTES_MAX = 16 * 1024
FILE_BLOCK_BYTES = 256 * 1024
KEEPALIVE_S = 75.0
BACKLOG = 1024  # connections that wait to be accepted
SHUTDOWN_S = 2.0  # how long a shutdown waits for requests; blocking queries are aborted, others are quick
_NO_OPTIONS = blocking.QueryOptions(Consistency.DEFAULT)

Fallback = Callable[[web.BaseRequest, RequestToken], Awaitable[web.StreamResponse]]
Admit = Callable[[], Awaitable[Caller]]
"""Resolves the caller's current rights, and raises if the route's guard refuses them."""


class Api:
    """Serves a route table. A fallback handles all other paths: an agent forwards them to a server."""

    def __init__(
        self,
        parts: Dependencies,
        routes: tuple[Route, ...],
        fallback: Fallback | None = None,
        ui: UiSettings = DEFAULT_UI,
    ) -> None:
        self._parts = parts
        self._table = RouteTable(routes)
        self._fallback = fallback
        self._gate = BrowserGate(parts, ui)
        self._imports = ImportReads(parts)
        self._reads = Reads(parts, self._imports.add_age_header)
        self._links = Links(parts, self._serve_link_request)
        self._connections: Connections | None = None
        self._listeners: list[asyncio.Server] = []

    async def start(self, host: str, port: int, tls: ssl.SSLContext | None = None) -> int:
        """Adds a listener and returns its port. Port 0 picks a free port. Raises PortTaken."""
        if self._connections is None:
            self._connections = self._create_connections(self.handle)
            self._connections.start()
            if self._parts.is_server:
                self._links.start()
        try:
            listener = await asyncio.get_running_loop().create_server(
                self._connections,
                host,
                port,
                ssl=tls,
                backlog=BACKLOG,
                ssl_handshake_timeout=HEAD_TIMEOUT_S if tls else None,
            )
        except OSError as error:
            name = "HTTPS" if tls else "HTTP"
            raise PortTaken(
                f"{name} cannot listen on {join_host_port(host, port)} ({error.strerror}): "
                f"choose another port with --{name.lower()}-port"
            ).at_port(port, error) from error
        self._listeners.append(listener)
        bound: int = listener.sockets[0].getsockname()[1]
        return bound

    def with_rewrite(self, rewrite: Callable[[web.BaseRequest], Awaitable[web.BaseRequest]]) -> Connections:
        """Returns a protocol factory for another listener. The callback edits or refuses each request."""

        async def handle(request: web.BaseRequest) -> web.StreamResponse:
            try:
                request = await rewrite(request)
            except Exception as error:
                return await self._respond(request, error_reply(error))
            return await self.handle(request)

        return self._create_connections(handle)

    def _create_connections(self, handle: Handler) -> Connections:
        return Connections(
            handle,
            self._parts.limits,
            handler_cancellation=True,  # a blocking query ends when its client disconnects
            access_log=None,
            keepalive_timeout=KEEPALIVE_S,
            max_line_size=HEADER_BYTES_MAX,
            max_field_size=HEADER_BYTES_MAX,
        )

    async def close(self) -> None:
        for listener in self._listeners:
            listener.close()
        await self._links.close(SHUTDOWN_S)
        if self._connections:
            await self._connections.stop()
            self._connections.pre_shutdown()
            await self._connections.shutdown(SHUTDOWN_S)

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Serves a request. If the response breaks off, aborts the connection so that the client notices."""
        try:
            browser = None
            if self._gate.applies_to(request):
                try:
                    entered = await self._gate.serve_or_rewrite(request)
                except Exception as error:
                    return await self._respond(request, error_reply(error))
                if isinstance(entered, web.Response):
                    return entered
                request, browser = entered
            elif self._is_link_upgrade(request) and (ended := await self._links.accept(request)) is not None:
                return ended
            if moved := redirect(request.rel_url):
                return await self._respond(request, moved)
            if self._fallback and not self._table.has_path(request.path):
                return await self._forward(request, browser, self._fallback)
            return await self._respond(request, await self._serve_and_audit(request, browser))
        except ConnectionResetError:
            if request.transport:
                request.transport.abort()
            return web.Response()  # never sent; raising would make aiohttp log a traceback

    def _is_link_upgrade(self, request: web.BaseRequest) -> bool:
        """Whether an agent is opening its WebSocket link to this server. A browser never gets here: its
        WebSocket sends an Origin, so BrowserGate handles it."""
        return request.path == link_frames.PATH and request.method == "GET" and self._parts.is_server

    async def _serve_link_request(self, request: BufferedRequest) -> Reply:
        browser = None
        if self._gate.applies_to(request):
            try:
                entered = await self._gate.serve_or_rewrite(request.without_body())
            except Exception as error:
                return error_reply(error)
            if isinstance(entered, web.Response):
                return error_reply(Forbidden("The web UI is not served on an agent's link"))
            plain, browser = entered
            request = BufferedRequest(
                request.opening, plain.method, plain.rel_url, plain.headers, request.body
            )
        return await self._serve_and_audit(request, browser)

    async def _respond(self, request: web.BaseRequest, reply: Reply) -> web.StreamResponse:
        reply = compress_reply(reply, request.headers.get("Accept-Encoding", ""))
        policy = self._parts.default_policy if request.path.startswith("/v1/") else ""
        headers = response_headers(reply, policy)
        if reply.stream:
            with reply.file or nullcontext():
                return await _send_stream(request, reply.status, reply.stream, headers)
        return web.Response(status=reply.status, body=reply.body, headers=headers)

    async def _serve_and_audit(self, request: Request, browser: Browser | None) -> Reply:
        """Serves the request. A successful write returns only after its audit line is written."""
        context = AuditContext()
        audit = self._parts.audit
        try:
            reply = await self._dispatch(request, browser, context)
        except asyncio.CancelledError:  # the client has disconnected, but its write may have committed
            if context.should_log(None):
                self._record(request, context, None)
            raise
        is_write = context.is_write
        if is_write and not self._parts.is_server and context.route and not context.route.reports_check:
            # An agent serves on while its audit log fails, so its process log has the writes too.
            who = context.trail.accessor_id
            log.info("handled API write", path=request.path[:256], accessor=who, status=reply.status)
        if not context.should_log(reply.status):
            return reply
        self._record(request, context, reply.status)
        if is_write and reply.status < 400:
            try:
                if context.route and context.route.works_with_full_disk:
                    audit.check_writable()  # do not wait for a disk that is known to be full
                await audit.wait_written()
            except AuditUnavailable as error:
                if not (context.route and context.route.works_with_full_disk):
                    return error_reply(error)
                who = context.trail.accessor_id
                log.warning("audit write failed; backup served anyway", path=context.route.path, accessor=who)
        return reply

    def _record(self, request: Request, context: AuditContext, status: int | None) -> None:
        event = context.to_event(request, status)
        if not self._parts.is_server:  # an agent's commands are not in the replicated log
            event = replace(event, index=0, request_id="")
        self._parts.audit.record(event)

    async def _dispatch(self, request: Request, browser: Browser | None, context: AuditContext) -> Reply:
        try:
            token = await self._enter(request, browser)
            if request.method == "OPTIONS":
                methods, _ = self._table.find(request.path)
                return Reply(headers={"Allow": ",".join(("OPTIONS", *sorted(methods)))})
            route, name = self._table.route(request.method, request.path)
            context.route = route
            if route.reports_check:
                with self._parts.runner.defer_ttl_expiry(name):
                    return await self._serve(request, token, route, name, context)
            return await self._serve(request, token, route, name, context)
        except Exception as error:
            context.record_error(error)
            if isinstance(error, TooSlow | BodyTooLarge):
                limit = Limit.SLOW_BODY if isinstance(error, TooSlow) else Limit.BODY
                self._parts.limits.record_refusal(limit, rate_limit_key(request.remote or ""))
            return error_reply(error)

    async def _forward(
        self, request: web.BaseRequest, browser: Browser | None, to: Fallback
    ) -> web.StreamResponse:
        """Passes the request to `to`. Raises ConnectionResetError if the response breaks off midway."""
        try:
            return await to(request, await self._enter(request, browser))
        except ConnectionResetError:
            raise
        except Exception as error:
            reply = error_reply(error)
            context = AuditContext(reason=str(error))
            if context.should_log(reply.status):  # no server has seen the request that is denied here
                self._record(request, context, reply.status)
            return await self._respond(request, reply)

    async def _enter(self, request: Request, browser: Browser | None) -> RequestToken:
        """Checks where the request comes from, and returns its token."""
        token = await token_of(self._parts, request, browser)
        await self._gate.check(request, token.secret)
        if not request.path.isprintable():
            raise BadRequest("Invalid URL path: it contains unprintable characters")
        return token

    async def _serve(
        self, request: Request, token: RequestToken, route: Route, name: str, context: AuditContext
    ) -> Reply:
        parts = self._parts
        source = rate_limit_key(request.remote or "")
        if parts.limits.has_rates:
            parts.limits.check_rate(Kind.WRITE if route.is_write else Kind.READ, source)
        arrived = parts.clock.monotonic()
        query = Query(request.rel_url.query)
        secret = token.secret
        authorize = partial(reads.authorize_route, parts, route, name, secret, context)
        caller = await parts.admit(secret, authorize)  # authorise before doing any work
        if peer := query.check_scope(parts.agent.node.datacenter, takes_peer=route.peer_scope is not None):
            route = await self._imports.route_for_peer(route, peer, caller)
        keeps = _compile_filter(route, query)
        if is_for_leader(parts, route, query):
            request = await buffer_request(request)
            if leader_reply := await forward_to_leader(parts, route, request, secret, request.body):
                return leader_reply
        if route.needs is Requires.STATE:
            body = await read_body(request) if route.method == "POST" else b""
            options = _parse_options(query, request)
            parsed = ParsedRead(route, name, query, options, keeps, body, peer)
            return await self._reads.read(parsed, authorize, source)
        body = await read_body(request, route.too_large) if route.needs is Requires.BODY else b""
        update = partial(catch_up, parts, route, query, secret, arrived)
        admit = partial(parts.admit, secret, authorize)
        # Catch up and check the token again, since it may have changed while the body arrived.
        is_current = await update()
        caller = await admit()

        async def reauthorize() -> Caller:
            await update()
            return await admit()

        upload = (
            _reauthorize_upload(iter_body(request), reauthorize) if route.needs is Requires.UPLOAD else None
        )
        is_from_here = origin.is_local_request(request.remote or "", request.headers)
        who = (caller, ReadFilter(caller), upload, keeps, source, is_from_here, is_current)
        call = Call(query, name, request.headers, body, self._parts, *who, token=token)
        reply = await self._run_handler(route, call, context, admit)
        if reply.stream or reply.file:  # a long response must not outlive its token
            return replace(reply, stream=_stream_while_authorized(reply, reauthorize))
        # Check the token again after a read, which may have been slow. A write always reports its result.
        if not route.is_write:
            await (reauthorize if route.gives_secrets else admit)()
        return mark_filtered(reply, caller, call.read_filter)

    async def _run_handler(self, route: Route, call: Call, context: AuditContext, admit: Admit) -> Reply:
        handler = cast(CallHandler, route.handler)
        if not route.is_audited:
            reply = await handler(call)
        else:
            # Backups and session renewals must work even while the audit log is unavailable.
            if not (route.works_with_full_disk or route.renews_session):
                self._parts.audit.check_writable()
            context.trail.note = NOTE.of(call.query)
            with audit_scope(context.trail):
                reply = await _attempt_write(handler, call, admit)
        if route.has_query_meta:
            meta = query_meta(self._parts.log, self._parts.log.view().index)
            reply = replace(reply, headers={**meta, **reply.headers})
        return reply


async def _attempt_write(handler: CallHandler, call: Call, admit: Admit) -> Reply:
    """Runs the handler under its caller's rights. If it loses a race, judges the caller anew and repeats."""
    is_repeated = False

    async def attempt() -> Reply:
        nonlocal call, is_repeated
        if is_repeated:
            caller = await admit()
            if call.upload:
                raise RetryLater("the token's rights changed during the upload; send it again")
            call = replace(call, caller=caller, read_filter=ReadFilter(caller))
        is_repeated = True
        rely_on_rights(call.caller.conditions)
        reply = await handler(call)
        return mark_filtered(reply, call.caller, call.read_filter)

    return await run_attempts(call.parts.log.view, attempt)


def _parse_options(query: Query, request: Request) -> blocking.QueryOptions:
    if query.is_empty:
        return _NO_OPTIONS
    consistency = query.consistency(request.headers)
    return blocking.QueryOptions(consistency, query.max_stale_s(), query.index(), query.wait_s())


def _compile_filter(route: Route, query: Query) -> Callable[[Row], bool]:
    """Compiles `?filter=`. Raises InvalidFilter, or BadRequest if the route has no filter."""
    text = query.text("filter")
    if not text.strip():
        return match_all
    if route.filters is None:
        raise BadRequest("Filter expressions are not supported by this endpoint: omit ?filter=")
    with pattern_budget(READ_BYTES_MAX):
        return compile_filter(text, route.filters)


async def _send_stream(
    request: web.BaseRequest, status: int, stream: AsyncIterator[bytes], headers: Mapping[str, str]
) -> web.StreamResponse:
    """Streams a response at the client's pace. A disconnect closes the stream."""
    response = web.StreamResponse(status=status, headers=headers)
    try:
        await response.prepare(request)
        async for part in stream:
            await response.write(part)
        await response.write_eof()
    finally:
        await cast(AsyncGenerator[bytes], stream).aclose()
    return response


async def _reauthorize_upload(blocks: AsyncIterator[bytes], admit: Admit) -> AsyncIterator[bytes]:
    async for block in blocks:
        yield block
    await admit()


async def _stream_while_authorized(reply: Reply, admit: Admit) -> AsyncIterator[bytes]:
    """Yields a long response, and checks the token before each chunk. If the check fails, a stream ends
    normally, but a file download raises ConnectionResetError so that it does not look complete."""
    parts = reply.stream or _read_blocks(cast(IO[bytes], reply.file))
    async with aclosing(cast(AsyncGenerator[bytes], parts)):
        async for part in parts:
            try:
                await admit()
            except (TokenUnknown, PermissionDenied, NoServers, NotReady) as error:
                if reply.file:
                    raise ConnectionResetError("the token became invalid during the response") from error
                return
            yield part


async def _read_blocks(file: IO[bytes]) -> AsyncIterator[bytes]:
    while block := await asyncio.to_thread(file.read, FILE_BLOCK_BYTES):
        yield block
