"""Finds the user at the other end of a TCP connection within this machine (sock_diag(7)).

No query is needed at a listener where a rule in the kernel refuses other users. Such a listener has a mark.
"""

import atexit
import socket
import struct
from functools import cache
from typing import Any

_SOCK_DIAG = 4
_BY_FAMILY = 20
_REQUEST = 1
_ANY_STATE = 0xFFFFFFFF
_NO_COOKIE = b"\xff" * 8
_QUERY = struct.Struct("=IHH8xBBxxI4s16s16s4x8s")
_PORTS = struct.Struct("!HH")
_ANSWER = struct.Struct("=4xH10x4x4s56xII")  # type, both ports, uid, inode
_ANSWER_BYTES = 256  # the kernel drops the rest
# The option does nothing for TCP, needs no right, and passes to each later connection in every process.
_GUARDED = socket.SOL_SOCKET, socket.SO_BROADCAST


def mark_guarded(listener: socket.socket, is_so: bool) -> None:
    listener.setsockopt(*_GUARDED, is_so)


def is_guarded(listener_or_connection: socket.socket) -> bool:
    return bool(listener_or_connection.getsockopt(*_GUARDED))


@cache
def _kernel() -> socket.socket:
    """One socket for the process, because making it costs more than a query."""
    kernel = socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _SOCK_DIAG)
    kernel.setblocking(False)
    atexit.register(kernel.close)
    return kernel


def peer_uid(peer: tuple[Any, ...] | None, own: tuple[Any, ...] | None) -> int | None:
    """Returns the user who has created the socket at `peer` that is connected to `own`.

    Returns None if the kernel does not tell, as for a socket that is closed. Call it from one thread only.
    """
    if not (peer and own):
        return None
    family = socket.AF_INET6 if ":" in own[0] else socket.AF_INET
    ports = _PORTS.pack(peer[1], own[1])
    try:
        addresses = socket.inet_pton(family, peer[0]), socket.inet_pton(family, own[0])
        query = (family, socket.IPPROTO_TCP, _ANY_STATE, ports, *addresses, _NO_COOKIE)
        kernel = _kernel()
        kernel.send(_QUERY.pack(_QUERY.size, _BY_FAMILY, _REQUEST, *query))
        kind, found_ports, uid, inode = _ANSWER.unpack_from(kernel.recv(_ANSWER_BYTES))
    except OSError, struct.error:
        return None
    # A closed socket has no inode, and mostly the uid 0. Without any, the kernel names a listener instead.
    return int(uid) if kind == _BY_FAMILY and (inode or uid) and found_ports == ports else None
