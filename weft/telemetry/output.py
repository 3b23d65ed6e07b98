"""Standard output and error for long-running processes: a write never waits for the reader.

A thread does the writing. If it falls behind, the oldest lines are dropped and counted. The descriptors stay
blocking, because O_NONBLOCK would also apply to each program that shares them, such as the application.
"""

import atexit
import contextlib
import errno
import io
import os
import select
import signal
import sys
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, TextIO

from ..kernel.tenant import TENANT
from ..kernel.troubles import TROUBLES, Part

QUEUED_BYTES_MAX = 1024 * 1024  # per output
WRITE_BYTES_MAX = select.PIPE_BUF  # a pipe write of this size is atomic
DRAIN_S = 2.0  # how long an exiting process waits for its reader
RETRY_S = 5.0  # between attempts to write to a full disk

Notice = Callable[[int], str]
"""Returns the line that says how many lines were dropped."""


class QueuedOutput(io.RawIOBase):
    """A non-blocking stream that queues lines, which a thread writes to a file descriptor. Thread-safe."""

    def __init__(self, descriptor: int, name: str, notice: Notice) -> None:
        self.name = name
        self.dropped = 0  # lines
        self._descriptor = descriptor
        self._notice = notice
        self._reported = 0  # of the dropped lines
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._is_writing = False
        self._changed = threading.Condition()  # re-entrant, because a finaliser or signal handler may log
        self._thread: threading.Thread | None = None

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._descriptor

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def write(self, data: Any) -> int:
        lines = bytes(data)
        if not lines or sys.is_finalizing():  # by then the thread has stopped, perhaps with the lock
            return len(lines)
        with self._changed:
            self._queue.append(lines)
            self._queued_bytes += len(lines)
            while self._queued_bytes > QUEUED_BYTES_MAX:
                self.dropped += self._pop().count(b"\n")
            self._changed.notify_all()
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name=self.name, daemon=True)
                self._thread.start()
        return len(lines)

    def drain(self, timeout_s: float) -> bool:
        """Waits up to `timeout_s` for the queued lines to be written. Returns whether none is left."""
        with self._changed:
            return self._changed.wait_for(lambda: not (self._queue or self._is_writing), timeout_s)

    def close(self) -> None:
        """Lets the thread end after the queued lines. The descriptor stays open."""
        super().close()
        if not sys.is_finalizing():
            with self._changed:
                self._changed.notify_all()

    def _pop(self) -> bytes:
        self._queued_bytes -= len(lines := self._queue.popleft())
        return lines

    def _run(self) -> None:
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # the main thread handles them
        failure = 0
        while self._queue or not self.closed:
            lines, dropped = self._take(RETRY_S if failure in (errno.ENOSPC, errno.EDQUOT) else None)
            notice = self._notice(dropped - self._reported) + "\n" if dropped > self._reported else ""
            line_end = b"\n" if failure else b""  # a failed write may have left half a line
            try:
                with TROUBLES.watch(Part.LOG, self.name):
                    write_lines(self._descriptor, line_end + notice.encode() + lines)
                failure = 0
                self._reported = dropped
            except OSError as error:
                failure = error.errno or errno.EIO
            with self._changed:
                self.dropped += lines.count(b"\n") if failure else 0
                self._is_writing = False
                self._changed.notify_all()

    def _take(self, timeout_s: float | None) -> tuple[bytes, int]:
        """Waits for lines. Returns about one write's worth, and how many were dropped before them."""
        with self._changed:
            self._changed.wait_for(lambda: self._queue or self.closed, timeout_s)
            lines = b""
            while self._queue and len(lines) < WRITE_BYTES_MAX:
                lines += self._pop()
            self._is_writing = True
            return lines, self.dropped


def write_lines(descriptor: int, text: bytes) -> None:
    """Blocks until all of `text` is written. Raises OSError."""
    for part in _split_at_line_ends(text):
        while part:
            try:
                part = part[os.write(descriptor, part) :]
            except BlockingIOError:  # a program that shares the descriptor may have set O_NONBLOCK
                writable = select.poll()
                writable.register(descriptor, select.POLLOUT)
                writable.poll()


def _split_at_line_ends(text: bytes) -> Iterator[bytes]:
    """Splits `text` into atomic writes. Otherwise processes that share a pipe could mix their lines."""
    at = 0
    while at < len(text):
        end = text.rfind(b"\n", at, at + WRITE_BYTES_MAX) + 1 or text.find(b"\n", at) + 1 or len(text)
        yield text[at:end]
        at = end


class ByTenant(io.TextIOBase):
    """Stands in for standard output or error, and passes a tenant's text to that one's own output."""

    def __init__(self, common: TextIO) -> None:
        self._common = common

    def write(self, text: str) -> int:
        stream = tenant.output if (tenant := TENANT.get()) else self._common
        return (self._common if stream.closed else stream).write(text)

    def fileno(self) -> int:
        return self._common.fileno()


def open_queued(descriptor: int, name: str, notice: Notice) -> TextIO:
    """The descriptor's number stays taken while any thread has the stream, and so might still write to it."""
    weakref.finalize(output := QueuedOutput(descriptor, name, notice), os.close, descriptor)
    return io.TextIOWrapper(output, "utf-8", "backslashreplace", line_buffering=True)


def end(stream: TextIO) -> None:
    """Ends a stream of `open_queued` for its reader. Blocks for DRAIN_S at most."""
    output = stream.buffer
    assert isinstance(output, QueuedOutput)
    output.drain(DRAIN_S)
    stream.close()
    with contextlib.suppress(OSError), open(os.devnull, "wb") as nowhere:  # noqa: PTH123
        os.dup2(nowhere.fileno(), output.fileno(), inheritable=False)


_outputs: list[QueuedOutput] = []
_dropped_by_workers = 0


def queue_standard_streams(notice: Notice) -> None:
    """Replaces `sys.stdout` and `sys.stderr`, which covers `print`, warnings and tracebacks too. Leaves a
    stream alone that is closed or already replaced."""
    for name in ("stdout", "stderr"):
        stream: TextIO | None = getattr(sys, name)
        if stream is not None and stream is getattr(sys, f"__{name}__"):
            stream.flush()
            _outputs.append(output := QueuedOutput(stream.fileno(), name, notice))
            queued = io.TextIOWrapper(output, stream.encoding, "backslashreplace", line_buffering=True)
            setattr(sys, name, queued)


def lines_dropped() -> int:
    return sum(output.dropped for output in _outputs) + _dropped_by_workers


def count_dropped_by_worker(lines: int) -> None:
    global _dropped_by_workers
    _dropped_by_workers += lines


@atexit.register
def drain() -> None:
    """Waits up to DRAIN_S for the queued lines. Call it before the process ends other than by `sys.exit`."""
    ends = time.monotonic() + DRAIN_S
    for output in _outputs:
        output.drain(ends - time.monotonic())
