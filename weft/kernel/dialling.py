"""The one place that connects to a name. Its addresses race (RFC 8305), so a silent one costs a moment.

The first address that accepts TCP wins. The caller sets the deadline. Failures are those of the event loop:
OSError, or UnicodeError for a malformed name.
"""

import asyncio
import os
import socket
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from aiohappyeyeballs import AddrInfoType, start_connection

HEAD_START_S = 0.25  # of each address over the next (RFC 8305 section 5); aiohttp and grpcio use the same

AnyProtocol = TypeVar("AnyProtocol", bound=asyncio.BaseProtocol)


async def create_connection(
    factory: Callable[[], AnyProtocol], host: str, port: int, **tls: Any
) -> tuple[asyncio.Transport, AnyProtocol]:
    """As the loop's method of this name. An IP address goes straight to it, without a thread or a task."""
    loop = asyncio.get_running_loop()
    if _is_ip(host):
        return await loop.create_connection(factory, host, port, **tls)
    if tls.get("ssl") and tls.get("server_hostname") is None:
        tls["server_hostname"] = host
    winner = await _race(await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM))
    try:
        return await loop.create_connection(factory, sock=winner, **tls)
    except ValueError as error:
        if isinstance(loop, asyncio.BaseEventLoop) and not isinstance(error, OSError):
            winner.close()  # asyncio refuses a malformed server name before it takes the socket
        raise
    finally:
        if not isinstance(loop, asyncio.BaseEventLoop):
            # libuv closes the descriptor. After an early close, uvloop leaves its number in the object,
            # and the collector would close another connection that has got this number.
            winner.detach()


async def _race(addresses: Sequence[AddrInfoType]) -> socket.socket:
    task = asyncio.current_task()
    assert task is not None
    cancellations = task.cancelling()
    try:
        winner = await start_connection(addresses, happy_eyeballs_delay=HEAD_START_S)
    except OSError as error:
        if error.errno is None:  # the addresses failed in different ways, and the text lists them
            raise
        raise OSError(error.errno, os.strerror(error.errno)) from None  # the library's text omits the cause
    if task.cancelling() > cancellations:  # the library swallows one that comes while it ends the losers
        winner.close()
        raise asyncio.CancelledError
    return winner


def _is_ip(host: str) -> bool:
    try:
        socket.inet_pton(socket.AF_INET, host)
    except (OSError, ValueError):
        return ":" in host
    return True
