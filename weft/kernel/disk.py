"""How much room a disk has."""

import shutil
from pathlib import Path
from typing import NamedTuple


class Space(NamedTuple):
    """In bytes. `free` leaves out what only root may use."""

    free: int
    total: int


def space_at(path: Path) -> Space | None:
    """None where the path cannot be looked at."""
    try:
        usage = shutil.disk_usage(path)
    except OSError:
        return None
    return Space(usage.free, usage.total)
