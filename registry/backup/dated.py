"""The dated copies of `backup.snap`, and the rule by which they are deleted.

<dir>/backup-000042-20270105T141700Z.snap

The number orders the copies, because a clock may be wrong. They have no keys files of their own: `files.py`
keeps every key that an earlier backup had.
"""

import filecmp
import re
import shutil
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

from weft.kernel.errors import EnvironmentProblem
from weft.kernel.files import atomic_write

RECENT_KEPT = 48
DAYS_KEPT = 30
BYTES_MAX = 2 * 1024**3
ALWAYS_KEPT = 2  # the newest backup and the one before it, whatever their size

_TIME = "%Y%m%dT%H%M%SZ"
_NAME = re.compile(r"backup-(\d{6,})-((\d{8})T\d{6}Z)\.snap")
_SCRATCH = re.compile(rf"\.{_NAME.pattern}\.\w{{8}}")
_GZIP = b"\x1f\x8b\x08\x00"  # the time of the snapshot follows, in four bytes


class Dated(NamedTuple):
    number: int
    day: str
    size: int
    path: Path


def surplus(copies: Sequence[Dated]) -> list[Dated]:
    """Returns the copies to delete. `copies` has the oldest first.

    The last RECENT_KEPT stay, and the first of each of the last DAYS_KEPT days that have one. Above
    BYTES_MAX, the oldest go too, and the first of a day go last.
    """
    daily = [next(of_day) for _, of_day in groupby(copies, key=lambda copy: copy.day)][-DAYS_KEPT:]
    kept = {*daily, *copies[-RECENT_KEPT:]}
    size = sum(copy.size for copy in kept)
    for copy in sorted(kept.difference(copies[-ALWAYS_KEPT:]), key=lambda copy: (copy in daily, copy)):
        if size > BYTES_MAX:
            kept.remove(copy)
            size -= copy.size
    return [copy for copy in copies if copy not in kept]


def dated_copies(directory: Path) -> list[Dated]:
    """Lists the copies that Weft has made, the oldest first. Raises EnvironmentProblem."""
    copies = []
    with _using(directory):
        for path in directory.iterdir():
            if match := _NAME.fullmatch(path.name):
                status = path.lstat()
                if stat.S_ISREG(status.st_mode) and _time_in_header(path) == match[2]:
                    copies.append(Dated(int(match[1]), match[3], status.st_size, path))
    return sorted(copies)


def keep_dated(snapshot: Path, created_ms: int) -> None:
    """Makes a dated copy of a valid snapshot, unless it has one. Raises EnvironmentProblem."""
    directory = snapshot.parent
    time = _format_time(created_ms // 1000)
    with _using(directory):
        for copy in dated_copies(directory):
            if time in copy.path.name and filecmp.cmp(copy.path, snapshot, shallow=False):
                return
        with snapshot.open("rb") as source, atomic_write(next_path(directory, created_ms)) as file:
            shutil.copyfileobj(source, file)


def next_path(directory: Path, created_ms: int) -> Path:
    """Returns the name for a new copy. Raises EnvironmentProblem."""
    with _using(directory):
        taken = [int(match[1]) for path in directory.iterdir() if (match := _NAME.fullmatch(path.name))]
    return directory / f"backup-{max(taken, default=0) + 1:06}-{_format_time(created_ms // 1000)}.snap"


def delete_surplus(directory: Path) -> None:
    """Raises EnvironmentProblem."""
    with _using(directory):
        for copy in surplus(dated_copies(directory)):
            copy.path.unlink(missing_ok=True)


def delete_scratch(directory: Path) -> None:
    """Deletes the parts of copies that a crash has left."""
    with suppress(OSError):
        for path in directory.iterdir():
            if _SCRATCH.fullmatch(path.name):
                path.unlink()


def _time_in_header(path: Path) -> str:
    """A file is Weft's own only if its name has the time of its gzip header."""
    with suppress(PermissionError), path.open("rb") as file:
        if file.read(len(_GZIP)) == _GZIP:
            return _format_time(int.from_bytes(file.read(4), "little"))
    return ""


def _format_time(seconds: int) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime(_TIME)


@contextmanager
def _using(directory: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        place = error.filename or directory
        raise EnvironmentProblem(f"cannot use {place} ({error.strerror}); check its permissions") from error
