# Hot path: bench/run.py
"""Both ends of a TLS connection between proxies.

The contexts of `weft.identity.tls` set the version and forbid resumption. The inner protocol checks the
peer's chain in `connection_made`, before it gets a byte.
"""

import asyncio
import ssl
from collections.abc import Callable
from typing import TYPE_CHECKING, cast

from .tls_layer import INCOMING, OUTGOING, TlsLayer
from .waiting import Waiting

if TYPE_CHECKING:
    from .connection_manager import ConnectionManager

SHUTDOWN_S = 1.0  # how long `close` waits for the peer

ChooseManager = Callable[[asyncio.BaseTransport], "ConnectionManager | None"]


class MeshTls(TlsLayer):
    __slots__ = ()

    def close(self) -> None:
        """Drops input until the peer has closed too. A close with unread input would reset the connection,
        and could destroy our last frames."""
        if not self.is_closing():
            self.send_close_notify()
            self.socket.resume_reading()
            asyncio.get_running_loop().call_later(SHUTDOWN_S, self.socket.abort)
        if self.read_ended:
            self.socket.close()

    def is_closing(self) -> bool:
        return self.write_ended or self.socket.is_closing()


class ServerTls(MeshTls):
    """An accepted connection. `choose` picks its manager after the handshake, or refuses it with None."""

    __slots__ = ("_choose", "_handshakes")

    def __init__(
        self, context: ssl.SSLContext, handshakes: Waiting[ServerTls], choose: ChooseManager
    ) -> None:
        super().__init__()
        self.session = context.wrap_bio(INCOMING, OUTGOING, server_side=True)
        self._handshakes = handshakes
        self._choose = choose

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._handshakes.add(self)

    def on_handshake(self) -> asyncio.Protocol | None:
        self._handshakes.pop(self, None)
        manager = self._choose(cast(asyncio.BaseTransport, self))
        return cast(asyncio.Protocol, manager.accept()) if manager else None

    def on_timeout(self) -> None:
        self.abort()

    def connection_lost(self, error: Exception | None) -> None:
        self._handshakes.pop(self, None)
        super().connection_lost(error)


class ClientTls(MeshTls):
    """A dialled connection. Its caller limits the time of the handshake."""

    __slots__ = ("_protocol", "handshake")

    def __init__(self, context: ssl.SSLContext, server_name: str, protocol: asyncio.Protocol) -> None:
        super().__init__()
        self.session = context.wrap_bio(INCOMING, OUTGOING, server_hostname=server_name)
        self._protocol = protocol
        # Its result is the error, if any. As its exception, one that nobody awaits any more would be logged.
        self.handshake: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.data_received(b"")  # sends the ClientHello

    def on_handshake(self) -> asyncio.Protocol | None:
        if self.handshake.done():  # the dial was cancelled
            return None
        self.handshake.set_result(None)
        return self._protocol

    def on_error(self, error: ssl.SSLError) -> None:
        self._fail_handshake(error)
        self.abort()

    def connection_lost(self, error: Exception | None) -> None:
        self._fail_handshake(error or ConnectionResetError())
        super().connection_lost(error)

    def _fail_handshake(self, error: Exception) -> None:
        if not self.handshake.done():
            self.handshake.set_result(error)
