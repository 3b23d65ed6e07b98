"""Runs the log's blocking work on a thread, or inline if the disk is in memory."""

import asyncio
import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import Protocol

type Done[T] = Callable[[T | BaseException], None]
"""A callback on the event loop. It gets the work's result or exception."""


class Runner(Protocol):
    """Runs jobs one at a time, in the order of submission."""

    def submit[T](self, work: Callable[[], T], done: Done[T]) -> None:
        """Queues the work. `done` is a plain callback, which is faster than a coroutine."""

    async def run[T](self, work: Callable[[], T]) -> T:
        """Runs the work, and returns its result."""

    def submit_detached(self, work: Callable[[], object]) -> None:
        """Queues the work, and ignores its result."""

    def close(self) -> None:
        """Waits for the queued work."""


class DiskThread:
    """A `Runner` with one worker thread, so that a sync does not block the event loop."""

    def __init__(self, name: str) -> None:
        self._loop = asyncio.get_running_loop()
        self._queue: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread = threading.Thread(target=self._run_jobs, name=name, daemon=True)
        self._thread.start()

    def _run_jobs(self) -> None:
        while work := self._queue.get():
            work()

    def submit[T](self, work: Callable[[], T], done: Done[T]) -> None:
        def run_job() -> None:
            try:
                result: T | BaseException = work()
            except BaseException as error:
                result = error
            self._deliver(done, result)

        self._queue.put(run_job)

    def _deliver[T](self, done: Done[T], result: T | BaseException) -> None:
        try:
            self._loop.call_soon_threadsafe(done, result)
        except RuntimeError:  # the event loop is closed
            return

    async def run[T](self, work: Callable[[], T]) -> T:
        outcome: asyncio.Future[T] = self._loop.create_future()

        def done(result: T | BaseException) -> None:
            if outcome.done():
                return
            if isinstance(result, BaseException):
                outcome.set_exception(result)
            else:
                outcome.set_result(result)

        self.submit(work, done)
        return await outcome

    def submit_detached(self, work: Callable[[], object]) -> None:
        self.submit(work, _ignore_result)

    def close(self) -> None:
        self._queue.put(None)
        self._thread.join()


class InlineRunner:
    """Runs the work at once. A disk in memory never blocks, so it needs no thread."""

    def submit[T](self, work: Callable[[], T], done: Done[T]) -> None:
        try:
            result: T | BaseException = work()
        except Exception as error:
            result = error
        asyncio.get_running_loop().call_soon(done, result)

    async def run[T](self, work: Callable[[], T]) -> T:
        return work()

    def submit_detached(self, work: Callable[[], object]) -> None:
        work()

    def close(self) -> None:
        """Does nothing, because no work is ever queued."""


def _ignore_result(_result: object) -> None:
    """Ignores the result."""
