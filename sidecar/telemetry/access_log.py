"""Writes the access log in batches from a thread, so that a slow disk or pipe never blocks the event loop.

While a write hangs, new lines wait in the bounded queue. SIGHUP reopens the file, for log rotation.
"""

import asyncio
import contextvars
import os
import stat
import sys
from functools import partial
from pathlib import Path

import structlog

from weft.host.disk import check_room
from weft.kernel.blocking import Threads
from weft.kernel.tenant import TENANT
from weft.kernel.troubles import TROUBLES, Part
from weft.telemetry.output import write_lines

from .counters import ACCESS_LOG_LINES
from .sinks import LogQueue
from .stats import Telemetry

PAUSE_S = 0.5  # between batches
UNREAD_S = 2.0  # how long `flush` waits for a disk or a reader
FILE_MODE = 0o640  # not world-readable, because the log reveals callers and paths

log = structlog.get_logger(__name__)


class AccessLog:
    """Writes the queued log lines to a file, or to standard output if the path is empty."""

    def __init__(self, lines: LogQueue, telemetry: Telemetry) -> None:
        self._lines = lines
        self._telemetry = telemetry
        self._file = _File("")
        self._ignored = ""
        self._writing: asyncio.Future[bool] | None = None  # the last batch for `_file`

    async def set_path(self, path: str) -> None:
        if path and TENANT.get():  # it could name a neighbour's file
            if path != self._ignored:
                log.warning("a shared proxy opens no files; the access log follows here", path=path)
            self._ignored = path
            path = ""
        if path != self._file.path:
            self._start_batch()
            self._file.close()
            self._file = _File(path)
            self._writing = None

    async def reopen(self) -> None:
        self._file.close()

    async def run(self) -> None:
        while True:
            await self._lines.has_lines.wait()
            await asyncio.sleep(PAUSE_S)
            if self._writing is None or self._writing.done():
                self._start_batch()

    async def flush(self) -> None:
        self._start_batch()
        if self._writing:
            await asyncio.wait((self._writing,), timeout=UNREAD_S)

    async def close(self) -> None:
        await self.flush()
        self._file.close()

    def _start_batch(self) -> None:
        if not (lines := self._lines.take()):
            return

        def count(writing: asyncio.Future[bool]) -> None:
            result = "written" if writing.result() else "dropped"
            self._telemetry.count(ACCESS_LOG_LINES, result).value += len(lines)

        self._writing = self._file.write(b"".join(lines))
        self._writing.add_done_callback(count)


class _File:
    """The access log's file at one path, or standard output if the path is "".

    Each has its own writer thread, so that a new path works although the old one hangs.
    """

    def __init__(self, path: str) -> None:
        self.path = path
        self._name = path or "stdout"
        self._thread = Threads(1)
        self._descriptor: int | None = None  # None until something is written
        self._failing = False

    def write(self, text: bytes) -> asyncio.Future[bool]:
        """Appends `text` in the file's thread. The future's result is whether the write succeeded."""
        write = partial(contextvars.copy_context().run, self._write, text)  # as the same tenant
        return asyncio.get_running_loop().run_in_executor(self._thread, write)

    def close(self) -> None:
        """Closes the file after the writes so far. A later write opens it again."""
        if self.path:
            self._thread.submit(self._close)

    def _write(self, text: bytes) -> bool:
        try:
            with TROUBLES.watch(Part.LOG, self._name):
                standard = tenant.output if (tenant := TENANT.get()) else sys.stdout
                descriptor = self._open() if self.path else standard.fileno()
                if self.path and stat.S_ISREG(os.fstat(descriptor).st_mode):
                    check_room(Path(self.path).parent, len(text))
                write_lines(descriptor, text)
        except (OSError, ValueError) as error:
            if not self._failing:
                log.error("failed to write the access log", path=self._name, error=str(error))
            self._failing = True
            return False
        self._failing = False
        return True

    def _open(self) -> int:
        if self._descriptor is None:
            # With O_NONBLOCK, opening a named pipe without a reader fails instead of blocking.
            flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC | os.O_NONBLOCK
            self._descriptor = os.open(self.path, flags, FILE_MODE)
        return self._descriptor

    def _close(self) -> None:
        descriptor, self._descriptor = self._descriptor, None
        with TROUBLES.watch(Part.LOG, self._name):  # also ends a report that the file's disk is full
            if descriptor is not None:
                os.close(descriptor)
