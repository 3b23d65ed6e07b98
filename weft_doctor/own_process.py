"""Finds the server or agent that listens on a port of this machine, for machines without Weft's units."""

import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from weft.host.listening import listeners

_PROC = Path("/proc")


class OwnProcess(NamedTuple):
    pid: int
    role: str  # "server" or "agent"
    words: tuple[str, ...]  # its command line

    def flag(self, name: str) -> str:
        for word, following in zip(self.words, (*self.words[1:], ""), strict=True):
            if word.partition("=")[0] == name:
                return word.partition("=")[2] or following
        return ""

    @property
    def data_dir(self) -> Path | None:
        """The process's --data-dir, as a path through /proc, because the process may have its own mounts."""
        path = self.flag("--data-dir")
        return _PROC / f"{self.pid}/{'root' if path.startswith('/') else 'cwd'}/{path}" if path else None


def find_own_process(host: str, port: int) -> OwnProcess | None:
    """Returns the local Weft server or agent that listens at this address, or None.

    Doctor may send its token to the servers that this process's files name, because it sends the token to
    this port too.
    """
    sockets = {f"socket:[{listener.inode}]" for listener in listeners(port) if listener.accepts_host(host)}
    if not sockets:
        return None
    for folder in _PROC.glob("[0-9]*"):
        with suppress(OSError):  # it has exited, or is another user's
            if any(_target(descriptor) in sockets for descriptor in (folder / "fd").iterdir()):
                words = tuple(map(os.fsdecode, (folder / "cmdline").read_bytes().split(b"\0")))
                role = next((word for word in words if word in ("server", "agent")), "")
                return OwnProcess(int(folder.name), role, words) if role else None
    return None


def _target(descriptor: Path) -> str:
    try:
        return str(descriptor.readlink())
    except OSError:
        return ""
