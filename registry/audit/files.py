"""The append-only files of an audit log. They rotate by size, and their number is limited.

    audit.log                    the current file
    audit.log.000000000001       rotated files, named by the number of their first line
    audit.log.head               the newest synced head, which the next start checks

On a disk that is short of room, the files rotate early. The oldest lines then give way to the new ones, so
that neither this log nor the replicated one has to stop.

These calls block, so `log.py` writes from a thread.
"""

import os
from collections.abc import Iterable
from pathlib import Path

import orjson
import structlog

from weft.host.disk import check_room

from .chain import GENESIS, LINE_BYTES_MAX, Head, Line, parse_line
from .errors import AuditFileUnusable
from .settings import AuditSettings

log = structlog.get_logger(__name__)

_MODE = 0o600
_HEAD_BYTES = 128  # the `.head` file is padded to this size, because it is overwritten in place
_SEQ_DIGITS = 12
SHORT_DISK_BYTES = 8 * 1024 * 1024  # what all files together may take of the room that is kept free


class AuditFiles:
    """The open files. `head` identifies the last line. `tampering` describes any damage found on opening."""

    def __init__(self, settings: AuditSettings) -> None:
        """Opens or creates the audit log's files, and finds the last line. Raises AuditFileUnusable."""
        self._path = settings.path
        self._bytes_max = settings.file_bytes
        self._count_max = settings.files
        self.tampering = ""
        self.torn_bytes = 0  # the size of a last line that a crash cut off; it was never acknowledged
        try:
            self._handle = os.open(self._path, _FLAGS, _MODE)
            self._head_file = os.open(_sibling_path(self._path, "head"), _FLAGS, _MODE)
            self.head = self._recover()
        except OSError as error:
            raise AuditFileUnusable(
                f"audit log {self._path}: {error.strerror or error}; "
                "create its directory, and make it writable for this user"
            ) from error
        self._first_seq = self.head.seq + 1 if not self._size else self._read_first_seq(self._handle)

    def _recover(self) -> Head:
        """Reads the chain's head from the log, and compares it with the `.head` file to detect tampering."""
        self._size = os.fstat(self._handle).st_size
        tail = os.pread(self._handle, LINE_BYTES_MAX, max(0, self._size - LINE_BYTES_MAX))
        whole, newline, torn = tail.rpartition(b"\n")
        if torn:
            self.torn_bytes = len(torn)
            self._size -= len(torn)
            os.ftruncate(self._handle, self._size)
        last = whole.rpartition(b"\n")[2] if newline else self._last_rotated_line()
        noted = _parse_head(os.pread(self._head_file, _HEAD_BYTES, 0))
        line = parse_line(last) if last else None
        if last and (line is None or not line.has_valid_hash):
            self.tampering = "the last line was changed"
        elif noted and noted.seq > (line.seq if line else 0):
            self.tampering = f"lines up to {noted} are gone"
        elif noted and line and noted.seq == line.seq and noted.hash != line.hash:
            self.tampering = f"line {noted.seq} is not the one that was written"
        return _resume_head(line, noted)

    def _last_rotated_line(self) -> bytes:
        older = self.rotated_files()
        if not older:
            return b""
        with older[-1].open("rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - LINE_BYTES_MAX))
            return file.read().rstrip(b"\n").rpartition(b"\n")[2]

    def _read_first_seq(self, handle: int) -> int:
        line = parse_line(os.pread(handle, LINE_BYTES_MAX, 0).partition(b"\n")[0])
        return line.seq if line else 0

    def rotated_files(self) -> list[Path]:
        """Returns the rotated files, oldest first."""
        begin = self._path.name + "."
        names = [path.name for path in self._path.parent.iterdir() if path.name.startswith(begin)]
        ends = sorted(end for name in names if (end := name.removeprefix(begin)).isdigit())
        return [_sibling_path(self._path, end) for end in ends if len(end) == _SEQ_DIGITS]

    def append(self, lines: bytes, head: Head) -> None:
        """Writes all lines or none. They survive a crash, but not yet a power loss. Raises OSError."""
        if self._size and not self._fits(len(lines)):
            self._rotate()
        view = memoryview(lines)
        offset = self._size
        try:
            while view:
                count = os.pwrite(self._handle, view, offset)
                view = view[count:]
                offset = offset + count
        except OSError:
            os.ftruncate(self._handle, self._size)
            raise
        self._size = offset
        self.head = head

    def _fits(self, added_bytes: int) -> bool:
        """Whether the current file may grow by so much."""
        size = self._size + added_bytes
        if size > self._bytes_max:
            return False
        if size <= SHORT_DISK_BYTES // self._count_max:
            return True
        try:
            check_room(self._path.parent, added_bytes)
        except OSError as error:
            log.warning("rotating the audit log early", path=str(self._path), error=error.strerror)
            return False
        return True

    def sync(self) -> None:
        """Returns when everything appended survives a loss of power. Raises OSError."""
        os.fdatasync(self._handle)
        text = orjson.dumps({"seq": self.head.seq, "hash": self.head.hash})
        os.pwrite(self._head_file, text.ljust(_HEAD_BYTES), 0)

    def _rotate(self) -> None:
        self.sync()
        fresh = _sibling_path(self._path, "new")
        handle = os.open(fresh, _FLAGS | os.O_TRUNC, _MODE)
        self._path.rename(_sibling_path(self._path, f"{self._first_seq:0{_SEQ_DIGITS}}"))
        fresh.rename(self._path)
        os.close(self._handle)
        self._handle = handle
        self._size = 0
        self._first_seq = self.head.seq + 1
        for old in self.rotated_files()[: -(self._count_max - 1) or None]:
            old.unlink()

    def close(self) -> None:
        os.close(self._handle)
        os.close(self._head_file)


_FLAGS = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW


def _sibling_path(path: Path, end: str) -> Path:
    return path.with_name(f"{path.name}.{end}")


def _parse_head(text: bytes) -> Head | None:
    try:
        fields = orjson.loads(text)
        return Head(int(fields["seq"]), str(fields["hash"]))
    except ValueError, KeyError, TypeError:
        return None


def _resume_head(line: Line | None, noted: Head | None) -> Head:
    """The number and hash that the next audit line follows. Numbers of missing lines are never reused."""
    if line is None:
        return Head(noted.seq, GENESIS) if noted else Head()
    return Head(max(line.seq, noted.seq if noted else 0), line.hash)


def sort_files(paths: Iterable[Path]) -> list[Path]:
    """Sorts a log's files by their first lines, and omits empty files. Raises AuditFileUnusable."""
    first_lines = [(first, path) for path in paths if (first := _first_line(path))]
    return [
        path
        for _, path in sorted(
            first_lines, key=lambda first_line: (_sequence_number(first_line[0]), first_line[1].name)
        )
    ]


def _first_line(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            return file.readline(LINE_BYTES_MAX)
    except OSError as error:
        raise AuditFileUnusable(
            f"audit log {path}: cannot be read ({error.strerror}); it belongs to the user that wrote it"
        ) from error


def _sequence_number(line: bytes) -> int:
    """An audit line's number, or 0 if unreadable, so that its file sorts first and fails verification."""
    parsed = parse_line(line.removesuffix(b"\n"))
    return parsed.seq if parsed else 0


def read_head_file(path: Path) -> Head | None:
    """Reads a `.head` file. Raises AuditFileUnusable."""
    return _parse_head(_first_line(path))
