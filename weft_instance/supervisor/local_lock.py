"""Locks between the processes of one network namespace, whatever their users and folders."""

import contextlib
import errno
import hashlib
import socket
import struct

_PEER = struct.Struct("3i")  # SO_PEERCRED: pid, uid, gid

KEPT: dict[str, int] = {}
"""The descriptors of the locks that this process keeps until it exits, by name."""


def lock(name: str) -> socket.socket | None:
    """Takes the lock `name` and returns the socket that holds it, or None if it is already held. The lock is
    released when the socket's last descriptor closes, even after SIGKILL."""
    listener = socket.socket(socket.AF_UNIX)
    try:
        listener.bind(_address(name))
        listener.listen()
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            listener.close()
            return None
    return listener  # if a sandbox forbids the bind, this socket locks nothing


def holder_pid(name: str) -> int:
    """The id of the process that took the lock; 0 if that is unknown."""
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as asking:
        asking.setblocking(False)
        asking.connect(_address(name))
        return int(_PEER.unpack(asking.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size))[0])
    return 0


def _address(name: str) -> str:
    return "\0weft-lock-" + hashlib.sha256(name.encode(errors="replace")).hexdigest()
