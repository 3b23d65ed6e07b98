"""The mesh gateway: carries mTLS connections between clusters by their SNI, and never decrypts them."""

import asyncio
import contextlib
from functools import partial
from typing import Any

from weft.kernel import open_files

from ..config.gateways import MeshGateway
from ..config.snapshot import Snapshot
from ..proxy.connection_manager import LOOK_S
from ..proxy.engine import Engine
from ..proxy.listener_set import Wanted
from ..proxy.pool import CONNECTIONS_MAX
from ..telemetry.stats import Direction
from .sni_router import SniRouter

_FILES_EACH = 4  # two listeners, and two sockets for a connection


class MeshEngine(Engine):
    """Each listener has its own routes and its own limit, so the outside cannot starve the inside."""

    def __init__(self, **parts: Any) -> None:
        super().__init__(**parts)
        router = partial(
            SniRouter, telemetry=self.telemetry, tasks=self._tasks, clock=self._clock, rng=self._rng
        )
        self.inside = router(Direction.OUTBOUND, lambda name: self._role.peers.get(name.partition(".")[2]))
        self.outside = router(Direction.INBOUND, lambda name: self._role.instances.get(name))
        self._room = max(1, (open_files.limit() - 2 * open_files.SPARE_FILES) // _FILES_EACH)  # of a listener

    @property
    def _role(self) -> MeshGateway:
        assert isinstance(self.snapshot.role, MeshGateway)
        return self.snapshot.role

    def _apply_role(self, snapshot: Snapshot) -> None:
        most = min(snapshot.inbound.connections_max or CONNECTIONS_MAX, self._room)
        self.inside.connections_max = self.outside.connections_max = most
        self.inside.keep_only({route.destination for route in self._role.peers.values()})
        self.outside.keep_only(self._role.exported)

    def _wanted(self, snapshot: Snapshot) -> dict[str, Wanted]:
        wanted = {"inside": Wanted(snapshot.inbound.listen, self.inside.accept)}
        if self._role.outside is not None:
            wanted["outside"] = Wanted(self._role.outside, self.outside.accept)
        return wanted

    async def drain(self, grace_s: float) -> None:
        """The gateway cannot send GOAWAY. Callers leave when the registry no longer lists it."""
        self._listeners.close()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(grace_s):
                while self.inside.relays or self.outside.relays:  # noqa: ASYNC110 - once, at the end
                    await asyncio.sleep(LOOK_S)
        await self.close()

    async def close(self) -> None:
        self.inside.close()
        self.outside.close()
        await super().close()

    def status(self) -> dict[str, object]:
        peers = self._role.peers.values()
        return super().status() | {
            "mesh_gateway": {
                "connections": {"inside": len(self.inside.relays), "outside": len(self.outside.relays)},
                "connections_max": self.inside.connections_max,
                "peers": {it.destination: [str(hop.address) for hop in it.hops] for it in peers},
                "exported": sorted(self._role.exported),
                "instances": len(self._role.instances),
            }
        }
