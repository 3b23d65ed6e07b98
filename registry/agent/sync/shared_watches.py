"""Identical blocking queries with the same token share one request to a server.

Sharing never makes a response staler: a client gets only the response to a request that was sent after the
client arrived. Clients that arrive later wait for the running request to end. They then share a new request,
which the server answers at once if the index has changed.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from copy import copy
from urllib.parse import unquote_plus

from msgspec.structs import replace

from weft.kernel.aio import Tasks
from weft.kernel.errors import WeftError

from ...api.http.blocking import JITTER_DIVISOR
from ...api.http.query import WAIT_MAX_S
from .exchange import REQUEST_TIMEOUT_S, OpenResponse, ServerRequest

SHARED_BYTES_MAX = 4 * 1024 * 1024  # if an answer is larger, each client fetches its own copy
BLOCKING_MARGIN_S = 30.0  # extra time for a blocking query, beyond its wait and jitter
LATE_S = 0.25  # extra time for a request that restarted its wait on another server
CHECK_AFTER_S = 0.1  # clients that join within this time share one check of their token

Send = Callable[[ServerRequest], Awaitable[OpenResponse]]

_Waiter = asyncio.Future[OpenResponse | None]
"""A client's pending answer. The result is None if the answer is too large to share."""


def blocking_timeout_s(wait_s: float) -> float:
    return wait_s + wait_s / JITTER_DIVISOR + BLOCKING_MARGIN_S


class SharedWatches:
    def __init__(self, send: Send) -> None:
        self._send = send
        self._watches: dict[Hashable, _Watch] = {}
        self._tasks = Tasks()

    async def close(self) -> None:
        await self._tasks.close()

    async def send(self, request: ServerRequest) -> OpenResponse:
        """Answers a blocking query, through a shared request. Raises NoServers, OutcomeUnknown."""
        target = _strip_param(request.target, "wait")
        key = target, tuple(request.headers.items())  # the headers hold the token, so tokens never share
        watch = self._watches.get(key)
        if watch is None:
            watch = self._watches[key] = _Watch(replace(request, target=target), self._send, self._tasks)
        waiter = watch.join(request.wait_s)
        try:
            response = await waiter
        except asyncio.CancelledError:
            if not waiter.cancelled() and not waiter.exception() and (unread := waiter.result()):
                unread.close()
            raise
        finally:
            if watch.leave(waiter):
                del self._watches[key]
        return response or await self._send(watch.nonblocking_request)


class _Watch:
    """The clients of one query. They share at most one blocking and one non-blocking request at a time."""

    def __init__(self, request: ServerRequest, send: Send, tasks: Tasks) -> None:
        self._request = request  # its target has no `wait` parameter
        self._send = send
        self._tasks = tasks
        self._loop = asyncio.get_running_loop()
        self._waiters: dict[_Waiter, tuple[float, asyncio.TimerHandle]] = {}  # value: (deadline, timer)
        self._due: set[_Waiter] = set()  # clients whose wait is over
        self._unchecked: set[_Waiter] = set()  # clients that joined after a server last checked the token
        self._blocking_task: asyncio.Task[None] | None = None
        self._poller: asyncio.Task[None] | None = None
        self._check: asyncio.TimerHandle | None = None

    @property
    def nonblocking_request(self) -> ServerRequest:
        return replace(
            self._request, target=_strip_param(self._request.target, "index"), within_s=REQUEST_TIMEOUT_S
        )

    def join(self, wait_s: float) -> _Waiter:
        waiter: _Waiter = self._loop.create_future()
        if self._blocking_task is None:
            self._blocking_task = self._tasks.spawn_loop(self._run_blocking_query, "shared watch")
            due_in_s = wait_s + wait_s / JITTER_DIVISOR + LATE_S  # the server normally answers first
        else:
            due_in_s = wait_s
            self._unchecked.add(waiter)
            self._check = self._check or self._loop.call_later(CHECK_AFTER_S, self._recheck_token)
        alarm = self._loop.call_later(due_in_s, self._time_out, waiter)
        self._waiters[waiter] = self._loop.time() + wait_s, alarm
        return waiter

    def leave(self, waiter: _Waiter) -> bool:
        """Removes a waiter. If it was the last one, cancels the shared requests and returns True."""
        self._waiters.pop(waiter)[1].cancel()
        self._due.discard(waiter)
        self._unchecked.discard(waiter)
        if self._waiters:
            return False
        for running in (self._blocking_task, self._poller, self._check):
            if running:
                running.cancel()
        return True

    def _time_out(self, waiter: _Waiter) -> None:
        self._due.add(waiter)
        self._poller = self._poller or self._tasks.spawn_loop(self._poll, "shared read")

    def _recheck_token(self) -> None:
        self._check = None
        if self._unchecked:
            self._poller = self._poller or self._tasks.spawn_loop(self._poll, "shared read")

    async def _run_blocking_query(self) -> None:
        """Repeats the shared blocking query while clients wait. Each request uses the longest remaining wait
        time among the clients, so that none of them is answered too early."""
        while present := [waiter for waiter in self._waiters if not waiter.done()]:
            self._unchecked.clear()
            left_s = max(self._waiters[waiter][0] for waiter in present) - self._loop.time()
            wait_ms = int(min(max(left_s, 0.0), WAIT_MAX_S) * 1000) + 1  # 0 would mean the default
            target = f"{self._request.target}&wait={wait_ms}ms"
            request = replace(self._request, target=target, within_s=blocking_timeout_s(wait_ms / 1000))
            await _deliver(await self._try_send(request), present)
        self._blocking_task = None

    async def _poll(self) -> None:
        """Sends a non-blocking query to answer the clients whose wait is over. A 403 response also goes to
        the clients whose token was not checked yet."""
        while self._due or (self._unchecked and not self._check):
            due = list(self._due)
            self._due = set()
            unchecked = list(self._unchecked)
            self._unchecked = set()
            result = await self._try_send(self.nonblocking_request)
            is_refusal = isinstance(result, OpenResponse) and result.status == 403
            await _deliver(result, due + unchecked if is_refusal else due)
        self._poller = None

    async def _try_send(self, request: ServerRequest) -> OpenResponse | Exception:
        try:
            return await self._send(request)
        except Exception as error:
            return error


async def _deliver(result: OpenResponse | Exception, waiters: list[_Waiter]) -> None:
    """Streams the response to a single client, or buffers it for several."""
    waiting = [waiter for waiter in dict.fromkeys(waiters) if not waiter.done()]
    if isinstance(result, OpenResponse) and len(waiting) == 1:
        waiting[0].set_result(result)
        return
    if isinstance(result, OpenResponse):
        try:
            result = await result.buffer_body(SHARED_BYTES_MAX) if waiting else result
            result.close()
        except WeftError as error:
            result = error
    for waiter in waiting:
        if waiter.done():
            continue
        if isinstance(result, Exception):
            waiter.set_exception(copy(result))  # a copy, or the traceback would grow with each client
        else:
            waiter.set_result(None if result.rest else result)


def _strip_param(target: str, name: str) -> str:
    path, _, query = target.partition("?")
    kept = [param for param in query.split("&") if unquote_plus(param.partition("=")[0]) != name]
    return f"{path}?{'&'.join(kept)}"
