"""The gRPC port at which other clusters' servers arrive through mesh gateways. It serves only peering."""

from collections.abc import Awaitable, Callable

import structlog

from weft.kernel.errors import PortTaken

from ..audit.log import Audit
from ..catalog.servers import PEERING_META
from ..host import LOOPBACK
from ..limits.guard import Limits
from ..mesh.gateway_addresses import WATCH_MESH_ENTRY, peers_through_gateways
from ..peering.links import PeerLinks
from ..rpc.interceptor import Interceptor
from ..rpc.peering import Peering
from ..rpc.server import PeeringServer
from .settings import ServerSettings

log = structlog.get_logger(__name__)

WAIT_S = 3600.0  # the timeout of the watch on the mesh config entry; arbitrary, since a change ends it


class PeeringPort:
    """The peering listener. It opens only if `PeerThroughMeshGateways` is set, so most clusters lack it."""

    def __init__(self, links: PeerLinks, service: Peering, settings: ServerSettings, audit: Audit) -> None:
        self.meta: dict[str, str] = {}  # publishes the bound port in this server's service meta
        self._links = links
        self._service = service
        self._settings = settings
        # The port has its own rate limits, so that outsiders cannot use up those of the sidecars.
        self._gate = Interceptor(audit, Limits(settings.limits, links.parts.clock.monotonic))
        self._server: PeeringServer | None = None

    async def open_when_needed(self, register: Callable[[], Awaitable[None]]) -> None:
        parts = self._links.parts
        cluster = self._settings.cluster
        while not (peers_through_gateways(state := parts.log.view()) and parts.is_enabled):
            await parts.log.wait((WATCH_MESH_ENTRY,), state.index, WAIT_S)
        self._server = server = PeeringServer(self._service, self._gate)
        host = cluster.client_address if cluster else LOOPBACK
        try:
            port = server.bind(host, self._settings.peering_port, parts.tls.credentials())
        # Fall back to a free port. Gateways read it from the catalog, though a firewall may block it.
        except PortTaken as error:
            port = server.bind(host, 0, parts.tls.credentials())
            log.warning("failed to bind the peering port; using a free port", port=port, error=str(error))
        await server.start()
        log.info("listening for peers through mesh gateways", port=port)
        self.meta = {PEERING_META: str(port)}
        await register()

    async def close(self) -> None:
        if self._server:
            await self._server.close()
