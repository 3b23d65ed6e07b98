"""Finds the user at the other end of a TCP connection within this machine (sock_diag(7))."""

import socket
import struct

_SOCK_DIAG = 4
_BY_FAMILY = 20
_REQUEST = 1
_ANY_STATE = 0xFFFFFFFF
_NO_COOKIE = b"\xff" * 8
_QUERY = struct.Struct("=IHH8xBBxxI4s16s16s4x8s")
_ANSWER = struct.Struct("=4xH10x4x4s56xII")  # type, both ports, uid, inode
_ANSWER_BYTES = 4096


def peer_uid(ours: socket.socket) -> int | None:
    """Returns the user who has created the other end, or None if no process of this machine has it open."""
    try:
        ends = (ours.getpeername(), ours.getsockname())
        ports = b"".join(end[1].to_bytes(2) for end in ends)
        addresses = [socket.inet_pton(ours.family, end[0]) for end in ends]
        query = (ours.family, socket.IPPROTO_TCP, _ANY_STATE, ports, *addresses, _NO_COOKIE)
        with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _SOCK_DIAG) as kernel:
            kernel.send(_QUERY.pack(_QUERY.size, _BY_FAMILY, _REQUEST, *query))
            answer = kernel.recv(_ANSWER_BYTES, socket.MSG_DONTWAIT)
        kind, found_ports, uid, inode = _ANSWER.unpack_from(answer)
    except OSError, struct.error:
        return None
    # A closed socket lingers with the uid 0 and no inode. Without any, the kernel names a listener instead.
    return int(uid) if kind == _BY_FAMILY and inode and found_ports == ports else None
