"""Finds the listeners of a TCP port without connecting (sock_diag(7)).

Many servers treat a test connection that sends nothing as an error. MariaDB logs a warning for each.
"""

import socket
import struct
from collections.abc import Iterator
from typing import NamedTuple

_SOCK_DIAG = 4
_BY_FAMILY = 20
_DUMP_REQUEST = 0x301
_LISTENING = 1 << 10
_V6_ONLY = 11
_REQUEST = struct.Struct("=IHH8xBBxxI2s46x")
_HEADER = struct.Struct("=IH10x")  # length, type
_SOCKET = struct.Struct("=4x2s2x16s32xIIII")  # port, address, connections that wait, backlog, uid, inode
_ATTRIBUTE = struct.Struct("=HH")  # length, type
_ANSWER_BYTES = 32_768  # the most that the kernel sends at once


class Listener(NamedTuple):
    host: str
    is_dual_stack: bool
    is_full: bool  # the backlog is full, so a connection would hang
    inode: int
    waiting: int = 0  # connections that the program has not accepted yet
    uid: int = 0  # of the user who has created the socket

    def accepts_host(self, host: str) -> bool:
        """Whether the listener accepts connections to `host`, an address of this machine."""
        if ":" in host:
            return self.host in (host, "::")
        return self.host in (host, "0.0.0.0") or (self.host == "::" and self.is_dual_stack)


def listeners(port: int) -> list[Listener]:
    """Returns the port's listeners. A failed query also gives [], so [] does not prove that none exist."""
    try:
        return [
            listener for family in (socket.AF_INET, socket.AF_INET6) for listener in _listeners(family, port)
        ]
    except OSError:
        return []


def has_listener(host: str, port: int) -> bool:
    """Whether a socket listens on the local address `host` and `port`, and has room in its backlog.

    It looks only at the host's own address family, and so takes half the time of `listeners`.
    """
    try:
        found = list(_listeners(socket.AF_INET6 if ":" in host else socket.AF_INET, port))
    except OSError:
        return False
    return any(listener.accepts_host(host) and not listener.is_full for listener in found)


def _listeners(family: int, port: int) -> Iterator[Listener]:
    for reply in _query_sock_diag(family, port):
        bound_port, address, waiting, backlog, uid, inode = _SOCKET.unpack_from(reply)
        if int.from_bytes(bound_port) == port:
            host = socket.inet_ntop(family, address[:4] if family == socket.AF_INET else address)
            is_dual_stack = dict(_parse_attributes(reply[_SOCKET.size :])).get(_V6_ONLY) == b"\0"
            is_full = waiting > backlog
            yield Listener(host.removeprefix("::ffff:"), is_dual_stack, is_full, inode, waiting, uid)


def _query_sock_diag(family: int, port: int) -> Iterator[bytes]:
    query = (family, socket.IPPROTO_TCP, _LISTENING, port.to_bytes(2))
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _SOCK_DIAG) as kernel:
        kernel.send(_REQUEST.pack(_REQUEST.size, _BY_FAMILY, _DUMP_REQUEST, *query))
        while replies := kernel.recv(_ANSWER_BYTES, socket.MSG_DONTWAIT):
            while replies:
                length, kind = _HEADER.unpack_from(replies)
                if kind != _BY_FAMILY:  # the end, or an error
                    return
                yield replies[_HEADER.size : length]
                replies = replies[_align(length) :]


def _parse_attributes(data: bytes) -> Iterator[tuple[int, bytes]]:
    while data:
        length, kind = _ATTRIBUTE.unpack_from(data)
        yield kind, data[_ATTRIBUTE.size : length]
        data = data[_align(length) :]


def _align(length: int) -> int:
    return (length + 3) & ~3
