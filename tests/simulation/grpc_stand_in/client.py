"""A channel: it connects for the first call, and after a failure dials again with a back-off."""

import asyncio
import ipaddress
import math
import os
import random
import socket
import ssl
from contextlib import suppress
from functools import partialmethod

import grpc

from .calls import Call
from .wire import GOAWAY, Code, Connection, Options, Signal, describe_address, split_address, unix_path

State = grpc.ChannelConnectivity
BACKOFF_FACTOR = 1.6
BACKOFF_JITTER = 0.2


class DialFailed(Exception):
    """Its text becomes the details of the failed calls, in which Weft looks for gRPC's words."""


class Channel:
    def __init__(self, target, credentials, options=None):
        self.options = Options(options or ())
        self._target = target.removeprefix("dns:///")
        self._credentials = credentials
        self._loop = asyncio.get_event_loop()
        self._state = State.IDLE
        self._failure = ""
        self._dialler = None
        self._ready = None  # the connection that takes new calls
        self._connections = []
        self._calls = {}  # an ordered set, as is the next
        self._waiting = {}
        self._last_number = 0
        self._is_closing = False
        self._changed = Signal()

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_error):
        await self.close()

    def _method(
        self,
        set_request,
        method,
        request_serializer=None,
        response_deserializer=None,
        _registered_method=None,
    ):
        def invoke(request=None, *, timeout=None, metadata=None, wait_for_ready=None):
            if self._is_closing:
                raise grpc.aio.UsageError("Channel is closed.")
            codecs = request_serializer, response_deserializer
            call = Call(self, method, *codecs, timeout, metadata, wait_for_ready)
            set_request(call, request)
            self._calls[call] = self._waiting[call] = None
            if self._state is State.READY:
                self.place_waiting_calls()
            else:
                self._loop.call_soon(self.place_waiting_calls)  # grpcio never returns a call that has ended
            return call

        return invoke

    unary_unary = unary_stream = partialmethod(_method, Call.set_request)
    stream_unary = stream_stream = partialmethod(_method, Call.set_requests)

    def get_state(self):
        return self._state

    async def close(self, grace=None):
        """Waits up to `grace` seconds for the open calls, and cancels the rest."""
        self._is_closing = True
        try:
            await self._changed.until_or_after(grace, lambda: not self._calls)
        finally:
            self._shut_down()
        if self._dialler:
            await asyncio.wait([self._dialler])  # which also gives the transports their turn to close

    def _shut_down(self):
        self._ready, self._state = None, State.SHUTDOWN
        for call in list(self._calls):
            call.cancel()
        if self._dialler:
            self._dialler.cancel()
        for connection in list(self._connections):
            connection.close("Channel closed")

    def forget(self, call):
        del self._calls[call]
        self._waiting.pop(call, None)
        self._changed.notify()

    def place_waiting_calls(self):
        if self._state is State.READY:
            while self._waiting and len(self._ready.streams) < self._ready.peer_streams_max:
                del self._waiting[call := next(iter(self._waiting))]
                self._last_number += 1
                call.start(self._ready, self._last_number)
        elif self._state is State.TRANSIENT_FAILURE:
            for call in [call for call in self._waiting if not call.waits_for_ready]:
                call.fail(Code.UNAVAILABLE, self._failure)
        elif self._state is State.IDLE and self._waiting:
            self._state = State.CONNECTING
            self._dialler = self._loop.create_task(self._dial_until_ready())

    def retire(self, connection):
        """Gives the connection no further calls."""
        if connection.is_closed and connection in self._connections:
            self._connections.remove(connection)
        if connection is self._ready and self._state is State.READY:
            self._ready, self._state = None, State.IDLE
            self.place_waiting_calls()

    async def _dial_until_ready(self):
        """After a failure, the state stays TRANSIENT_FAILURE during all further attempts."""
        seconds = self.options.seconds
        backoff_s = seconds("grpc.initial_reconnect_backoff_ms", 1)
        while True:
            pause_s = backoff_s * (1 + BACKOFF_JITTER * (2 * random.random() - 1))
            next_attempt = self._loop.time() + pause_s
            try:
                self._ready = await self._dial(max(pause_s, seconds("grpc.min_reconnect_backoff_ms", 20)))
                break
            except DialFailed as failure:
                self._state, self._failure = State.TRANSIENT_FAILURE, str(failure)
            self.place_waiting_calls()
            await asyncio.sleep(next_attempt - self._loop.time())
            backoff_s = min(backoff_s * BACKOFF_FACTOR, seconds("grpc.max_reconnect_backoff_ms", 120))
        self._state = State.READY
        self.place_waiting_calls()

    async def _dial(self, timeout_s):
        """Returns a connection whose server has sent its SETTINGS. Raises DialFailed."""
        proxy = self.options.get("grpc.http_proxy", "").removeprefix("http://")
        for address in await self._resolve(proxy or self._target):
            connection = ClientConnection(self)
            try:
                async with asyncio.timeout(timeout_s):
                    await self._connect(connection, address, timeout_s, is_proxy=bool(proxy))
                    await connection.handshake_ended.wait()
            except OSError as error:
                connection.close(_describe_error(error))
            except asyncio.CancelledError:
                connection.close("Channel closed")
                raise
            if not (connection.is_closed or connection.is_draining):
                self._connections.append(connection)
                return connection
        cause = f"{describe_address(address)}: {connection.close_reason}"
        raise DialFailed(f"failed to connect to all addresses; last error: UNKNOWN: {cause}")

    async def _resolve(self, target):
        if path := unix_path(target):
            return [path]
        try:
            host, port = split_address(target)
            with suppress(ValueError):
                return [(str(ipaddress.ip_address(host)), port)]
            return [
                found[4][:2] for found in await self._loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
            ]
        except (OSError, ValueError) as error:
            raise DialFailed(f"errors resolving {target}: {error}") from None

    async def _connect(self, connection, address, timeout_s, *, is_proxy):
        tls = {}
        if self._credentials:
            name = self.options.get("grpc.ssl_target_name_override") or split_address(self._target)[0]
            tls = {
                "server_hostname": name,
                "ssl_handshake_timeout": timeout_s + 1,
            }  # the caller's limit rules
        context = self._credentials and self._credentials.context()
        if isinstance(address, str):
            await self._loop.create_unix_connection(lambda: connection, address, ssl=context, **tls)
        elif not is_proxy:
            await self._loop.create_connection(lambda: connection, *address, ssl=context, **tls)
        else:
            transport, tunnel = await self._loop.create_connection(Tunnel, *address)
            try:
                await tunnel.open(transport, self._target)
                secured = await self._loop.start_tls(transport, connection, context, **tls)
                if secured is None:  # asyncio's answer if the connection ended right after the handshake
                    raise ConnectionResetError
                connection.connection_made(secured)
            except BaseException:
                transport.abort()
                raise


