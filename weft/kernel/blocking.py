"""Runs calls that may block, such as file access and name look-ups, away from the event loop.

Each directory has its own thread, and each look-up has one. So a hung disk or resolver delays only the work
that needs it. No thread keeps the process from exiting.
"""

import asyncio
import atexit
import errno
import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial
from pathlib import Path
from typing import Any
from weakref import WeakSet, WeakValueDictionary

from .addresses import is_ip
from .troubles import SLOW_S, TROUBLES, Part

THREAD_NAME = "weft blocking"
IDLE_S = 15.0  # a thread ends after this long without work
EXIT_S = 1.0  # how long an exiting process waits for calls under way
LOOK_UP_THREADS_MAX = 256  # look-ups of different names that run at once; the others wait
LOOK_UPS_MAX = 4096  # look-ups of different names, with those that wait; the others fail


class Threads(Executor):
    """Up to `limit` daemon threads, which take calls in order. The standard library's pool would not do: the
    interpreter waits for its threads at exit, and it keeps cancelled calls until a thread is free."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._changed = threading.Condition()
        self._queue: dict[Future[Any], Callable[[], Any]] = {}
        self._running: dict[Future[Any], float] = {}  # when each call began
        self._count = 0
        _pools.add(self)

    @property
    def is_busy(self) -> bool:
        return bool(self._queue or self._running)

    @property
    def stuck_s(self) -> float:
        """How long the oldest call has been running."""
        with self._changed:
            now = time.monotonic()
            return now - min(self._running.values(), default=now)

    def submit[T](self, work: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        future: Future[T] = Future()
        future.add_done_callback(self._forget)
        with self._changed:
            self._queue[future] = partial(work, *args, **kwargs)
            if self._count < min(self._limit, len(self._queue) + len(self._running)):
                try:
                    threading.Thread(target=self._run, name=THREAD_NAME, daemon=True).start()
                    self._count += 1
                except RuntimeError as error:  # the limit on threads is reached
                    if not self._count:  # or else the call waits for a thread that runs
                        future.set_exception(OSError(errno.EAGAIN, str(error)))
            self._changed.notify()
        return future

    def _forget(self, future: Future[Any]) -> None:
        with self._changed:
            self._queue.pop(future, None)
            self._running.pop(future, None)

    def _run(self) -> None:
        while self._run_next():
            pass

    def _run_next(self) -> bool:
        with self._changed:
            if not self._changed.wait_for(lambda: self._queue, IDLE_S):
                self._count -= 1
                return False
            work = self._queue.pop(future := next(iter(self._queue)))
            if not future.set_running_or_notify_cancel():
                return True
            self._running[future] = time.monotonic()
        try:
            future.set_result(work())
        except BaseException as error:
            future.set_exception(error)
        return True


_pools: WeakSet[Threads] = WeakSet()


@atexit.register
def wait_for_calls() -> None:
    """Waits up to EXIT_S for the calls in all thread pools to finish.

    Call it before the process ends other than by `sys.exit`.
    """
    for _ in range(100):
        if not any(pool.is_busy for pool in list(_pools)):
            return
        time.sleep(EXIT_S / 100)


_disk_threads = WeakValueDictionary[Path, Threads]()  # each lives as long as its thread


def _thread_of(directory: Path) -> Threads:
    return _disk_threads.get(directory) or _disk_threads.setdefault(directory, Threads(1))


def on_disk[T](directory: Path, work: Callable[..., T], *args: Any) -> asyncio.Future[T]:
    """Runs the blocking call `work` in the thread that serves `directory`.

    For a write that must be retried after a failure, use a `Saver`.
    """

    def watched() -> T:
        with TROUBLES.watch(Part.DISK, str(directory), tracks_space=False):
            return work(*args)

    return asyncio.get_running_loop().run_in_executor(_thread_of(directory), watched)


async def on_disk_or[D, T](default: D, directory: Path, work: Callable[..., T], *args: Any) -> T | D:
    """Like `on_disk`, but returns `default` if the disk is slow."""
    if (left_s := SLOW_S - _thread_of(directory).stuck_s) <= 0:
        return default
    call = on_disk(directory, work, *args)
    try:
        await asyncio.wait((call,), timeout=left_s)
        return call.result() if call.done() else default
    finally:
        call.cancel()


_resolver = Threads(LOOK_UP_THREADS_MAX)
_look_ups: dict[tuple[Any, ...], Future[list[Any]]] = {}


def look_up(host: Any, port: Any, **options: int) -> Future[list[Any]]:
    """Starts `socket.getaddrinfo`, or joins the same call if it is under way. It cannot be cancelled."""
    key = (host, port, *options.items())
    answer: Future[list[Any]] = Future()
    answer.set_running_or_notify_cancel()

    def resolve() -> None:
        try:
            try:
                with TROUBLES.watch(Part.RESOLVER, str(host)):
                    addresses = socket.getaddrinfo(host, port, **options)
            finally:
                _look_ups.pop(key, None)
            answer.set_result(addresses)
        except Exception as error:
            answer.set_exception(error)

    def fail_if_not_run(call: Future[None]) -> None:
        if error := call.exception():
            _look_ups.pop(key, None)
            answer.set_exception(error)

    if not host or (isinstance(host, str) and is_ip(host)):
        resolve()  # asks no resolver
    elif len(_look_ups) >= LOOK_UPS_MAX:
        answer.set_exception(socket.gaierror(socket.EAI_AGAIN, "too many name look-ups are under way"))
    elif (under_way := _look_ups.setdefault(key, answer)) is not answer:
        return under_way
    else:
        _resolver.submit(resolve).add_done_callback(fail_if_not_run)
    return answer
