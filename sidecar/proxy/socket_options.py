"""Options of the TCP sockets that carry traffic."""

import asyncio
import contextlib
import socket
import struct

# The kernel would take megabytes for a reader that has stopped. The stream would seem to drain, and on a
# shared connection those bytes would stand before every other stream's.
UNSENT_BYTES = 64 * 1024
_OPTIONS = (
    (socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, UNSENT_BYTES),
    # A quiet connection lives as long as its other end does. One that has vanished ends after two minutes.
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 60),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 10),
    (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 6),
)
_NO_LINGER = struct.pack("ii", 1, 0)


def tune(tcp: socket.socket | None) -> None:
    """Accepted sockets inherit the options of the listening one."""
    if tcp is not None:
        with contextlib.suppress(OSError):  # it is closed already
            for option in _OPTIONS:
                tcp.setsockopt(*option)


def reset_at_close(transport: asyncio.BaseTransport) -> None:
    """The other end will see an error. After a FIN it would take a part of a stream for the whole."""
    if (tcp := transport.get_extra_info("socket")) is not None:
        with contextlib.suppress(OSError):
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
