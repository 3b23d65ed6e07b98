"""A client's call, in its four shapes."""

import asyncio
from collections.abc import AsyncIterable
from contextlib import contextmanager

from grpc.aio import AioRpcError, Metadata

from .wire import CANCEL, EOF, HALF_CLOSE, HEADERS, OPEN, STATUS, Code, Stream


class Call(Stream):
    """Await it for a single response. Read or iterate it for a stream of responses."""

    def __init__(self, channel, method, serialize, deserialize, timeout, metadata, wait_for_ready):
        super().__init__(channel.options)
        self.waits_for_ready = wait_for_ready
        self._channel = channel
        self._method = method
        self._serialize = serialize or (lambda message: message)
        self._deserialize = deserialize
        self._metadata = tuple((key, value) for key, value in metadata or ())
        self._only_request = None
        self._request_writer = None
        self._is_done_writing = False
        self._is_cancelled_here = False
        self._headers = None
        self._status = None
        self.set_deadline(timeout)

    def set_request(self, request):
        self._only_request = self._serialize(request)

    def set_requests(self, requests):
        if requests is not None:
            self._request_writer = asyncio.create_task(self._write_all(requests))

    def start(self, connection, number):
        self.attach(connection, number)
        self.send(OPEN, self._method, self._metadata, self.time_remaining())
        if self._only_request is not None:
            self.send_message(self._only_request)
            self.send(HALF_CLOSE)
        self.changed.notify()

    def on_frame(self, kind, *fields):
        if kind == HEADERS:
            self._headers = fields[0]
        elif kind == STATUS:
            self._end(Code[fields[0]], *fields[1:])
        super().on_frame(kind, *fields)

    def on_lost(self, reason):
        self.fail(Code.UNAVAILABLE, reason)

    def fail(self, code, details):
        """Ends the call from this side, and drops the unread responses."""
        self.send(CANCEL)
        self._inbox.clear()
        self._end(code, details, ())

    def _end(self, code, details, trailers):
        self._status = code, details, trailers
        if self.is_open:
            self.detach()
            self._channel.forget(self)

    def done(self):
        """The server's status counts only once its responses have been read."""
        return not self.is_open and not self._inbox

    def cancel(self):
        if self.done():
            return False
        self._is_cancelled_here = True
        self.fail(Code.CANCELLED, "Locally cancelled by application!")
        if self._request_writer:
            self._request_writer.cancel()
        return True

    def cancelled(self):
        return self.done() and self._status[0] is Code.CANCELLED

    @contextmanager
    def _cancelled_with_task(self):
        try:
            yield
        except asyncio.CancelledError:
            self.cancel()
            raise

    async def initial_metadata(self):
        await self.changed.until(lambda: self._headers is not None or not self.is_open)
        return Metadata(*self._headers or ())

    async def code(self):
        await self.changed.until(self.done)
        return self._status[0]

    async def details(self):
        await self.changed.until(self.done)
        return self._status[1]

    async def trailing_metadata(self):
        await self.changed.until(self.done)
        return Metadata(*self._status[2])

    def _raise_unless_ok(self):
        if self._is_cancelled_here:
            raise asyncio.CancelledError
        code, details, trailers = self._status
        if code is not Code.OK:
            raise AioRpcError(code, Metadata(*self._headers or ()), Metadata(*trailers), details, details)

    def __await__(self):
        return self._only_response().__await__()

    async def _only_response(self):
        with self._cancelled_with_task():
            await asyncio.sleep(0)  # or a loop of calls that fail at once would starve all other tasks
            await self.changed.until(lambda: not self.is_open)
        response = await self.receive(self._deserialize)
        self._raise_unless_ok()
        return response

    async def read(self):
        with self._cancelled_with_task():
            response = await self.receive(self._deserialize)
        if self.done():
            self.changed.notify()
        if response is EOF:
            self._raise_unless_ok()
        return response

    def __aiter__(self):
        return self

    async def __anext__(self):
        if (response := await self.read()) is EOF:
            raise StopAsyncIteration
        return response

    async def wait_for_connection(self):
        await self.changed.until(lambda: self.connection or not self.is_open)
        if self.done():
            self._raise_unless_ok()

    async def write(self, request):
        if self.done() or self._is_done_writing:
            raise asyncio.InvalidStateError("RPC already finished." if self.done() else "RPC is half closed.")
        if not self.connection:
            await self.wait_for_connection()
        self.send_message(self._serialize(request))
        with self._cancelled_with_task():
            await self.drain()

    async def done_writing(self):
        if not self._is_done_writing:
            self._is_done_writing = True
            with self._cancelled_with_task():
                await self.changed.until(lambda: self.connection or not self.is_open)
            self.send(HALF_CLOSE)

    async def _write_all(self, requests):
        """As in grpcio, this goes on waiting for the iterator after the server has ended the call."""
        try:
            if isinstance(requests, AsyncIterable):
                async for request in requests:
                    await self.write(request)
            else:
                for request in requests:
                    await self.write(request)
            await self.done_writing()
        except Exception:
            self.cancel()
