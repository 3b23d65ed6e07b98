"""A simulated proxy's connection to a server, for one instance or for all of a machine."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence

from weft.mesh_client.session import shuffled

from .channel import Channel
from .servers import FleetServers


class Connection:
    def __init__(self, cluster: FleetServers, source: str) -> None:
        self._cluster = cluster
        self._source = source
        self._addresses: list[str] = []
        self._channel: Channel | None = None
        self._users = 0
        self._dialling = asyncio.Lock()
        self.heard_at = 0.0  # the last heartbeat on any stream

    @contextlib.asynccontextmanager
    async def use(self, addresses: Sequence[str], timeout_s: float) -> AsyncIterator[tuple[Channel, str]]:
        """Yields the channel and its server. An OSError closes it for all, who then try the next server."""
        self._addresses = self._addresses or list(shuffled(addresses))
        async with self._dialling:
            address = self._addresses[0]
            if self._channel is None:
                try:
                    self._channel = await self._cluster.dial(
                        address, self._cluster.tls, self._source, timeout_s
                    )
                except OSError:
                    self._addresses.append(self._addresses.pop(0))
                    raise
            channel = self._channel
        self._users += 1
        try:
            yield channel, address
        except OSError:
            if self._close(channel):
                self._addresses.append(self._addresses.pop(0))
            raise
        finally:
            self._users -= 1
            if not self._users:
                self._close(channel)

    def _close(self, channel: Channel) -> bool:
        if is_current := self._channel is channel:
            self._channel = None
            channel.close()
        return is_current
