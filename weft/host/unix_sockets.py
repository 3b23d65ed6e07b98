"""Who is at the other end of a Unix socket."""

import socket
import struct

UNIX = "unix:"  # how the address of a Unix socket begins
_PEER = struct.Struct("3i")  # SO_PEERCRED: pid, uid, gid


def peer_pid(channel: socket.socket) -> int:
    return int(_PEER.unpack(channel.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size))[0])


def peer_uid(channel: socket.socket) -> int:
    return int(_PEER.unpack(channel.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size))[1])
