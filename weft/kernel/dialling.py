"""The only module that connects to host names.

A name's addresses race (RFC 8305), so a silent address costs little time. The first to accept TCP wins. The
caller sets the deadline. Failures are the event loop's: OSError, or UnicodeError for a malformed name.
"""

import asyncio
import errno
import os
import re
import socket
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from aiohappyeyeballs import AddrInfoType, start_connection

from .addresses import is_ip

HEAD_START_S = 0.25  # the delay between two addresses (RFC 8305 section 5), as in aiohttp and grpcio

Addresses = Sequence[AddrInfoType]


async def resolve_host(host: str, port: int, kind: socket.SocketKind = socket.SOCK_STREAM) -> Addresses:
    return await asyncio.get_running_loop().getaddrinfo(host, port, type=kind)


async def create_connection[AnyProtocol: asyncio.BaseProtocol](
    factory: Callable[[], AnyProtocol], host: str, port: int, *, among: Addresses | None = None, **tls: Any
) -> tuple[asyncio.Transport, AnyProtocol]:
    """Like `loop.create_connection`. Connecting to an IP address needs no thread and no task.

    A caller with an address policy passes what it allows of `resolve_host` as `among`. No others are tried.
    """
    loop = asyncio.get_running_loop()
    if is_ip(host):
        return await loop.create_connection(factory, host, port, **tls)
    if tls.get("ssl") and tls.get("server_hostname") is None:
        tls["server_hostname"] = host
    winner = await _race_connections(await resolve_host(host, port) if among is None else among)
    try:
        return await loop.create_connection(factory, sock=winner, **tls)
    except ValueError as error:
        if isinstance(loop, asyncio.BaseEventLoop) and not isinstance(error, OSError):
            winner.close()  # we still own the socket if asyncio refuses a malformed server name
        raise
    finally:
        if not isinstance(loop, asyncio.BaseEventLoop):
            # With uvloop, libuv owns and closes the descriptor. Without the detach, garbage collection could
            # close the same number again, after another connection has reused it.
            winner.detach()


async def open_connection(
    host: str, port: int, *, among: Addresses | None = None, **tls: Any
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Like `asyncio.open_connection`."""
    reader = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(reader)
    transport, _ = await create_connection(lambda: protocol, host, port, among=among, **tls)
    return reader, asyncio.StreamWriter(transport, protocol, reader, asyncio.get_running_loop())


def race_blocking(addresses: Addresses, timeout_s: float | None) -> socket.socket:
    """Returns a connected blocking socket. `timeout_s` applies to the race and then to the socket."""

    async def race() -> socket.socket:
        try:
            async with asyncio.timeout(timeout_s):
                winner = await _race_connections(addresses)
        except TimeoutError:
            raise TimeoutError("timed out") from None
        winner.settimeout(timeout_s)
        return winner

    if not _has_running_loop():
        return asyncio.run(race())  # in the calling thread, so that Ctrl-C ends the race
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(asyncio.run, race()).result()


async def _race_connections(addresses: Addresses) -> socket.socket:
    task = asyncio.current_task()
    assert task is not None
    cancellations = task.cancelling()
    try:
        winner = await start_connection(addresses, happy_eyeballs_delay=HEAD_START_S)
    except OSError as error:
        raise _pick_error(error) from None
    # Restore a cancellation that aiohappyeyeballs swallowed while it closed the losing sockets.
    if task.cancelling() > cancellations:
        winner.close()
        raise asyncio.CancelledError
    return winner


def _pick_error(error: OSError) -> OSError:
    """Picks one errno from all attempts' errors. ECONNREFUSED wins, since it proves a live host."""
    numbers = [int(digits) for digits in re.findall(r"\[Errno (\d+)\]", str(error))]
    if not numbers:
        return error
    number = errno.ECONNREFUSED if errno.ECONNREFUSED in numbers else numbers[0]
    return OSError(number, os.strerror(number))


def _has_running_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