def insecure_channel(target, options=None):
    return Channel(target, None, options)


class ClientConnection(Connection):
    def __init__(self, channel):
        super().__init__(channel.options, keepalive_default_s=math.inf)
        self.handshake_ended = asyncio.Event()
        self.close_reason = ""
        self._channel = channel

    def on_ready(self):
        self.handshake_ended.set()

    def on_frame(self, kind, _number, *_fields):
        if kind == GOAWAY:
            self.is_draining = True
            self._channel.retire(self)
            self.on_stream_ended()

    def on_stream_ended(self):
        if self.is_draining and not self.streams:
            self.close("GOAWAY received")
        elif len(self.streams) + 1 == self.peer_streams_max:
            self.loop.call_soon(self._channel.place_waiting_calls)

    def on_closed(self, reason):
        self.close_reason = reason
        self.handshake_ended.set()
        self._channel.retire(self)


class Tunnel(asyncio.Protocol):
    """Asks an HTTP proxy for a tunnel."""

    def __init__(self):
        self._answer = b""
        self._ended = asyncio.Event()

    def data_received(self, data):
        self._answer += data
        if b"\r\n\r\n" in self._answer:
            self._ended.set()

    def connection_lost(self, _error):
        self._ended.set()

    async def open(self, transport, target):
        transport.write(f"CONNECT {target} HTTP/1.0\r\nHost: {target}\r\n\r\n".encode())
        await self._ended.wait()
        status = self._answer[9:12].decode("ascii", "replace")
        if status and not status.startswith("2"):
            raise ConnectionError(f"HTTP proxy returned response code {status}")
        if transport.is_closing():
            raise ConnectionResetError


def _describe_error(error):
    if isinstance(error, ssl.SSLError):
        return f"Tls handshake failed: {error}"
    if isinstance(error, TimeoutError):
        return "Handshake timed out"
    if error.errno:
        return f"Failed to connect to remote host: {os.strerror(error.errno)}"
    return str(error) or "Socket closed"
