"""A server: it binds ports, and runs each call's handler as a task."""

import asyncio
import inspect
import logging
import math
import socket
from functools import partial
from pathlib import Path
from typing import NamedTuple

import grpc

from .credentials import auth_context
from .wire import (
    CANCEL,
    EOF,
    GOAWAY,
    HEADERS,
    OPEN,
    STATUS,
    Code,
    Connection,
    Options,
    Signal,
    Stream,
    describe_address,
    split_address,
    unix_path,
)

log = logging.getLogger("grpc._cython.cygrpc")  # where grpcio reports a handler's exception
BACKLOG = 4096


class CallDetails(NamedTuple):
    method: str
    invocation_metadata: tuple


class Server:
    def __init__(self, *, interceptors=None, options=None, maximum_concurrent_rpcs=None):
        self.options = Options(options or ())
        self.connections = {}  # an ordered set, as is the next
        self.handler_tasks = {}
        self.calls_max = maximum_concurrent_rpcs or math.inf
        self.is_stopping = False
        self.changed = Signal()
        self._interceptors = tuple(interceptors or ())
        self._services = []
        self._bound = []
        self._listeners = []

    def add_generic_rpc_handlers(self, handlers):
        self._services += handlers

    def add_registered_method_handlers(self, service, handlers):
        self._services.append(grpc.method_handlers_generic_handler(service, handlers))

    def add_insecure_port(self, address):
        return self.add_secure_port(address, None)

    def add_secure_port(self, address, server_credentials):
        try:
            context = server_credentials and server_credentials.listener_context()
            bound = _listen(address)
        except (OSError, ValueError) as error:
            raise RuntimeError(f"Failed to bind to address {address}") from error
        self._bound.append((bound, context))
        return 1 if unix_path(address) else bound.getsockname()[1]

    async def start(self):
        loop = asyncio.get_running_loop()
        while self._bound:
            bound, context = self._bound.pop(0)
            serve = loop.create_unix_server if bound.family == socket.AF_UNIX else loop.create_server
            tls = {"ssl": context, "ssl_handshake_timeout": self.handshake_timeout_s} if context else {}
            listener = await serve(
                partial(ServerConnection, self), sock=bound, backlog=BACKLOG, start_serving=False, **tls
            )
            self._listeners.append(listener)
            await listener.start_serving()

    @property
    def handshake_timeout_s(self):
        return self.options.seconds("grpc.server_handshake_timeout_ms", 120)

    async def stop(self, grace):
        """Takes no new calls, waits up to `grace` seconds for the open ones, and cancels the rest."""
        self.is_stopping = True
        for listener in (*self._listeners, *(bound for bound, _ in self._bound)):
            listener.close()
        self._listeners, self._bound = [], []
        for connection in list(self.connections):
            connection.go_away()
        try:
            await self.changed.until_or_after(grace, lambda: not self.connections)
        finally:
            for connection in list(self.connections):
                for stream in list(connection.streams.values()):
                    stream.fail(Code.UNAVAILABLE, "Cancelling all calls")
                connection.close("Server shutdown")
        await asyncio.sleep(0)  # the transports close in the next turn

    async def find_handler(self, details, depth=0):
        if depth < len(self._interceptors):
            continuation = partial(self.find_handler, depth=depth + 1)
            return await self._interceptors[depth].intercept_service(continuation, details)
        return next(filter(None, (service.service(details) for service in self._services)), None)


def _listen(address):
    if path := unix_path(address):
        family, local = socket.AF_UNIX, path
        Path(path).unlink(missing_ok=True)
    else:
        local = split_address(address)
        family = socket.AF_INET6 if ":" in local[0] else socket.AF_INET
    bound = socket.socket(family, socket.SOCK_STREAM, 0 if path else socket.IPPROTO_TCP)  # for TCP_NODELAY
    try:
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        bound.bind(local)
        bound.listen(BACKLOG)
    except OSError:
        bound.close()
        raise
    return bound


class ServerConnection(Connection):
    def __init__(self, server):
        super().__init__(server.options, keepalive_default_s=7200)
        self.server = server
        self.peer = ""
        self.tls = None

    def connection_made(self, transport):
        server = self.server
        connections_max = self.options.limit("grpc.max_allowed_incoming_connections")
        if server.is_stopping or len(server.connections) >= connections_max:
            self.close("Connection refused")
        else:
            server.connections[self] = None
            self.peer = describe_address(transport.get_extra_info("peername"))
            self.tls = transport.get_extra_info("ssl_object")
            self.set_timer(server.handshake_timeout_s, self.close, "Handshake timed out")
        super().connection_made(transport)

    def on_ready(self):
        """The server waits for calls."""

    def on_frame(self, kind, number, *fields):
        if kind != OPEN:
            return
        if self.is_draining:
            self.send(STATUS, number, Code.UNAVAILABLE.name, "Server shutdown", ())
        elif len(self.server.handler_tasks) >= self.server.calls_max:
            self.send(STATUS, number, Code.RESOURCE_EXHAUSTED.name, "Concurrent RPC limit exceeded!", ())
        else:
            Context(self, number, *fields)

    def go_away(self):
        self.is_draining = True
        self.send(GOAWAY, 0)
        if not self.streams:
            self.close("Server shutdown")

    def on_stream_ended(self):
        """The client closes a draining connection, once it has read the last status."""

    def on_closed(self, _reason):
        self.server.connections.pop(self, None)
        self.server.changed.notify()


