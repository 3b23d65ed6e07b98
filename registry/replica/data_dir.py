"""The data directory: its lock, its format version and its permissions.

    FORMAT     "weft data 2"; written last when a directory is set up
    LOCK       held with flock while a server runs
    SERVER     who this server is (`server_file`)
    DIVERGED   only if the server has stopped because its log differs from the majority's
    log/       segments and snapshots (`wal`)

Every refusal is one DataDirProblem and leaves the directory as it was.
"""

import fcntl
import os
import re
import stat
from pathlib import Path
from types import TracebackType
from typing import Self

from weft.kernel.errors import DataDirProblem
from weft.kernel.files import write_private
from weft.kernel.presence import exists

FORMAT = "weft data 2"
START_EMPTY = (
    "move the data directory aside, and join as a new server; if no other server is left, restore a backup"
)
"""The remedy for a damaged directory. An older copy of it is none: that server would forget its votes."""
_FORMAT_FILE = "FORMAT"
_LOCK_FILE = "LOCK"
_LOG = "log"
_FORMAT_BYTES_MAX = 256
_SETTING_UP = re.compile(r"LOCK|log|FORMAT\.tmp|\.FORMAT\.\w+|lost\+found|keys")
"""The names that a new data directory may already contain: leftovers of a crashed setup, the folder that mkfs
makes, and the server's own keys (`registry.processes.cluster_init`)."""


class DataDir:
    """A locked data directory. `close` releases the lock."""

    def __init__(self, path: Path, lock: int) -> None:
        self.path = path
        self._lock: int | None = lock

    @classmethod
    def open(cls, path: Path) -> Self:
        """Makes or checks the directory and locks it. Raises DataDirProblem, EnvironmentProblem."""
        try:
            return cls._open(path)
        except OSError as error:
            raise DataDirProblem(
                f"data directory {path}: {error.strerror or error}; use a writable directory"
            ) from error

    @classmethod
    def _open(cls, path: Path) -> Self:
        if not exists(path):
            path.mkdir(mode=0o700, parents=True)
        check_permissions(path)
        _check_content(path)
        directory = cls(path, lock_directory(path))
        try:
            directory._set_up()
        except BaseException:
            directory.close()
            raise
        return directory

    @property
    def log(self) -> Path:
        return self.path / _LOG

    def _set_up(self) -> None:
        self.log.mkdir(mode=0o700, exist_ok=True)
        marker = self.path / _FORMAT_FILE
        if not exists(marker):
            write_private(marker, f"{FORMAT}\n".encode())

    def close(self) -> None:
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def check_permissions(path: Path) -> None:
    """Raises DataDirProblem if other users may write to the directory, or this user may not."""
    about = path.stat()
    if not stat.S_ISDIR(about.st_mode):
        raise DataDirProblem(f"data directory {path}: is not a directory; check the path")
    if about.st_uid not in (os.geteuid(), 0) or about.st_mode & 0o022:
        raise DataDirProblem(
            f"data directory {path}: is owned or writable by another user; "
            f"run: chown {os.geteuid()} {path}; chmod 700 {path}"
        )
    if not os.access(path, os.R_OK | os.W_OK | os.X_OK):
        raise DataDirProblem(
            f"data directory {path}: this user may not read and write it; fix its owner or mode"
        )


def _check_content(path: Path) -> None:
    marker = path / _FORMAT_FILE
    if exists(marker):
        with marker.open("rb") as file:
            version = file.read(_FORMAT_BYTES_MAX).decode("utf-8", "replace").strip()
        if version != FORMAT:
            raise DataDirProblem(
                f"data directory {path}: was written by another version ({version[:64]!r}, expected "
                f"{FORMAT!r}); use the Weft version that wrote it, or another directory"
            )
        return
    if any((path / _LOG).glob("*")):
        raise DataDirProblem(f"data directory {path}: has a log but no {_FORMAT_FILE} file; {START_EMPTY}")
    if strangers := sorted(child.name for child in path.iterdir() if not _SETTING_UP.fullmatch(child.name)):
        raise DataDirProblem(
            f"data directory {path}: has {strangers[0]!r} but no {_FORMAT_FILE} file, so it is not Weft's; "
            "use an empty directory, or a new one"
        )


def lock_directory(path: Path) -> int:
    """Locks the directory. Closing the returned descriptor unlocks it. Raises DataDirProblem, OSError."""
    lock = os.open(path / _LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(lock)
        raise DataDirProblem(
            f"data directory {path}: another Weft process uses it; stop it, or use another directory"
        ) from None
    return lock
