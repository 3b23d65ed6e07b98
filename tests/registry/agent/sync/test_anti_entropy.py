"""When an agent has told its servers all that they need to know."""

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from registry.acl.caller import UNRESTRICTED
from registry.agent.sync.anti_entropy import AntiEntropy, SyncIntervals
from registry.agent.sync.local_log import LocalLog
from registry.agent.sync.server_client import ServerClient, Trust
from registry.agent.sync.store import Store
from registry.agent.sync.tokens import TokenStore
from registry.catalog.command import Stamp
from registry.catalog.tables.nodes import Node
from registry.local_services.registrations import LocalServices
from registry.replica.writer import Writer
from weft.kernel.aio import Tasks
from weft.kernel.clock import SystemClock
from weft.mesh_client.server_list import ServerList

NODE = Node("n1", "10.0.0.1", "dc1", "5a0bbd0e-7c4d-4e0f-9c0a-3f2b1d9e8a77")


class Willing(AntiEntropy):
    """Its servers take everything."""

    async def _sync_once(self, must_look: bool) -> None:
        self._full_sync_at = self._clock.monotonic() + 3600.0


@pytest.fixture
async def log(tmp_path: Path) -> AsyncIterator[LocalLog]:
    found = LocalLog.open(Store(tmp_path), NODE, lambda: Stamp(1, os.urandom(16)))
    yield found
    await found.close()


async def test_identical_reregistration_does_not_wait_for_sync(tmp_path: Path, log: LocalLog) -> None:
    now = SystemClock().monotonic
    servers = ServerClient(ServerList((), lambda: 0.5, now()), Trust(None, ""), now)
    agent = LocalServices(Writer(log, SystemClock(), os.urandom), NODE, lambda _: True)
    tokens = TokenStore(tmp_path, {}, tuple)
    sync = Willing(log, NODE, servers, tokens, SystemClock(), SyncIntervals(3600.0, lambda: 0.5))
    tasks = Tasks()
    tasks.spawn(sync.run(), "sync")
    try:
        for _ in range(3):
            await agent.register(b'{"Name": "web", "Port": 80}', UNRESTRICTED)
            await asyncio.wait_for(sync.wait_synced(), 5)
    finally:
        await tasks.close()
        await servers.close()
