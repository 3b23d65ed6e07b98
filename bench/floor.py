"""What the kernel, uvloop and OpenSSL cost by themselves: two relays with mTLS between, which parse nothing.

Each connection of a caller gets its own TLS connection. So this is a floor only for few connections.
"""

import asyncio
import ssl
import sys
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import cast

import uvloop

from weft.host.memory import trim_after_startup
from weft.identity import tls

from .pair import Pair
from .pki import Authority
from .processes import Child, free_port, listening
from .workloads import Protocol


def start(stack: ExitStack, directory: Path, backend_port: int, protocol: Protocol) -> Pair:
    authority = Authority(directory, "bench.floor")
    port = free_port()
    peer_port = free_port()
    leaf = authority.issue("relay")[0]
    relays = []
    for role, own, onward in (("first", port, peer_port), ("second", peer_port, backend_port)):
        arguments = map(str, (role, own, onward, leaf.chain, leaf.key, authority.root))
        relay = Child(f"floor-{role}", [sys.executable, "-m", __name__, *arguments], directory)
        stack.enter_context(relay).wait_until(listening(own), "it listened")
        relays.append(relay)
    return Pair(port, relays[0], relays[1], peer_port, leaf)


class _Pipe(asyncio.Protocol):
    """Passes on what it reads. There is no back-pressure, as the load waits for its answers."""

    def __init__(self, onward: asyncio.Transport) -> None:
        self._onward = onward
        self.data_received = onward.write  # type: ignore[method-assign]  # so no line of Python runs

    def connection_lost(self, error: Exception | None) -> None:
        self._onward.close()


class _Accepted(asyncio.Protocol):
    def __init__(self, queue: asyncio.Queue[_Accepted]) -> None:
        self._queue = queue
        self.early = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self._queue.put_nowait(self)

    def data_received(self, data: bytes) -> None:
        self.early += data


async def _relay(
    port: int, next_port: int, inward: ssl.SSLContext | None, onward: ssl.SSLContext | None
) -> None:
    loop = asyncio.get_running_loop()
    queue = asyncio.Queue[_Accepted]()
    await loop.create_server(lambda: _Accepted(queue), "127.0.0.1", port, ssl=inward, backlog=1024)
    trim_after_startup()
    while True:
        caller = await queue.get()
        with suppress(OSError):
            back = partial(_Pipe, caller.transport)
            callee, _ = await loop.create_connection(back, "127.0.0.1", next_port, ssl=onward)
            if caller.transport.is_closing():
                callee.close()
            else:
                callee.write(caller.early)
                caller.transport.set_protocol(_Pipe(callee))


if __name__ == "__main__":
    role, own, onward, *files = sys.argv[1:]
    chain, key, root = (Path(file).read_bytes() for file in files)
    if role == "first":
        uvloop.run(_relay(int(own), int(onward), None, tls.client_context(chain, key, [root])))
    else:
        uvloop.run(_relay(int(own), int(onward), tls.server_context(chain, key, [root]), None))
