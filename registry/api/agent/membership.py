"""`/v1/agent/{join,leave,force-leave}`. They do less than in Consul, because Weft has no gossip."""

from collections.abc import Collection

from weft.kernel.addresses import host_of

from ...catalog.cross_table.registrations import deregister_node
from ...catalog.state import State
from ...catalog.tables.checks import CHECKS, CRITICAL, NODE_ALIVE_ID
from ...catalog.tables.members import MEMBERS, remove_agent
from ...catalog.tables.nodes import NODES
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.respond import Reply
from ..operator.servers import all_servers

JOIN_PATH = "/v1/agent/join/:address"


async def join(call: Call) -> Reply:
    """Succeeds if the address is already a member. This call cannot add a member."""
    address = call.require_name("Missing address")
    require_member(address, [server.member.address for server in all_servers(call)])
    return Reply()


def require_member(address: str, servers: Collection[str]) -> None:
    """Raises BadRequest unless the address names a server, with or without its port."""
    if address not in servers and address not in {host_of(server) for server in servers}:
        raise BadRequest(
            f"{address[:100]} is not a member, and Weft has no gossip to add it; start that process with "
            "--retry-join (a server) or --server (an agent)"
        )


async def leave(call: Call) -> Reply:
    """Stops this process as SIGTERM does. A server stays a member, and may give up its vote."""
    call.parts.shutdown_requested.set()
    return Reply()


async def force_leave(call: Call) -> Reply:
    """Removes a failed node with its services and checks.

    A live node stays, because it would register again at once, as a Consul agent does.
    """
    name = call.require_name("Missing node name")
    state = call.parts.log.view()
    if (name,) not in state[NODES]:
        raise BadRequest(f"agent: No node found with name '{name[:100]}'")
    if any(server.name == name for server in all_servers(call)):
        raise BadRequest(f"{name[:100]} is a server: remove it with weft operator raft remove-peer")
    if not _is_node_failed(state, name):
        return Reply()
    if (name,) in state[MEMBERS]:
        await call.parts.writer.propose(lambda stamp: remove_agent(stamp, name))
    else:
        await call.parts.writer.propose(lambda stamp: deregister_node(stamp, name))
    return Reply()


def _is_node_failed(state: State, name: str) -> bool:
    alive = state[CHECKS].get((name, NODE_ALIVE_ID))
    member = state[MEMBERS].get((name,))
    return (alive is not None and alive.status == CRITICAL) or bool(member and member.silent_ms)