class Context(Stream):
    """The server's end of a call, which its handler gets as the context."""

    def __init__(self, connection, number, method, metadata, timeout):
        super().__init__(connection.options)
        self._call = CallDetails(method, metadata)
        self._handler = None
        self._has_sent_headers = False
        self._has_finished = False
        self._abort_error = None
        self._code = None
        self._details = ""
        self._trailers = ()
        self.attach(connection, number)
        self.set_deadline(timeout)
        self._task = connection.loop.create_task(self._run(), name=method)
        connection.server.handler_tasks[self._task] = None
        self._task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task):
        """As in grpcio, a handler that lets a CancelledError of its own escape leaves its call open."""
        del self.connection.server.handler_tasks[task]
        self._has_finished = True
        self._task = self._abort_error = None  # both would form a cycle with this object

    def on_frame(self, kind, *fields):
        if kind == CANCEL:
            self.on_lost("Cancelled")
        else:
            super().on_frame(kind, *fields)

    def on_lost(self, _reason):
        self._inbox.clear()
        self.detach()
        self.connection.loop.call_soon(self._cancel_handler)  # a waiting `read` returns EOF first

    def _cancel_handler(self):
        if not self._has_finished:
            self._task.cancel()

    def fail(self, code, details):
        self.send(STATUS, code.name, details, ())
        self.on_lost(details)

    def _finish(self, code, details):
        self._has_finished = True
        if self.is_open:
            self.send(STATUS, code.name, details, self._trailers)
            self.detach()

    async def _run(self):
        try:
            self._handler = await self.connection.server.find_handler(self._call)
            if self._handler is None:
                self._finish(Code.UNIMPLEMENTED, "Method not found!")
                return
            await self._run_handler(self._handler)
            self._finish(self._code or Code.OK, self._details)
        except Exception as error:
            if error is self._abort_error or (isinstance(error, grpc.aio.InternalError) and not self.is_open):
                return
            log.exception(
                f"Unexpected [{type(error).__name__}] raised by servicer method [{self._call.method}]"
            )
            self._finish(self._code or Code.UNKNOWN, f"Unexpected {type(error)}: {error}")

    async def _run_handler(self, handler):
        behaviour = (
            handler.unary_unary or handler.unary_stream or handler.stream_unary or handler.stream_stream
        )
        if handler.request_streaming:
            request = Requests(self)
        elif (request := await self.read()) is EOF:
            raise asyncio.CancelledError
        running = behaviour(request, self)
        if inspect.isasyncgen(running):
            async for response in running:
                await self.write(response)
            return
        response = await running
        if not handler.response_streaming and self._code in (None, Code.OK):
            self._send_response(response)

    def _raise_if_finished(self):
        if self._has_finished:
            raise self._abort_error or grpc.aio.UsageError("RPC already finished.")

    def _send_headers(self, metadata):
        self._has_sent_headers = True
        self.send(HEADERS, metadata)

    def _send_response(self, response):
        if not self._has_sent_headers:
            self._send_headers(())
        serialize = self._handler.response_serializer
        self.send_message(serialize(response) if serialize else response)

    async def read(self):
        self._raise_if_finished()
        request = await self.receive(self._handler.request_deserializer)
        self._raise_if_finished()
        return request

    async def write(self, response):
        self._raise_if_finished()
        if not self.is_open:
            raise grpc.aio.InternalError("the client has gone")
        self._send_response(response)
        await self.drain()

    async def send_initial_metadata(self, metadata):
        self._raise_if_finished()
        if self._has_sent_headers:
            raise grpc.aio.UsageError("Send initial metadata failed: already sent")
        self._send_headers(tuple((key, value) for key, value in metadata))
        await self.drain()

    async def abort(self, code, details="", trailing_metadata=()):
        if self._abort_error:
            raise grpc.aio.UsageError("Abort already called!")
        self._abort_error = grpc.aio.AbortError("Locally aborted.")
        self._code, self._details = code, details or self._details
        self.set_trailing_metadata(trailing_metadata or self._trailers)
        self._finish(code, self._details)
        raise self._abort_error

    def set_trailing_metadata(self, metadata):
        self._trailers = tuple((key, value) for key, value in metadata)

    def code(self):
        return self._code

    def details(self):
        return self._details

    def invocation_metadata(self):
        return self._call.invocation_metadata

    def peer(self):
        return self.connection.peer

    def auth_context(self):
        return auth_context(self.connection.tls)


class Requests:
    """A handler's iterator over the requests."""

    def __init__(self, context):
        self._context = context

    def __aiter__(self):
        return self

    async def __anext__(self):
        if (request := await self._context.read()) is EOF:
            raise StopAsyncIteration
        return request
