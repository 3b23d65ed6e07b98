"""A UDP listener that replies from the address to which the query was sent (RFC 2181 section 4.1).

On 0.0.0.0 or ::, the kernel would choose the source by its routes, and the client would drop the answer.
asyncio's transports pass no control messages, so the listener reads its socket itself.
"""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

DATAGRAM_BYTES_MAX = 65_535
BATCH_MAX = 32  # datagrams per turn of the loop, so that a flood cannot starve other sockets
_CONTROL_BYTES = socket.CMSG_SPACE(20)  # struct in6_pktinfo, the larger of the two
_ANY_INTERFACE = bytes(4)

_Control = tuple[int, int, bytes]  # level, type and data


class Client(NamedTuple):
    """The sender of one datagram."""

    address: Any
    asked: list[_Control]  # the pktinfo, with the local address that the datagram was sent to
    listener: socket.socket

    def send(self, answer: bytes) -> None:
        """Sends a reply from the address to which the client sent its query.

        Drops the answer if the send buffer is full, the client unreachable or the listener closed.
        """
        with suppress(OSError):
            self.listener.sendmsg([answer], [_as_source(*control) for control in self.asked], 0, self.address)


class UdpListener:
    """Binds `sock` to `address`, and calls `on_query` for each datagram.

    It takes ownership of the new socket. Raises OSError.
    """

    def __init__(self, sock: socket.socket, address: Any, on_query: Callable[[bytes, Client], None]) -> None:
        self._socket = sock
        self._on_query = on_query
        self._loop = asyncio.get_running_loop()
        try:
            sock.setblocking(False)
            if sock.family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
            else:
                sock.setsockopt(socket.IPPROTO_IP, socket.IP_PKTINFO, 1)
            sock.bind(address)
        except OSError:
            sock.close()
            raise
        self._loop.add_reader(sock.fileno(), self._read)

    def close(self) -> None:
        self._loop.remove_reader(self._socket.fileno())
        self._socket.close()

    def _read(self) -> None:
        for _ in range(BATCH_MAX):
            try:
                wire, asked, _, address = self._socket.recvmsg(DATAGRAM_BYTES_MAX, _CONTROL_BYTES)
            except OSError:  # nothing is left
                return
            self._on_query(wire, Client(address, asked, self._socket))


def _as_source(level: int, kind: int, info: bytes) -> _Control:
    """Turns a received pktinfo into the control message that sets a reply's source address.

    It clears the interface index, so that the routing table chooses the interface (ip(7), RFC 3542).
    """
    if level == socket.IPPROTO_IP:
        return level, kind, _ANY_INTERFACE + info[4:]
    is_link_local = info[0] == 0xFE and info[1] & 0xC0 == 0x80  # such an address needs its interface
    return level, kind, info if is_link_local else info[:16] + _ANY_INTERFACE
