"""How a connection to an instance is made: mTLS to a peer's sidecar, plain to our own application."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import cast

from weft.identity.spiffe import SpiffeId
from weft.identity.svid import UntrustedPeer
from weft.kernel import dialling
from weft.kernel.clock import Clock

from ..config.snapshot import Address
from ..control_plane.identity import TlsContexts
from .mesh_tls import ClientTls
from .peer import Peer, verify_handshake
from .socket_options import tune_socket
from .upstream import Upstream

# The default SNI, a placeholder. Only gateways read the SNI; sidecars identify each other by SPIFFE id.
SERVER_NAME = "weft.internal"
EXPIRED = "the certificate of this sidecar has expired; check that it reaches a server"
FULL_BACKLOG_PAUSE_S = 0.05


async def wait_for_backlog[Dialled](dial: Callable[[], Awaitable[Dialled]]) -> Dialled:
    """Returns the result of `dial`, and retries it while the Unix socket's listen backlog is full.

    For TCP, the kernel does the retrying. The caller sets the deadline.
    """
    while True:
        try:
            return await dial()
        except BlockingIOError:
            await asyncio.sleep(FULL_BACKLOG_PAUSE_S)


async def dial_tls(address: Address, layer: ClientTls) -> None:
    """Connects, and waits for the handshake. Raises OSError."""
    transport, _ = await dialling.create_connection(
        lambda: cast(asyncio.Protocol, layer), address.host, address.port
    )
    tune_socket(transport.get_extra_info("socket"), tls=True)
    try:
        error = await layer.handshake
    except asyncio.CancelledError:
        transport.abort()
        raise
    if error is not None:
        raise error


class PlainDialer:
    """Dials this sidecar's application, on loopback or a Unix socket."""

    async def dial(self, address: Address, upstream: Upstream) -> None:
        if address.path:
            loop = asyncio.get_running_loop()
            await wait_for_backlog(lambda: loop.create_unix_connection(lambda: upstream, address.path))
        else:
            transport, _ = await dialling.create_connection(lambda: upstream, address.host, address.port)
            tune_socket(transport.get_extra_info("socket"), tls=False)

    def verify_peer(self, transport: asyncio.BaseTransport) -> Peer | None:
        return None


class MtlsDialer:
    """Dials a sidecar that must prove `spiffe_id`. `tls` returns the current contexts."""

    def __init__(
        self, spiffe_id: SpiffeId, tls: Callable[[], TlsContexts], clock: Clock, port: str = ""
    ) -> None:
        self._port = port
        self.spiffe_id = spiffe_id
        self._tls = tls
        self._clock = clock

    async def dial(self, address: Address, upstream: Upstream) -> None:
        if self._tls().not_after <= self._clock.wall():
            upstream.connect_error = EXPIRED  # the peer will close after our handshake, without an alert
        layer = ClientTls(self._tls().client_for(self._port), upstream.sni or SERVER_NAME, upstream)
        await dial_tls(address, layer)

    def verify_peer(self, transport: asyncio.BaseTransport) -> Peer | None:
        peer = verify_handshake(transport, self._tls(), self._clock.wall(), self._port)
        if peer.identity != self.spiffe_id:
            raise UntrustedPeer(f"expected {self.spiffe_id}, but the peer presented {peer.identity}")
        return peer
