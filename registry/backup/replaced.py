"""Keeps the state that a restore replaces, so that a restore of the wrong file can be taken back.

<data dir>/replaced/backup-000001-20270105T141700Z.snap

The copies are ordinary snapshots. They are named and deleted by the rule of `dated.py`.
"""

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import structlog

from weft.host.disk import check_room
from weft.kernel.errors import EnvironmentProblem
from weft.kernel.files import atomic_write, sync_directory

from ..replica.port import Log
from . import dated
from .restore_checks import is_in_use
from .snapshot_saver import create_archive

log = structlog.get_logger(__name__)

FOLDER = "replaced"


class Copy(NamedTuple):
    """Where the replaced state is, or the problem that prevented a copy. Both are empty if none was due."""

    file: str = ""
    problem: str = ""


class ReplacedStates:
    def __init__(self, replica: Log, data_dir: Path | None) -> None:
        self._log = replica
        self._data_dir = data_dir
        self._writing = asyncio.Lock()

    async def keep(self, now_ms: int, *, restored_bytes: int) -> Copy:
        """Saves the present state, if that leaves room for a restore of `restored_bytes`.

        A failure does not stop the restore, which may be the way out of it.
        """
        if self._data_dir is None or not is_in_use(self._log.view()):
            return Copy()
        async with self._writing:
            meta, archive = await create_archive(self._log, now_ms)
            # The restore enters the log, and a snapshot that is taken meanwhile holds both states.
            needed_bytes = 2 * restored_bytes + meta.size
            folder = self._data_dir / FOLDER
            try:
                with archive:
                    path = await asyncio.to_thread(_write, folder, archive.getvalue(), now_ms, needed_bytes)
            except EnvironmentProblem as error:
                log.warning("failed to save the state before a restore", error=str(error))
                return Copy(problem=str(error))
        log.info("saved the state before a restore", file=str(path))
        return Copy(file=str(path))


def _write(folder: Path, archive: bytes, created_ms: int, needed_bytes: int) -> Path:
    try:
        folder.mkdir(mode=0o700, exist_ok=True)
        sync_directory(folder.parent)
    except OSError as error:
        raise EnvironmentProblem(f"cannot create {folder} ({error.strerror})") from error
    dated.delete_scratch(folder)
    path = dated.next_path(folder, created_ms)
    with atomic_write(path) as file:
        check_room(folder, len(archive) + needed_bytes)
        file.write(archive)
    with suppress(EnvironmentProblem):  # the copy is there, and the next restore tries again
        dated.delete_surplus(folder)
    return path.absolute()
