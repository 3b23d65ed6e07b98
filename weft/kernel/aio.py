"""The only module that starts asyncio tasks, so that each task has an owner and no failure is lost."""

import asyncio
from collections.abc import Callable, Coroutine
from contextvars import Context
from typing import Any
from weakref import WeakKeyDictionary

import structlog

from .backoff import exponential_delay
from .troubles import TROUBLES, Fault, Part, Trouble

log = structlog.get_logger(__name__)


RETRY_DELAY_S = 3.0  # wait before cancelling a task again that is still running; longer than any clean-up
RESTART_FIRST_S = 0.25  # the pause before a failed loop starts again; it doubles with each further failure
RESTART_LONGEST_S = 5.0
RECOVERED_S = 30.0  # a restarted loop is reported until it has run this long

Work = Callable[[], Coroutine[Any, Any, object]]

_first_ticks: WeakKeyDictionary[asyncio.AbstractEventLoop, float] = WeakKeyDictionary()


def time_to_next_tick(period_s: float) -> float:
    """Returns the seconds until periodic work is next due: 0.5 to 1.5 periods, and one period on average.

    All periods of an event loop count from the same moment, so that an idle process wakes once for all of its
    timers. Each loop has its own moment, so that the processes of a machine do not wake together.
    """
    loop = asyncio.get_running_loop()
    since_s = (now := loop.time()) - _first_ticks.setdefault(loop, now)
    return round(since_s / period_s + 1) * period_s - since_s


async def next_tick(period_s: float) -> None:
    await asyncio.sleep(time_to_next_tick(period_s))


def _exit_process(error: Exception) -> None:
    """Ends the event loop, and with it the process, with status 1."""
    log.error("a vital task failed; exiting", exc_info=error)
    raise SystemExit(1)


class Tasks:
    """Background tasks with one owner. `close` cancels and awaits all.

    How a task is started decides what its failure means: see `spawn`, `spawn_loop` and `spawn_vital`.
    An owner that can stop its process in good order passes `end_process`, which gets a vital task's error.
    """

    def __init__(self, end_process: Callable[[Exception], None] = _exit_process) -> None:
        self._running: set[asyncio.Task[Any]] = set()
        self._end_process = end_process

    def spawn(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        """Starts a task that fails alone, such as that of a request or a connection. A failure is logged."""
        task = asyncio.get_running_loop().create_task(work, name=name)
        self._running.add(task)
        task.add_done_callback(self._on_done)
        return task

    def spawn_now(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        """Like `spawn`, but runs `work` up to its first wait before it returns.

        Work that need not wait then costs no turn of the event loop.
        """
        task = asyncio.get_running_loop().create_task(work, name=name, eager_start=True)
        if task.done():
            self._on_done(task)
        else:
            self._running.add(task)
            task.add_done_callback(self._on_done)
        return task

    def spawn_loop(self, work: Work, name: str) -> asyncio.Task[None]:
        """Runs `work()` until it returns, and starts it again after each failure, with back-off.

        The process reports a trouble from the failure until the loop has run for `RECOVERED_S`, or has ended.
        """
        return self.spawn(_Loop(work, name).run(), name)

    def spawn_vital(self, work: Work, name: str) -> asyncio.Task[None]:
        """Runs `work()` once. Its failure ends the process; a normal return does not."""

        async def run() -> None:
            if error := await _error_of(work):
                self._end_process(error)

        return self.spawn(run(), name)

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        self._running.discard(task)
        if not task.cancelled() and (error := task.exception()):
            log.error("background task failed", task=task.get_name(), exc_info=error)

    async def close(self) -> None:
        """Cancels the running tasks until they have all ended. One cancellation is not enough, because
        grpc.aio loses a cancellation that arrives while it starts a call."""
        await _cancel_and_wait(set(self._running))


class _Loop:
    """Restarts one loop, and reports it while it fails."""

    def __init__(self, work: Work, name: str) -> None:
        self._work = work
        self._name = name
        self._failures = 0  # since it last recovered

    async def run(self) -> None:
        try:
            while error := await self._run_once():
                pause_s = exponential_delay(RESTART_FIRST_S, RESTART_LONGEST_S, self._failures)
                self._report(error)
                await asyncio.sleep(pause_s)
        finally:
            TROUBLES.set_for(self, ())

    async def _run_once(self) -> Exception | None:
        if not self._failures:
            return await _error_of(self._work)
        recovery = asyncio.get_running_loop().call_later(RECOVERED_S, self._on_recovered)
        try:
            return await _error_of(self._work)
        finally:
            recovery.cancel()

    def _report(self, error: Exception) -> None:
        # Other machines see the trouble, so it leaves out the error's text, which may quote anything.
        cause = error.strerror if isinstance(error, OSError) and error.strerror else type(error).__name__
        TROUBLES.set_for(self, [Trouble(Part.TASK, Fault.FAILING, f"{self._name}: {cause}")])
        traceback = False if self._failures else error  # one is enough
        log.error("background task failed; restarting", task=self._name, error=str(error), exc_info=traceback)
        self._failures += 1

    def _on_recovered(self) -> None:
        self._failures = 0
        TROUBLES.set_for(self, ())
        log.info("background task recovered", task=self._name)


async def _error_of(work: Work) -> Exception | None:
    """Awaits `work()`, and returns its error, if any. Raises if the current task is being cancelled."""
    task = asyncio.current_task()
    assert task is not None
    try:
        await work()
    except (Exception, asyncio.CancelledError) as error:
        if task.cancelling():
            raise
        if isinstance(error, Exception):
            return error
        # Nobody has cancelled this task: it awaited a future or a gRPC call that was cancelled.
        failure = RuntimeError("something that the task awaited was cancelled")
        failure.__cause__ = error
        return failure
    return None


async def run_until_first(*works: Coroutine[Any, Any, Any]) -> None:
    """Runs the coroutines until one ends, cancels the others, and re-raises any exception."""
    tasks = [asyncio.get_running_loop().create_task(work) for work in works]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        try:
            await _cancel_and_wait({task for task in tasks if not task.done()})
        finally:  # also if the wait is cancelled, or asyncio would log that nobody has read the errors
            ended = [task for task in tasks if task.done() and not task.cancelled()]
            errors = [error for task in ended if (error := task.exception())]
    if errors:
        raise errors[0]


async def cancel_all(is_chosen: Callable[[Context], bool]) -> None:
    """Ends the tasks that have such a context, whoever owns them."""
    await _cancel_and_wait({task for task in asyncio.all_tasks() if is_chosen(task.get_context())})


async def _cancel_and_wait(running: set[asyncio.Task[Any]]) -> None:
    while running:
        for task in running:
            task.cancel()
        _, running = await asyncio.wait(running, timeout=RETRY_DELAY_S)
