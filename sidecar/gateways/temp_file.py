"""A temporary file of fixed-size pages, shared by all buffered request bodies or all response bodies.

The file has no name, and exists only while a page is in use. A thread does all that may wait for the disk.
So a hung disk delays only the bodies that need it.
"""

import asyncio
import errno
import os
import tempfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import IO

from weft.host.disk import check_room
from weft.host.linux import RWF_NOWAIT
from weft.kernel.blocking import Threads
from weft.kernel.troubles import TROUBLES, Part

PAGE_BYTES = 32 * 1024  # half a stream's window, so a sender can always fill one more page
DIRECTORY = "/var/tmp"  # unless TMPDIR is set; /tmp is often memory
UNWRITTEN_PAGES_MAX = 128
RETRY_S = 1.0  # after a failed write


class TempFile:
    def __init__(self) -> None:
        self.pages_max = 0
        self._file: IO[bytes] | None = None  # only the thread opens and closes it
        self._end = 0  # the file's length in pages
        self._holes: list[int] = []
        self._thread = Threads(1)
        self._unwritten: dict[int, bytes] = {}
        self._is_writing = False
        self._failure = 0  # the errno of the last write

    @property
    def used_pages(self) -> int:
        return self._end - len(self._holes)

    @property
    def free_pages(self) -> int:
        return self.pages_max - self.used_pages

    @property
    def is_busy(self) -> bool:
        """Whether the disk has fallen so far behind that `write` must wait."""
        return len(self._unwritten) >= UNWRITTEN_PAGES_MAX and not self._failure

    def write(self, data: bytes) -> Page:
        """Queues one page of PAGE_BYTES for writing, and returns its handle.

        The caller must check `free_pages` and `is_busy` first. Raises OSError for as long as earlier pages
        cannot be written; those pages stay in memory.
        """
        if self._failure:
            raise OSError(self._failure, os.strerror(self._failure))
        if not self._holes:
            self._holes.append(self._end)
            self._end += 1
        self._unwritten[number := self._holes.pop()] = data
        if not self._is_writing:
            self._is_writing = True
            asyncio.get_running_loop().call_soon(self._start_writing)  # one batch for this turn's pages
        return Page(self, number)

    def _start_writing(self) -> None:
        pages = self._unwritten.copy()
        self._is_writing = bool(pages)
        if pages:
            writing = self._in_thread(lambda directory: self._write_pages(directory, pages))
            writing.add_done_callback(lambda future: self._on_written(pages, future.exception()))
        else:
            self._failure = 0

    def _write_pages(self, directory: str, pages: dict[int, bytes]) -> None:
        check_room(Path(directory), len(pages) * PAGE_BYTES)
        if self._file is None:
            self._file = tempfile.TemporaryFile(buffering=0, dir=directory)  # noqa: SIM115
        for number, data in pages.items():
            if os.pwrite(self._file.fileno(), data, number * PAGE_BYTES) < PAGE_BYTES:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def _on_written(self, pages: dict[int, bytes], error: BaseException | None) -> None:
        if error:
            self._failure = getattr(error, "errno", None) or errno.EIO
            asyncio.get_running_loop().call_later(RETRY_S, self._start_writing)
            return
        self._failure = 0
        for number, data in pages.items():
            if self._unwritten.get(number) is data:  # else another page has taken its place
                self._unwritten.pop(number, None)
        self._start_writing()

    def read_now(self, number: int) -> bytes | None:
        """Returns the page if it is in memory or in the kernel's page cache, and else None."""
        if data := self._unwritten.get(number):
            return data
        assert self._file is not None
        with suppress(OSError, NotImplementedError):  # some file systems and Pythons cannot tell
            cached = bytearray(PAGE_BYTES)
            if os.preadv(self._file.fileno(), [cached], number * PAGE_BYTES, RWF_NOWAIT) == PAGE_BYTES:
                return bytes(cached)
        return None

    def read(self, number: int) -> asyncio.Future[bytes]:
        file = self._file
        assert file is not None
        return self._in_thread(lambda _: os.pread(file.fileno(), PAGE_BYTES, number * PAGE_BYTES))

    def _in_thread[T](self, work: Callable[[str], T]) -> asyncio.Future[T]:
        directory = os.environ.get("TMPDIR") or DIRECTORY

        def watched() -> T:
            with TROUBLES.watch(Part.DISK, directory, tracks_space=False):
                return work(directory)

        return asyncio.get_running_loop().run_in_executor(self._thread, watched)

    def release(self, number: int) -> None:
        self._holes.append(number)
        self._unwritten.pop(number, None)
        if not self.used_pages:
            self._end = 0
            self._holes = []
            self._thread.submit(self._close)

    def _close(self) -> None:
        file, self._file = self._file, None
        if file is not None:
            file.close()


class Page:
    """A handle to one page of the temporary file.

    The page is freed when the handle is dropped, so none of the many ways in which a stream ends can leak it.
    """

    __slots__ = ("_file", "_number", "_reading")

    def __init__(self, file: TempFile, number: int) -> None:
        self._file = file
        self._number = number
        self._reading: asyncio.Future[bytes] | None = None

    def read(self, on_ready: Callable[[], None]) -> bytes | None:
        """Returns the page's bytes, or None while they are being read from disk. Raises OSError.

        After None, `on_ready` is called when the read has ended, and the caller tries again.
        """
        if self._reading is None:
            if data := self._file.read_now(self._number):
                return data
            self._reading = self._file.read(self._number)
            self._reading.add_done_callback(lambda _: on_ready())
        return self._reading.result() if self._reading.done() else None

    def __del__(self) -> None:
        self._file.release(self._number)
