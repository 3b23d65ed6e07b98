"""Distinguishes a half-closed caller from one that has gone.

Both send EOF. The first waits for its response (`printf … | nc`), while the request of the second should be
cancelled at once. A sidecar's HTTP/1.1 callers are on this machine, so we ask the kernel about their socket.
"""

import asyncio
import select
import socket
import struct

from .socket_options import original_destination

_SOCK_DIAG = 4  # NETLINK_SOCK_DIAG; numbers and layouts are those of sock_diag(7)
_BY_FAMILY = 20
_REQUEST = 1
_ANY_STATE = 0xFFFF_FFFF
_NO_COOKIE = b"\xff" * 8
_HEADER = struct.Struct("=IHHII")
_QUERY = struct.Struct("=BBxxI2s2s16s16sI8s")
_INODE_AT = _HEADER.size + 68
_ANSWER_BYTES = 4096


def has_gone(transport: asyncio.BaseTransport) -> bool:
    """Whether the caller has closed, although the event loop has not read that far yet."""
    if transport.is_closing():  # it may have no socket any more
        return True
    poll = select.poll()
    poll.register(transport.get_extra_info("socket"), select.POLLIN | select.POLLRDHUP)
    ready = poll.poll(0)
    # Unread bytes may be a large body, behind which the caller's kernel still holds the EOF.
    return bool(ready) and not is_peer_reading(transport, default=ready[0][1] == select.POLLIN)


def is_peer_reading(transport: asyncio.BaseTransport, *, default: bool = False) -> bool:
    """Whether the other end is still open. Returns `default` if the kernel does not know."""
    ours: socket.socket = transport.get_extra_info("socket")
    try:
        if ours.family == socket.AF_UNIX:
            poll = select.poll()
            poll.register(ours.fileno(), 0)
            return not poll.poll(0)  # POLLHUP: both directions have ended
        return _has_owner(ours.family, ours.getpeername(), original_destination(ours) or ours.getsockname())
    except OSError:
        return default


def _has_owner(family: int, theirs: tuple[str, int], ours: tuple[str, int]) -> bool:
    """Whether a process has the TCP socket at `theirs` that is connected to `ours`. Raises OSError."""
    ports = [end[1].to_bytes(2, "big") for end in (theirs, ours)]
    addresses = [socket.inet_pton(family, end[0]) for end in (theirs, ours)]
    request = _QUERY.pack(family, socket.IPPROTO_TCP, _ANY_STATE, *ports, *addresses, 0, _NO_COOKIE)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _SOCK_DIAG) as kernel:
        kernel.send(_HEADER.pack(_HEADER.size + len(request), _BY_FAMILY, _REQUEST, 0, 0) + request)
        response = kernel.recv(_ANSWER_BYTES, socket.MSG_DONTWAIT)
    if _HEADER.unpack_from(response)[1] != _BY_FAMILY:
        raise OSError("this machine has no such socket")
    return response[_INODE_AT : _INODE_AT + 4] != bytes(4)  # a closed socket may linger, but its inode is 0
