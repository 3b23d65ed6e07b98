"""Options of the TCP sockets that carry traffic."""

import asyncio
import contextlib
import fcntl
import socket
import struct
import sys
import termios
from ipaddress import ip_address

from weft.host.linux import TCP_NOTSENT_LOWAT

# Limit on the kernel's unsent bytes per loopback socket. The kernel would otherwise buffer megabytes for a
# stalled application, and hide the stall. Other sockets keep large buffers, to fill a high-latency link while
# we wait for the CPU.
UNSENT_BYTES = 64 * 1024
_KEEPALIVE = (  # detects a dead peer within two minutes
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 60),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 10),
    (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 6),
)
_NO_LINGER = struct.pack("ii", 1, 0)
_DEFAULT_LINGER = struct.pack("ii", 0, 0)
_READ_BYTES = 256 * 1024
_SO_ORIGINAL_DST = 80  # linux/netfilter_ipv4.h
_SOCKADDR_IN = struct.Struct("!2xH4s8x")


def tune_socket(tcp: socket.socket | None, *, tls: bool) -> None:
    """Sets our TCP options. On a listening socket, they also apply to the sockets that it accepts."""
    if tcp is not None:
        with contextlib.suppress(OSError):  # the socket is closed already
            tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # uvloop does this, asyncio does not
            for option in _KEEPALIVE:
                tcp.setsockopt(*option)
            if not tls and ip_address(tcp.getsockname()[0]).is_loopback:
                tcp.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT_BYTES)


def unacked_bytes(transport: asyncio.BaseTransport | None) -> int:
    tcp = transport.get_extra_info("socket") if transport is not None else None
    with contextlib.suppress(OSError, ValueError):  # the socket is closed already
        if tcp is not None:
            return int.from_bytes(fcntl.ioctl(tcp.fileno(), termios.TIOCOUTQ, bytes(4)), sys.byteorder)
    return 0


def read_remaining(transport: asyncio.BaseTransport) -> bytes:
    """Returns what the kernel had received when the connection broke. Call it in `connection_lost`.

    The event loop reads nothing after a failed write, although the peer may have answered before its reset.
    """
    parts = []
    with contextlib.suppress(OSError), transport.get_extra_info("socket").dup() as broken:
        while part := broken.recv(_READ_BYTES):
            parts.append(part)
    return b"".join(parts)


def send_quick_ack(transport: asyncio.BaseTransport) -> None:
    """Sends a TCP ACK now. On a reused connection, the kernel would delay it by 40 ms.

    A sender without TCP_NODELAY waits for the ACK before it sends the rest of a message (Nagle's algorithm).
    """
    if (tcp := transport.get_extra_info("socket")) is not None:
        with contextlib.suppress(OSError):  # a closed socket, or a Unix socket
            tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)


def reset_at_close(transport: asyncio.BaseTransport) -> None:
    """Makes `close` send a TCP reset. After a FIN, the peer would take a truncated stream as complete.

    The kernel also does so if this process dies. So a stream that only its connection's end can complete
    calls this at its start, and `fin_once_written` at its end.
    """
    _set_linger(transport, _NO_LINGER)


def fin_at_close(transport: asyncio.BaseTransport) -> None:
    """Undoes `reset_at_close`."""
    _set_linger(transport, _DEFAULT_LINGER)


def fin_once_written(transport: asyncio.WriteTransport) -> None:
    """Undoes `reset_at_close` if the kernel has all bytes. Otherwise the protocol gets a `resume_writing` as
    soon as it has, and must call this again."""
    if transport.get_write_buffer_size():
        transport.set_write_buffer_limits(high=0)
    else:
        fin_at_close(transport)


def _set_linger(transport: asyncio.BaseTransport, linger: bytes) -> None:
    if (tcp := transport.get_extra_info("socket")) is not None:
        with contextlib.suppress(OSError):
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)


def original_destination(accepted: socket.socket) -> tuple[str, int] | None:
    """Where the caller connected to, before any redirect. None if the kernel does not track it."""
    try:
        sockaddr = accepted.getsockopt(socket.IPPROTO_IP, _SO_ORIGINAL_DST, _SOCKADDR_IN.size)
    except OSError:
        return None
    port, packed = _SOCKADDR_IN.unpack(sockaddr)
    return socket.inet_ntoa(packed), port
