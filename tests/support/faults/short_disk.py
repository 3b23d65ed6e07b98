"""A disk that is short of room, for the code of this process."""

import shutil
from types import SimpleNamespace

from weft.host.disk import KEPT_FREE_BYTES


def bytes_below(folder):
    return sum(path.stat().st_size for path in folder.rglob("*") if path.is_file())


def leave_room(monkeypatch, folder, size):
    """Every disk then seems to have room for `size` more bytes of optional files. Those in `folder` count."""
    limit = bytes_below(folder) + size + KEPT_FREE_BYTES

    def disk_usage(_path):
        return SimpleNamespace(total=100 * KEPT_FREE_BYTES, free=limit - bytes_below(folder))

    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
