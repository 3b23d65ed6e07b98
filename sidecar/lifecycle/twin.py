"""Replaces the file of an inherited Unix socket in a hot restart, so that callers never find it absent.

A process may remove a socket's file when it closes the socket, unless the file has been replaced. asyncio
does so by default. So the successor binds a second socket under a hidden name, accepts on both, and renames
that file over the first one before its predecessor stops.
"""

import contextlib
import os
import shutil
import socket
import zlib
from pathlib import Path


class Twin:
    """A listening `socket` that will take the place of the one at `path`. Raises OSError."""

    def __init__(self, path: Path, backlog: int) -> None:
        self._path = path
        # The name is short, because a socket's path has at most 107 bytes.
        self._hidden = path.with_name(f".{zlib.crc32(os.fsencode(path.name)):08x}")
        self._hidden.unlink(missing_ok=True)  # that of a successor which was killed
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            self.socket.setblocking(False)
            _bind_closed_to_all(self.socket, self._hidden)
            self.socket.listen(backlog)
        except OSError:
            self.close()
            raise

    def take_place(self) -> None:
        """Takes the path, with the owner, mode and access list of the file there. Raises OSError."""
        first = self._path.stat()
        ours = self._hidden.stat()
        if (ours.st_uid, ours.st_gid) != (first.st_uid, first.st_gid):  # Weft's units forbid any chown
            os.chown(self._hidden, first.st_uid, first.st_gid, follow_symlinks=False)
        shutil.copystat(self._path, self._hidden)
        self._hidden.replace(self._path)

    def close(self) -> None:
        """Gives up a twin that has not taken its place."""
        self.socket.close()
        with contextlib.suppress(OSError):
            self._hidden.unlink()


def _bind_closed_to_all(listener: socket.socket, path: Path) -> None:
    before = os.umask(0o777)
    try:
        listener.bind(os.fspath(path))
    finally:
        os.umask(before)
