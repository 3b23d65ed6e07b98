"""`/v1/agent/{join,leave,force-leave}`. They do less than in Consul, because Weft has no gossip."""

from collections.abc import Collection
from typing import Annotated

from weft.answers.agent import Membership
from weft.kernel.addresses import host_of
from weft.protocol.node_names import to_node_name

from ...catalog.cross_table.registrations import deregister_node
from ...catalog.state import State
from ...catalog.tables.checks import CHECKS, CRITICAL, NODE_ALIVE_ID
from ...catalog.tables.members import MEMBERS, remove_agent
from ...catalog.tables.nodes import NODES
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.operation import WARNS, Operation, Rights, Status, Text
from ..http.permission import AGENT_WRITE, OPERATOR_WRITE
from ..http.respond import Reply
from ..http.route import process_local
from ..operator.servers import all_servers

JOIN_PATH = "/v1/agent/join/:address"
ROUTES = Routes("agent")
SERVER_ROUTES = Routes("agent")
REPORT = Operation(  # an agent serves it ahead of its routes, because it may not have joined yet
    "agent",
    "GET",
    "/v1/agent/membership",
    "Read an agent's membership.\n\nOnly an agent serves it. It works while no server answers.",
    None,
    (
        Status(200, Membership),
        Status(404, Annotated[Text, "The process is a server."]),
        Rights("none, but the call must come from the agent's machine"),
    ),
)
_ADDRESS = parameters.text("address", "A member's address.")
_NODE = parameters.text("node", "The node's name.")


@SERVER_ROUTES.add("PUT /v1/agent/join/{address}", AGENT_WRITE, None, _ADDRESS, WARNS, process_local)
async def join(call: Call) -> Reply:
    """Check that an address is a member.

    There is no gossip, so it adds no member.
    """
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


@ROUTES.add("PUT /v1/agent/leave", AGENT_WRITE, None, WARNS, process_local)
async def leave(call: Call) -> Reply:
    """Stop this process.

    A server stays a member. An agent takes its node away.
    """
    call.parts.shutdown_requested.set()
    return Reply()


@SERVER_ROUTES.add("PUT /v1/agent/force-leave/{node}", OPERATOR_WRITE, None, _NODE, WARNS)
async def force_leave(call: Call) -> Reply:
    """Remove a silent agent's node.

    A live node stays.
    """
    name = call.require_name("Missing node name")
    state = call.parts.log.view()
    if (name,) not in state[NODES] and (to_node_name(name),) in state[MEMBERS]:
        name = to_node_name(name)
    if (name,) not in state[NODES]:
        raise BadRequest(f"agent: No node found with name '{name[:100]}'")
    if any(server.name == name for server in all_servers(call)):
        raise BadRequest(f"{name[:100]} is a server: remove it with weft operator raft remove-peer")
    if not _is_node_failed(state, name):  # it would register again at once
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
