"""The transparent listener: it hands a redirected connection to the upstream that the application dialled."""

import asyncio
import socket
import struct
from collections.abc import Callable, Mapping
from typing import cast

from ..telemetry.stats import ConnectionSeries

_SO_ORIGINAL_DST = 80  # linux/netfilter_ipv4.h
_SOCKADDR_IN = struct.Struct("!2xH4s8x")

Acceptors = Mapping[str, Callable[[], asyncio.BaseProtocol]]
"""Protocol factories by original destination: `address:port`, or a bare address for any port."""


def original_destination(accepted: socket.socket) -> tuple[str, int] | None:
    """Where the caller connected to, before any redirect. None if the kernel does not track it."""
    try:
        sockaddr = accepted.getsockopt(socket.IPPROTO_IP, _SO_ORIGINAL_DST, _SOCKADDR_IN.size)
    except OSError:
        return None
    port, packed = _SOCKADDR_IN.unpack(sockaddr)
    return socket.inet_ntoa(packed), port


class Redirected(asyncio.Protocol):
    """Hands a redirected connection to the upstream that the application dialled.

    Refuses direct connections, so that a stranger cannot use the service's identity.
    """

    def __init__(self, acceptors: Acceptors, counted: ConnectionSeries) -> None:
        self._acceptors = acceptors
        self._counted = counted

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        host, port = original_destination(transport.get_extra_info("socket")) or ("", 0)
        accept = self._acceptors.get(host) or self._acceptors.get(f"{host}:{port}")
        if accept is None:
            self._counted.refuse("unknown_destination")
            cast(asyncio.Transport, transport).abort()
            return
        protocol = accept()
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
