"""Free disk space, and the part of it that optional files must leave free."""

import errno
import shutil
from pathlib import Path
from typing import NamedTuple

MIB = 1024 * 1024
KEPT_FREE_BYTES = 256 * MIB
"""The room for files that a process cannot do without. A server needs the most: 64 MiB of log, and then a new
snapshot beside the old one. The state of 100,000 instances takes less than 100 MiB."""


class Space(NamedTuple):
    """The free and total bytes of a file system. `free` excludes the blocks that are reserved for root."""

    free: int
    total: int

    @property
    def kept_free(self) -> int:
        """The bytes that optional files must leave free. They may use half of a very small disk."""
        return min(KEPT_FREE_BYTES, self.total // 2)


def disk_space(path: Path) -> Space | None:
    try:
        usage = shutil.disk_usage(path)
    except OSError:
        return None
    return Space(usage.free, usage.total)


def check_room(place: Path, size: int) -> None:
    """Raises OSError with ENOSPC unless an optional file, such as a backup, may take `size` more bytes on the
    disk of `place`.

    The rule is the same on every disk, because a process cannot tell whether a server has its log there. A
    file system that tells no size, such as a mounted bucket, always has room.
    """
    space = disk_space(place)
    if space and space.total and space.free - size < space.kept_free:
        kept_mib = space.kept_free // MIB
        raise OSError(errno.ENOSPC, f"too little disk space: {kept_mib} MiB must stay free for Weft's state")
