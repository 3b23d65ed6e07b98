"""Saves state in the background. A process acts on its state in memory, and the files catch up.

So a full, slow or hung disk stops nothing. A file that cannot be written is retried until it can. Only its
newest content waits, which bounds the memory.
"""

import asyncio
import tempfile  # noqa: F401 - for `atomic_write`, so that a daemon has it before it forks or its disk fails
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from weakref import WeakKeyDictionary

import structlog

from .blocking import Threads, on_disk_or
from .errors import EnvironmentProblem
from .files import atomic_write, write_private
from .tenant import TENANT
from .troubles import TROUBLES, Part, is_out_of_space

log = structlog.get_logger(__name__)

RETRY_S = 3.0
FLUSH_S = 3.0  # how long `flush` waits for the disk
FAILURES_MAX = 8  # in one attempt; one bad file holds up no other, and a full disk costs little

Content = bytes | Callable[[], bytes] | None
"""A file's bytes, a function that returns them in another thread, or None to delete the file."""


class Saver:
    """Writes files in `directory` and its direct subdirectories, atomically and with mode 0600."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._thread = Threads(1)
        self._waiting: dict[Path, Content] = {}
        self._batch: dict[Path, Content] = {}  # the thread removes each file that it has saved
        self._unsafe: set[Path] = set()  # files whose old content must not outlast a failed write
        self._unsafe_waiting: set[Path] = set()  # those of them that were queued after the batch began
        self._writing: asyncio.Future[None] | None = None
        self._began = 0.0
        self._timer: asyncio.Handle | None = None
        self.error: BaseException | None = None  # of the last attempt
        self.on_safe: Callable[[], None] = lambda: None  # called when `has_unsafe_files` turns false

    @property
    def has_unsafe_files(self) -> bool:
        """Whether content that was queued with `is_old_unsafe` is not on the disk yet, for any reason."""
        return bool(self._unsafe)

    def is_saved(self, path: Path) -> bool:
        """Whether all that was queued for `path` is on the disk."""
        return path not in self._waiting and path not in self._batch

    def save(self, path: Path, content: Content, *, is_old_unsafe: bool = False) -> None:
        """Queues `content` to be written to `path`, or None to delete the file. Never blocks or raises.

        With `is_old_unsafe`, a failed write deletes the file, which needs no space and no descriptor.
        """
        self._waiting[path] = content
        if is_old_unsafe:
            self._unsafe.add(path)
            self._unsafe_waiting.add(path)
        if self._timer is None and self._writing is None:
            self._timer = asyncio.get_running_loop().call_soon(self._start)  # one batch for this turn's files

    async def flush(self) -> str:
        """Waits up to FLUSH_S for the queued files. Returns why they are not all on disk, or ""."""
        loop = asyncio.get_running_loop()
        self._start()
        ends = self._began + FLUSH_S
        batches = 2 if self._waiting else 1  # the batch under way, and then the files that wait
        for _ in range(batches):
            self._start()
            if self._writing and not (await asyncio.wait((self._writing,), timeout=ends - loop.time()))[0]:
                return f"the disk of {self._directory} is slow or hangs"
        return str(self.error or "")

    def abandon(self) -> None:
        """Drops what is unsaved, because another process may own the directory from now on."""
        self._waiting.clear()
        self._batch.clear()
        self._unsafe.clear()
        self._unsafe_waiting.clear()

    def _start(self) -> None:
        if self._timer:
            self._timer.cancel()
        self._timer = None
        if self._waiting and self._writing is None:
            loop = asyncio.get_running_loop()
            self._began = loop.time()
            self._batch = self._waiting
            self._waiting = {}
            self._unsafe_waiting = set()
            self._writing = loop.run_in_executor(self._thread, self._write, self._batch)
            self._writing.add_done_callback(self._on_written)

    def _write(self, batch: dict[Path, Content]) -> None:
        """Writes a batch of files in the thread, and raises the first error. Deletes first, to make room."""
        files = sorted(batch.copy().items(), key=lambda path_and_content: path_and_content[1] is not None)
        last = {path.parent: path for path, _ in files}
        errors = list[EnvironmentProblem]()
        for path, content in files:
            if path not in batch or len(errors) >= FAILURES_MAX:
                break
            data = content() if callable(content) else content
            syncs_directory = last[path.parent] is path or path in self._unsafe
            try:
                with TROUBLES.watch(Part.DISK, str(self._directory), tracks_space=False):
                    self._write_file(path, data, syncs_directory=syncs_directory)
                batch.pop(path, None)
            except EnvironmentProblem as error:
                errors.append(error)
                if path in self._unsafe:
                    with suppress(OSError):
                        path.unlink()
        with TROUBLES.watch(Part.DISK, str(self._directory)):  # full, even if a small file did fit
            if errors:
                raise errors[0]

    def _write_file(self, path: Path, data: bytes | None, *, syncs_directory: bool) -> None:
        try:
            if data is None:
                path.unlink(missing_ok=True)
                return
            if path.parent != self._directory:
                path.parent.mkdir(mode=0o700, exist_ok=True)
        except OSError as error:
            raise EnvironmentProblem(f"cannot change {path} ({error.strerror})") from error
        with atomic_write(path, syncs_directory=syncs_directory) as file:
            file.write(data)

    def _on_written(self, writing: asyncio.Future[None]) -> None:
        error = writing.exception()
        directory = str(self._directory)
        if error and not self.error:
            log.warning("failed to save state; retrying", directory=directory, error=str(error))
        elif self.error and not error:
            log.info("state is saved again", directory=directory)
        self._writing = None
        self.error = error
        self._waiting = self._batch | self._waiting
        was_unsafe = self.has_unsafe_files
        self._unsafe &= self._batch.keys() | self._unsafe_waiting
        self._batch = {}
        if was_unsafe and not self.has_unsafe_files:
            self.on_safe()
        if error:
            self._timer = asyncio.get_running_loop().call_later(RETRY_S, self._start)
        else:
            self._start()


_savers: WeakKeyDictionary[asyncio.AbstractEventLoop, dict[Path, Saver]] = WeakKeyDictionary()


def saver_of(directory: Path) -> Saver:
    """The one Saver of `directory`. All writers share it, so that one `flush` covers them all."""
    tenant = TENANT.get()
    savers = tenant.savers if tenant else _savers.setdefault(asyncio.get_running_loop(), {})
    return savers.get(directory) or savers.setdefault(directory, Saver(directory))


async def save_ready_file(path: Path, content: bytes) -> None:
    """Writes `content` to `path` now, or in the background if the disk is full or slow.

    Raises EnvironmentProblem for a path that cannot work.
    """
    try:
        if await on_disk_or(False, path.parent, write_private, path, content) is None:
            return
    except EnvironmentProblem as error:
        if not is_out_of_space(error):
            raise
    saver_of(path.parent).save(path, content)
