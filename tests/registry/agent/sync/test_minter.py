"""Credentials that an agent asks its servers for."""

import os
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from registry.acl.caller import UNRESTRICTED
from registry.agent.sync.anti_entropy import AntiEntropy, SyncIntervals
from registry.agent.sync.local_log import LocalLog
from registry.agent.sync.minter import RemoteMinter
from registry.agent.sync.server_client import ServerClient, Trust
from registry.agent.sync.store import Store
from registry.agent.sync.tokens import TokenStore
from registry.catalog.command import Stamp
from registry.catalog.tables.nodes import Node
from registry.errors import NotFound
from registry.local_services.registrations import LocalServices
from registry.replica.writer import Writer
from weft.kernel.clock import SystemClock
from weft.mesh_client.server_list import ServerList

NODE = Node("n1", "10.0.0.1", "dc1", "5a0bbd0e-7c4d-4e0f-9c0a-3f2b1d9e8a77")


@pytest.fixture
async def log(tmp_path: Path) -> AsyncIterator[LocalLog]:
    found = LocalLog.open(Store(tmp_path), NODE, lambda: Stamp(1, os.urandom(16)))
    yield found
    await found.close()


@pytest.fixture
async def servers() -> AsyncIterator[ServerClient]:
    """None that answers."""
    now = SystemClock().monotonic
    found = ServerClient(ServerList(("http://127.0.0.1:1",), lambda: 0.5, now()), Trust(None, ""), now)
    yield found
    await found.close()


async def test_credential_minting_fails_if_service_is_deregistered_during_sync(
    tmp_path: Path, log: LocalLog, servers: ServerClient
) -> None:
    agent = LocalServices(Writer(log, SystemClock(), os.urandom), NODE, lambda _: True)
    tokens = TokenStore(tmp_path, {}, tuple)

    class Overtaken(AntiEntropy):
        async def wait_synced(self) -> None:
            await agent.deregister("web", UNRESTRICTED)

    sync = Overtaken(log, NODE, servers, tokens, SystemClock(), SyncIntervals(60.0, lambda: 0.5))
    await agent.register(b'{"Name": "web"}', UNRESTRICTED)
    with pytest.raises(NotFound, match="web is no longer registered on this node"):
        await RemoteMinter(log, sync).mint("dc1/n1/web")
