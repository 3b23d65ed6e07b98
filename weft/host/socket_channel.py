"""Passes listening sockets between a supervisor and its sidecar, over a Unix socket of type SOCK_SEQPACKET.

Each packet is an address as text, with all sockets of that address. The supervisor first sends those that it
holds, and then `END`. The sidecar answers `END` once it serves. It then sends each address that it binds, and
one without sockets when it gives that up. It closes the channel when it stops accepting. The two may be of
different versions.
"""

import asyncio
import contextlib
import os
import socket
import struct
from collections.abc import Callable, Sequence

VARIABLE = "WEFT_SUPERVISOR_SOCKETS"  # the abstract address at which the supervisor listens, without its NUL
END = "end"
UNIX = "unix:"  # how the address of a Unix socket begins
ADDRESS_BYTES_MAX = 256
SOCKETS_MAX = 64  # of one address: one for each worker
_PEER = struct.Struct("3i")  # SO_PEERCRED: pid, uid, gid


def peer_pid(channel: socket.socket) -> int:
    return int(_PEER.unpack(channel.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size))[0])


def peer_uid(channel: socket.socket) -> int:
    return int(_PEER.unpack(channel.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size))[1])


async def send(channel: socket.socket, address: str, sockets: Sequence[socket.socket] = ()) -> None:
    """Sends the sockets as they are now, even if their owner closes them meanwhile. Raises OSError."""
    loop = asyncio.get_running_loop()
    with contextlib.ExitStack() as stack:
        descriptors = [stack.enter_context(listener.dup()).fileno() for listener in sockets]
        while True:
            try:
                socket.send_fds(channel, [os.fsencode(address)], descriptors)
            except BlockingIOError:
                await _until_ready(channel, loop.add_writer, loop.remove_writer)
            else:
                return


async def receive(channel: socket.socket) -> tuple[str, list[socket.socket]]:
    """Returns the next address and its sockets. The address is "" once the other end has closed."""
    loop = asyncio.get_running_loop()
    await _until_ready(channel, loop.add_reader, loop.remove_reader)
    try:
        packet, descriptors, _, _ = socket.recv_fds(channel, ADDRESS_BYTES_MAX, SOCKETS_MAX)
    except ConnectionResetError:
        return "", []
    return os.fsdecode(packet), list(map(adopt, descriptors))


def adopt(descriptor: int) -> socket.socket:
    """Wraps a listening socket that another process has passed, and keeps it from our children."""
    listener = socket.socket(fileno=descriptor)
    listener.set_inheritable(False)
    listener.setblocking(False)
    return listener


async def _until_ready(
    channel: socket.socket, watch: Callable[[int, Callable[[], None]], None], unwatch: Callable[[int], bool]
) -> None:
    is_ready = asyncio.Event()
    watch(channel.fileno(), is_ready.set)
    try:
        await is_ready.wait()
    finally:
        unwatch(channel.fileno())
