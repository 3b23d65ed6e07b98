"""The old process of a handover, and the request that takes over from it."""

import asyncio
from collections.abc import Mapping
from pathlib import Path

from sidecar.lifecycle.handover import Handover, Takeover, inherit_sockets
from sidecar.lifecycle.relatives import Relatives
from sidecar.lifecycle.sockets import Sockets
from weft.host.private_socket import handover_socket


class Old:
    """A process that could be replaced."""

    def __init__(self, folder: Path) -> None:
        self.sockets = Sockets()
        self.taken = 0
        self.environment: dict[str, str] = {}  # of the successor that was asked for
        self.fails: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self.relatives = Relatives(lambda: None)
        self.handover = Handover(
            handover_socket(folder), self.sockets, self.relatives, self._take, self._succeed
        )
        self.handover.start()

    def _take(self) -> None:
        self.taken += 1

    async def _succeed(self, environment: Mapping[str, str]) -> str:
        self.environment = dict(environment)
        return await self.fails

    async def close(self) -> None:
        await self.handover.close()
        self.sockets.close()


async def asked(folder: Path) -> Takeover:
    found = await asyncio.to_thread(inherit_sockets, handover_socket(folder))
    assert found is not None
    return found
