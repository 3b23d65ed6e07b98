"""Durable writes that block neither the event loop nor the GIL.

A Python thread that writes and syncs needs the GIL three times per write, while the event loop is busy
applying entries. That cost 0.2 ms per write on each server. Here io_uring does the write, or else a C thread.
Python gets a callback once the write is durable.
"""

import asyncio
import contextlib
import errno
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import structlog

from .disk import Written

log = structlog.get_logger(__name__)

QUEUE_MAX = 16  # the size of the I/O queue; ample, because the log has only one write pending at a time
TRIAL_TIMEOUT_S = 1  # for a write to /dev/null, which the kernel completes at once


def disk_writer() -> UringWriter | ThreadWriter | PythonWriter:
    try:
        return UringWriter()
    # The kernel lacks or forbids io_uring. Before Linux 5.12, a ring may also exceed RLIMIT_MEMLOCK.
    except (ImportError, OSError, MemoryError) as error:
        log.info("io_uring is unavailable; writing the Raft log from a thread", error=str(error))
    try:
        return ThreadWriter()
    except ImportError:  # caio's extension needs glibc 2.34
        return PythonWriter()


class _PendingWrites:
    """Keeps pending writes and their buffers alive. A callback refers to its write by number, to avoid a
    reference cycle."""

    def __init__(self) -> None:
        self._operations: dict[int, Any] = {}
        self._number = 0

    def add(self, operation: Any) -> int:
        self._number += 1
        self._operations[self._number] = operation
        return self._number

    def complete(self, number: int, result: int) -> int:
        """Releases a finished write. Returns the number of bytes written, or a negative errno."""
        operation = self._operations.pop(number)
        return result if result != -1 else -(operation.error or errno.EIO)


class UringWriter:
    """Writes through io_uring. Raises ImportError, OSError or MemoryError if that is unavailable."""

    def __init__(self) -> None:
        from caio.linux_uring import Context, Operation

        self._new: Any = Operation.write
        self._context = Context(max_requests=QUEUE_MAX)
        self._pending = _PendingWrites()
        self._try_write()
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(self._context.fileno, self._poll_completions)

    def _try_write(self) -> None:
        """Raises OSError unless the ring can write. Linux 5.1 to 5.5 create a ring, but lack IORING_OP_WRITE.
        A seccomp filter may also allow the creation and refuse the use."""
        results: list[int] = []
        with Path(os.devnull).open("wb", buffering=0) as sink:
            self.write(sink.fileno(), b"\0", 0, results.append)
            self._context.process_events(min_requests=1, timeout=TRIAL_TIMEOUT_S)
        if results != [1]:
            code = -results[0] if results else errno.ETIMEDOUT
            raise OSError(code, os.strerror(code))

    def write(self, handle: int, data: bytes, offset: int, done: Written) -> None:
        operation = self._new(data, handle, offset)
        number = self._pending.add(operation)

        def on_complete(result: int) -> None:
            done(self._pending.complete(number, result))

        operation.set_callback(on_complete)
        self._context.submit(operation)
        self._context.flush()

    def _poll_completions(self) -> None:
        with contextlib.suppress(BlockingIOError):  # a duplicate wake-up
            self._context.poll()
        while self._context.process_events():
            continue

    def close(self) -> None:
        """Stops watching for completions. No write may be pending."""
        self._loop.remove_reader(self._context.fileno)


class ThreadWriter:
    """Writes on a caio thread, which takes the GIL only to report completion."""

    def __init__(self) -> None:
        from caio.thread_aio import Context, Operation

        self._new: Any = Operation.write
        self._context = Context(max_requests=QUEUE_MAX, pool_size=1)
        self._pending = _PendingWrites()
        self._loop = asyncio.get_running_loop()

    def write(self, handle: int, data: bytes, offset: int, done: Written) -> None:
        operation = self._new(data, handle, offset)
        number = self._pending.add(operation)

        def on_complete(result: int) -> None:
            written = self._pending.complete(number, result)
            with contextlib.suppress(RuntimeError):  # the event loop is closed
                self._loop.call_soon_threadsafe(done, written)

        operation.set_callback(on_complete)
        self._context.submit(operation)

    def close(self) -> None:
        """Closes the caio context. No write may be pending."""
        self._context.close()


class PythonWriter:
    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(1, "log writer")
        self._loop = asyncio.get_running_loop()

    def write(self, handle: int, data: bytes, offset: int, done: Written) -> None:
        def run() -> None:
            try:
                written = os.pwrite(handle, data, offset)
            except OSError as error:
                written = -(error.errno or errno.EIO)
            with contextlib.suppress(RuntimeError):  # the event loop is closed
                self._loop.call_soon_threadsafe(done, written)

        self._thread.submit(run)

    def close(self) -> None:
        self._thread.shutdown()
