"""Tells agents to drop the cached ACL tokens that have lost rights, and names the agents that do not confirm.

Only an agent that may have cached such a token is asked. A lease outlasts a cut link by seconds, so only its
answer counts.
"""

import asyncio
import time
from collections.abc import Collection

from weft.kernel.aio import Tasks
from weft.pb.server.v1.server_pb2 import ProxiesRequest

from ..catalog.state import State
from ..catalog.tables.members import MEMBERS, Member
from ..catalog.tables.nodes import NODES
from ..cluster.servers import ServerEntry
from ..liveness.cached_tokens import ANY, machine_token_name, may_have_cached
from ..liveness.leases import LeaseTable
from ..liveness.limits import KEEPALIVE_S_MAX
from ..replica.port import Log
from .enforcement import AGENT, LOOKUP_S, Place, agent_removal
from .proxies import Proxies

LISTEN_S = KEEPALIVE_S_MAX + 0.5
ASK_S = LISTEN_S + 0.5
POLL_S = 0.05


async def await_agents(
    replica: Log, tokens: frozenset[str], leases: LeaseTable, proxies: Proxies
) -> list[Place]:
    """Returns the agents that may not know that these tokens have lost rights."""
    holders = await _find_holders(replica.view(), tokens, leases, proxies) if tokens else []
    live = [member.node for member in holders if not member.silent_ms]
    unheard = await _find_unheard(live, tokens, leases, proxies)
    state = replica.view()
    reason = "it is cut off or down, and may go by the rights that it has cached"
    return [
        Place(AGENT, member.node, reason, remedy=agent_removal(member.node))
        for member in holders
        if (member.silent_ms or member.node in unheard) and (member.node,) in state[MEMBERS]
    ]


async def _find_holders(
    state: State, tokens: frozenset[str], leases: LeaseTable, proxies: Proxies
) -> list[Member]:
    members = [row for row in state[MEMBERS].values() if not row.is_dead and (row.node,) in state[NODES]]
    if not members:
        return []
    own = leases.tokens.sightings(tokens, time.monotonic())
    request = ProxiesRequest(tokens=tokens)
    answers = await asyncio.gather(
        *(proxies.ask_server(row, request, LOOKUP_S) for row in proxies.other_servers())
    )
    servers = [
        own,
        *(answer.sightings if answer and answer.HasField("sightings") else None for answer in answers),
    ]
    of_machines = {machine_token_name(row.node) for row in members}
    now_ms = time.time() * 1000
    age_s = leases.tokens.age_s(tokens, time.monotonic())

    def may_hold(member: Member) -> bool:
        if tokens - of_machines or machine_token_name(member.node) in tokens:
            stopped_s = (now_ms - member.silent_ms) / 1000 if member.has_stopped else None
            return may_have_cached(member.node, servers, stopped_s, age_s)
        return False

    return list(filter(may_hold, members))


async def hear_agents(leases: LeaseTable, nodes: Collection[str], tokens: Collection[str]) -> list[str]:
    """Tells this server's agents among `nodes` that the tokens are outdated. Returns those that answer.

    Without `nodes` or `tokens`, all are meant.
    """
    ends = time.monotonic() + LISTEN_S
    wanted = set(nodes)
    asked = [
        (lease, lease.outdate(tokens or [ANY])) for lease in leases if lease.node in wanted or not wanted
    ]
    while True:
        heard = [lease.node for lease, question in asked if lease.answered >= question]
        if len(heard) == len(asked) or time.monotonic() >= ends:
            return heard
        await asyncio.sleep(POLL_S)


async def _find_unheard(
    nodes: Collection[str], tokens: Collection[str], leases: LeaseTable, proxies: Proxies
) -> set[str]:
    """Asks all servers. Returns those of `nodes` whose agents do not answer."""
    unheard = set(nodes)
    request = ProxiesRequest(hears_agents=True, nodes=nodes, tokens=tokens)

    async def ask_here() -> None:
        unheard.difference_update(await hear_agents(leases, nodes, tokens))

    async def ask(row: ServerEntry) -> None:
        if answer := await proxies.ask_server(row, request, ASK_S):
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
