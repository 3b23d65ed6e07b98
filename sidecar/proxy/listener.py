"""A listening address. Its sockets outlive their asyncio servers, so a TLS change refuses no connection."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable

from ..config.snapshot import Address
from ..lifecycle.sockets import BACKLOG, Binder, address_of
from .dial import TLS_SHUTDOWN_S
from .socket_options import tune_socket
from .tls_layer import HANDSHAKE_S


class Refused(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


class Listener:
    """Accepts connections for one connection manager, on sockets of `binder`."""

    def __init__(self, address: Address, accept: Callable[[], asyncio.BaseProtocol], binder: Binder) -> None:
        self.declared = address
        self.address = address  # port 0 is replaced by the bound port
        self.accept = accept
        self.tls: ssl.SSLContext | None = None
        self._binder = binder
        self._sockets: list[socket.socket] = []
        self.servers: list[asyncio.AbstractServer] = []

    async def start(self, tls: ssl.SSLContext | None) -> None:
        """Binds and accepts. Raises PortTaken or EnvironmentProblem."""
        self._sockets = await self._binder.bind(self.address)
        self.address = address_of(self._sockets[0], self.address)
        await self._serve(tls)

    async def _serve(self, tls: ssl.SSLContext | None) -> None:
        servers = [await self._create_server(bound, tls) for bound in self._sockets]
        self.tls = tls
        old, self.servers = self.servers, servers
        for server in old:
            await _close_server(server)

    def _accept(self) -> asyncio.BaseProtocol:
        return self.accept()

    async def _create_server(
        self, bound: socket.socket, tls: ssl.SSLContext | None
    ) -> asyncio.AbstractServer:
        loop = asyncio.get_running_loop()
        if self.address.path:
            return await loop.create_unix_server(self._accept, sock=bound.dup(), backlog=BACKLOG)
        tune_socket(bound, tls=tls is not None)
        return await loop.create_server(
            self._accept,
            sock=bound.dup(),
            ssl=tls,
            backlog=BACKLOG,
            ssl_handshake_timeout=HANDSHAKE_S if tls else None,
            ssl_shutdown_timeout=TLS_SHUTDOWN_S if tls else None,
        )

    async def rotate_tls(self, tls: ssl.SSLContext | None) -> None:
        """Uses `tls` for new handshakes. Handshakes in progress keep the old context."""
        if self._sockets:
            await self._serve(tls)

    def close(self) -> None:
        """Stops accepting. Existing connections stay open."""
        for server in self.servers:
            server.close()
        self.servers = []
        for bound in self._sockets:
            bound.close()
        if self._sockets:
            self._sockets = []
            self._binder.release(self.address)


async def _close_server(server: asyncio.AbstractServer) -> None:
    """Closes a server whose socket another server has taken over.

    asyncio sets up each accepted connection in a task, and `close` would lose it. So accepting stops first.
    """
    loop = asyncio.get_running_loop()
    for bound in getattr(server, "sockets", ()):
        with contextlib.suppress(RuntimeError):  # uvloop refuses this, and does not need it
            loop.remove_reader(bound.fileno())
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    server.close()
