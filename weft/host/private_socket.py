"""The Unix sockets in a state directory, which only its user and root can reach."""

import contextlib
import os
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Protocol

MODE = 0o600


class PrivateSocket(Protocol):
    """Each process of an instance listens there in turn. The methods raise OSError."""

    @property
    def user_id(self) -> int: ...

    @property
    def path(self) -> Path: ...

    def listen(self) -> socket.socket:
        """Returns a non-blocking listener, which takes the place of the last process's."""

    def connect(self, timeout_s: float) -> socket.socket | None:
        """Returns None if nobody listens."""

    def version(self) -> object:
        """Changes whenever a process takes the place."""

    def remove(self) -> None: ...


class SocketFile:
    """A `PrivateSocket` in a directory that this process can enter."""

    def __init__(self, path: Path, kind: socket.SocketKind) -> None:
        self.path = path
        self.user_id = os.getuid()
        self._kind = kind
        self._hidden = path.with_name(f".{path.name}")

    def listen(self) -> socket.socket:
        with self.bind() as listener:
            listener.listen()
            self.publish()
            return listener.dup()

    def bind(self) -> socket.socket:
        """Binds a hidden name, so that the path leads to the last process until `publish`."""
        with socket.socket(socket.AF_UNIX, self._kind) as bound, _short(self._hidden) as address:
            bound.setblocking(False)
            self._hidden.unlink(missing_ok=True)
            bound.bind(address)
            self._hidden.chmod(MODE)
            return bound.dup()

    def publish(self) -> None:
        self._hidden.replace(self.path)

    def connect(self, timeout_s: float) -> socket.socket | None:
        with socket.socket(socket.AF_UNIX, self._kind) as client:
            client.settimeout(timeout_s)
            try:
                with _short(self.path) as address:
                    client.connect(address)
            except FileNotFoundError, ConnectionRefusedError:
                return None
            return client.dup()

    def version(self) -> object:
        found = self.path.stat()
        return found.st_ino, found.st_mtime_ns

    def remove(self) -> None:
        self.path.unlink()


@contextlib.contextmanager
def _short(path: Path) -> Iterator[str]:
    """A socket's path may have only 107 bytes, and a service's name 128. So this leads through /proc."""
    folder = os.open(path.parent, os.O_PATH)
    try:
        yield f"/proc/self/fd/{folder}/{path.name}"
    finally:
        os.close(folder)


def control_socket(state_dir: Path) -> SocketFile:
    """Where a supervisor takes requests."""
    return SocketFile(state_dir / "supervisor.sock", socket.SOCK_STREAM)


def handover_socket(state_dir: Path) -> SocketFile:
    """Where a sidecar passes its listeners to its successor."""
    return SocketFile(state_dir / "handover.sock", socket.SOCK_SEQPACKET)
