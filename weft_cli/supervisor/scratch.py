"""The private folder through which a supervisor and its sidecar exchange small files."""

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from weft.kernel.errors import EnvironmentProblem

LAST_RESORT = "/dev/shm"  # in memory; but systemd-logind clears a user's files there at logout
ROOM_BYTES = 64 * 1024


class Scratch:
    """Creates temporary folders where there is free space, so that a sidecar starts despite a full disk."""

    def __init__(self) -> None:
        self._folders: list[Path] = []
        self._is_abandoned = False  # the last one

    def folder_with_room(self) -> Path:
        """Returns a private folder with free space, the same one for as long as it has some.

        Raises EnvironmentProblem.
        """
        if self._folders and not self._is_abandoned and _has_room(self._folders[-1]):
            return self._folders[-1]
        for parent in _parents():
            with suppress(OSError):
                if _has_room(folder := Path(tempfile.mkdtemp(prefix="weft-", dir=parent))):
                    self._folders.append(folder)
                    self._is_abandoned = False
                    return folder
                folder.rmdir()
        raise EnvironmentProblem("no temporary directory can be written; free some space, or set TMPDIR")

    def abandon(self) -> None:
        """Never returns the current folder again."""
        self._is_abandoned = True

    def close(self) -> None:
        for folder in self._folders:
            shutil.rmtree(folder, ignore_errors=True)


def write_scratch(path: Path, data: bytes) -> None:
    """Replaces a private file atomically. It needs no fsync, which could hang. Raises EnvironmentProblem."""
    new = path.with_suffix(".new")
    try:
        new.touch(0o600)
        new.write_bytes(data)
        new.replace(path)
    except OSError as error:
        raise EnvironmentProblem(f"cannot write {path} ({error.strerror})") from error


def _parents() -> Iterator[str]:
    if runtime := os.environ.get("RUNTIME_DIRECTORY"):  # systemd's, in memory
        yield runtime.partition(":")[0]
    with suppress(OSError):
        yield tempfile.gettempdir()
    yield LAST_RESORT


def _has_room(folder: Path) -> bool:
    with suppress(OSError), tempfile.TemporaryFile(dir=folder) as probe:
        probe.write(bytes(ROOM_BYTES))
        probe.flush()
        return True
    return False
