"""An agent in this process, which has joined a registry in this process."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from registry.agent.sync.server_client import Trust
from registry.catalog.tables.checks import CHECKS, NODE_ALIVE_ID, PASSING
from registry.catalog.tables.members import MEMBERS
from registry.catalog.tables.nodes import watch_node
from registry.cluster import agents
from registry.processes.agent import AgentProcess, AgentSettings
from registry.processes.server import Registry

TIMEOUT_S = 20.0


@asynccontextmanager
async def joined_agent(
    server: Registry, folder: Path, node: str, *, has_lease: bool = True, **settings: Any
) -> AsyncIterator[AgentProcess]:
    """The servers know its node by then. With the same folder again, it is the same agent after a restart."""
    token = ""
    if has_lease and "join_token" not in settings and (node,) not in server.log.view()[MEMBERS]:
        _, text = await server._agents_port.enroller.create_token(
            node, 60_000
        )  # ACLs may await their bootstrap
        token = str(text)
    usual: dict[str, Any] = {
        "servers": (f"http://{server.http}",),
        "trust": Trust(None, ""),
        "datacenter": "",
        "advertise": "127.0.0.1",
        "client_address": "127.0.0.1",
        "http_port": 0,
        "dns": None,
        "join_token": token,
        "sync_interval_s": 3600.0,
    }
    agent = await AgentProcess.start(AgentSettings(folder, node_name=node, **usual | settings))
    try:
        async with asyncio.timeout(TIMEOUT_S):
            while has_lease and not _is_alive(server, node):
                await server.log.wait((watch_node(node),), server.log.view().index, TIMEOUT_S)
        yield agent
    finally:
        await agent.close()


def _is_alive(server: Registry, node: str) -> bool:
    check = server.log.view()[CHECKS].get((node, NODE_ALIVE_ID))
    return check is not None and check.status == PASSING


def quick_leases() -> Any:
    """For the start of a registry: its leader notices an agent within 20 ms."""
    return patch.object(agents, "TICK_S", 0.02)
