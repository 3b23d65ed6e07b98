"""Finds the agents that are in contact with a server, and so learn that a token has lost its rights.

Only a heartbeat that arrives after the question counts. A lease outlasts a cut link by seconds.
"""

import asyncio
import time
from collections.abc import Collection

from weft.kernel.aio import Tasks
from weft.pb.server.v1.server_pb2 import ProxiesRequest

from ..cluster.servers import ServerEntry
from ..liveness.leases import LeaseTable
from ..liveness.limits import KEEPALIVE_S_MAX
from .proxies import Proxies

LISTEN_S = KEEPALIVE_S_MAX + 0.5
ASK_S = LISTEN_S + 0.5
POLL_S = 0.1


async def hear_agents(leases: LeaseTable) -> list[str]:
    """Waits for the next heartbeat of each agent of this server. Returns the nodes that have sent one."""
    ends = time.monotonic() + LISTEN_S
    before = {lease.node: lease.renewed_at for lease in leases}
    while True:
        heard = [lease.node for lease in leases if lease.renewed_at != before.get(lease.node)]
        if len(heard) == len(leases) or time.monotonic() >= ends:
            return heard
        await asyncio.sleep(POLL_S)


async def find_unheard_agents(nodes: Collection[str], leases: LeaseTable, proxies: Proxies) -> set[str]:
    """Asks all servers. Returns those of `nodes` whose next heartbeat does not arrive."""
    unheard = set(nodes)

    async def ask_here() -> None:
        unheard.difference_update(await hear_agents(leases))

    async def ask(row: ServerEntry) -> None:
        if answer := await proxies.ask_server(row, ProxiesRequest(hears_agents=True), ASK_S):
            unheard.difference_update(answer.heard_agents)

    if not unheard:
        return unheard
    tasks = Tasks()
    asking = {tasks.spawn(ask_here(), "own agents")}
    asking.update(tasks.spawn(ask(row), f"agents at {row.node.name}") for row in proxies.other_servers())
    try:
        while asking and unheard:
            _, asking = await asyncio.wait(asking, return_when=asyncio.FIRST_COMPLETED)
    finally:
        await tasks.close()
    return unheard
