"""Disk space that an agent holds back, so that it can still save registrations when its disk is full."""

from contextlib import suppress
from pathlib import Path

from weft.host.disk import disk_space
from weft.kernel.blocking import on_disk_or
from weft.kernel.errors import EnvironmentProblem
from weft.kernel.files import atomic_write
from weft.kernel.saver import saver_of
from weft.kernel.troubles import is_out_of_space

FILE = "reserve"
RESERVE_BYTES = 1024 * 1024  # some hundred registrations
FREE_BYTES_MIN = 2 * RESERVE_BYTES  # with less, a new reserve would take the room that the last one has made


class Reserve:
    """A file in the data directory. Its deletion makes room."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._is_held = False

    async def hold(self) -> None:
        """Creates the file, if it is missing and there is room."""
        if not self._is_held:
            self._is_held = await on_disk_or(False, self._directory, _create, self._directory / FILE)

    async def flush(self) -> str:
        """Like `Saver.flush`, but gives up the reserve if the disk is full, and else renews it."""
        saver = saver_of(self._directory)
        problem = await saver.flush()
        if not problem:
            await self.hold()
        elif is_out_of_space(saver.error):
            self._is_held = False
            saver.save(self._directory / FILE, None)  # the saver deletes before it writes
            problem = await saver.flush()
        return problem


def _create(path: Path) -> bool:
    """Returns whether the file exists afterwards."""
    with suppress(OSError, EnvironmentProblem):
        space = disk_space(path.parent)
        if not path.exists() and space and space.free >= FREE_BYTES_MIN:
            with atomic_write(path, syncs_directory=False) as file:
                file.write(bytes(RESERVE_BYTES))
        return path.exists()
    return False
