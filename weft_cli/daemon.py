"""The life cycle of `weft dev`, `weft server` and `weft agent`: start, readiness, reload and shutdown."""

import asyncio
import signal
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Protocol

import orjson
import structlog

from weft.host import linux, memory, systemd
from weft.host.open_files import raise_limit
from weft.kernel.aio import Tasks
from weft.kernel.errors import EnvironmentProblem, WeftError
from weft.kernel.gc_schedule import Collector, collect_and_freeze
from weft.kernel.saver import save_ready_file
from weft.telemetry import output

log = structlog.get_logger(__name__)
SWITCH_INTERVAL_S = 0.0005
"""The GIL switch interval. With CPython's 5 ms, the Raft log's writer thread waits longer than it writes."""


class Process(Protocol):
    """The interface that a running server or agent offers for readiness, reload and shutdown."""

    tasks: Tasks
    leaving: asyncio.Event  # set when a client asks the process to leave

    async def wait_failed(self) -> BaseException:
        """Waits for a fatal error, and returns it."""

    def ready_info(self) -> dict[str, str]:
        """Returns the listen addresses, for the ready file."""

    async def reload(self) -> None:
        """Reloads the run-time settings. On failure, keeps the old ones and raises WeftError."""

    async def close(self) -> None: ...


def serve[P: Process](
    start: Callable[[], Awaitable[P]], announce: Callable[[P], None], ready_file: Path | None
) -> None:
    """Runs a server or agent on uvloop, which takes a third of asyncio's time per message."""
    from weft.kernel.grpc_loop import GrpcLoop

    if linux.is_linux():  # `weft dev` also serves on other systems, where no other daemon gets here
        linux.check_kernel()
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    raise_limit()
    with asyncio.Runner(loop_factory=GrpcLoop) as runner:
        runner.run(run(start, announce, ready_file))


async def run[P: Process](
    start: Callable[[], Awaitable[P]], announce: Callable[[P], None], ready_file: Path | None
) -> None:
    """Runs until SIGINT or SIGTERM; SIGHUP reloads. Once all ports listen, calls `announce` and writes the
    ready file. Raises the errors of `start`, and any fatal error of the process."""
    stop = asyncio.Event()
    collector = Collector()
    process = await _start_interruptibly(start, stop)
    if process is None:
        return
    collect_and_freeze()  # let the garbage collector skip the objects from start-up, which are long-lived
    memory.release()
    process.tasks.spawn_loop(collector.run, "garbage collection")
    try:
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGHUP, lambda: process.tasks.spawn(_reload(process), "reload"))
        announce(process)
        if ready_file is not None:
            await asyncio.to_thread(output.drain)  # whoever sees the file may read the announcement
            await save_ready_file(ready_file, orjson.dumps(process.ready_info()))
        systemd.notify("READY=1", "STATUS=")
        process.tasks.spawn_loop(systemd.feed_watchdog, "watchdog")
        await _wait_for_stop(stop, process)
    finally:
        systemd.notify("STOPPING=1")
        await process.close()


async def _reload(process: Process) -> None:
    try:
        await process.reload()
    except WeftError as error:
        log.error("reload failed; keeping the old settings", error=str(error))


async def _start_interruptibly[P: Process](
    start: Callable[[], Awaitable[P]], stop: asyncio.Event
) -> P | None:
    """Awaits `start` and returns the process, or None if SIGINT or SIGTERM comes first. The start must be
    interruptible, because a new agent may wait a long time for its servers."""
    task = asyncio.current_task()
    loop = asyncio.get_running_loop()
    assert task is not None
    starting = True

    def on_stop_signal() -> None:
        stop.set()
        if starting:
            task.cancel()

    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, on_stop_signal)
    try:
        return await start()
    except asyncio.CancelledError:
        if not stop.is_set():
            raise
        return None
    except OSError as error:  # of the log's disk, for example
        raise _fatal_problem(error) from error
    finally:
        starting = False


async def _wait_for_stop(stop: asyncio.Event, process: Process) -> None:
    """Returns on a signal or a request to leave. Raises the process's fatal error."""
    stopped = process.tasks.spawn(stop.wait(), "signals")
    failed = process.tasks.spawn(process.wait_failed(), "failure")
    left = process.tasks.spawn(process.leaving.wait(), "departure")
    await asyncio.wait((stopped, failed, left), return_when=asyncio.FIRST_COMPLETED)
    if not failed.done():
        return
    failure = failed.result()
    if isinstance(failure, WeftError):
        raise failure
    raise _fatal_problem(failure) from failure


def _fatal_problem(failure: BaseException) -> EnvironmentProblem:
    return EnvironmentProblem(f"the server cannot go on: {failure}; fix the cause and restart")
