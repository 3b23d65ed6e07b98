"""One listener of a sidecar: it accepts the connections at one address for a connection manager."""

import asyncio
import socket
from collections.abc import Callable

from ..config.snapshot import Address
from ..lifecycle.sockets import BACKLOG, Binder, address_of
from .socket_options import tune_socket


class Refused(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


class Listener:
    """Accepts connections for one connection manager, on sockets of `binder`."""

    def __init__(self, address: Address, accept: Callable[[], asyncio.BaseProtocol], binder: Binder) -> None:
        self.declared = address
        self.address = address  # port 0 is replaced by the bound port
        self.accept = accept
        self._binder = binder
        self._sockets: list[socket.socket] = []
        self.servers: list[asyncio.AbstractServer] = []

    async def start(self, *, tls: bool = False) -> None:
        """Binds and accepts. `tls` selects socket options. Raises PortTaken or EnvironmentProblem."""
        self._sockets = await self._binder.bind(self.address)
        self.address = address_of(self._sockets[0], self.address)
        self.servers = [await self._create_server(bound, tls) for bound in self._sockets]

    def _accept(self) -> asyncio.BaseProtocol:
        return self.accept()

    async def _create_server(self, bound: socket.socket, tls: bool) -> asyncio.AbstractServer:
        loop = asyncio.get_running_loop()
        if self.address.path:  # the binder removes the file, since other processes may serve it too
            return await loop.create_unix_server(
                self._accept, sock=bound.dup(), backlog=BACKLOG, cleanup_socket=False
            )
        tune_socket(bound, tls=tls)
        return await loop.create_server(self._accept, sock=bound.dup(), backlog=BACKLOG)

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
