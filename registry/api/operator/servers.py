"""`/v1/operator/raft/*` and `/v1/agent/members`: the servers of the cluster."""

from dataclasses import replace

from weft import __version__
from weft.answers import operator as answers
from weft.answers.agent import AgentMember
from weft.kernel.addresses import host_of, port_of

from ...catalog.cross_table.registrations import deregister_node
from ...catalog.state import State
from ...catalog.tables.members import MEMBERS, Member, has_left
from ...catalog.tables.nodes import NODES, Node
from ...catalog.tables.services import SERVICES
from ...cluster.errors import EngineHasNoMembers
from ...cluster.servers import NODE_VERSION_META, Members, Server, member_servers, servers_in_catalog
from ...filter.rows import MEMBER
from ...raft.errors import ChangeRefused
from ..http import can_read, parameters
from ..http.declare import Routes
from ..http.errors import BadRequest, NoSuchPeer
from ..http.handling import Call
from ..http.operation import Sees
from ..http.permission import OPERATOR_READ, OPERATOR_WRITE, PER_ROW
from ..http.respond import Reply
from ..http.route import at_leader, diagnostic, with_meta

# Member statuses in Serf, Consul's gossip library.
ALIVE = 1
FAILED = 4

RAFT_PROTOCOL = "3"  # the version that Consul's clients expect

ROUTES = Routes("operator")
AGENT_ROUTES = Routes("agent")
_ID = parameters.text("id", "The server's id.")
_ADDRESS = parameters.text("address", "The server's Raft address, in place of `id`.")
_WAN = parameters.flag("wan", "List only servers.")
_SEES = Sees("those with `node:read`")


def raft_members(call: Call) -> Members:
    membership = call.parts.server.members
    if membership is None:
        raise EngineHasNoMembers("the etcd engine has no Raft members; use etcd's own tools")
    return membership


def raft_servers(call: Call) -> tuple[Server, ...]:
    rows = member_servers(call.parts.log.view(), raft_members(call).members())
    if call.parts.server.to_leader:
        return rows
    # In `weft dev`, show the node's id in place of the Raft id. They may differ, and clients expect the same
    # id on every route.
    return tuple(replace(row, member=replace(row.member, id=call.parts.agent.node.id)) for row in rows)


def all_servers(call: Call) -> tuple[Server, ...]:
    """Returns the cluster's servers: the Raft members or, with etcd, the servers in the catalog."""
    if call.parts.server.members is None:
        return servers_in_catalog(call.parts.log.view(), call.parts.log.status())
    return raft_servers(call)


@ROUTES.add(
    "GET /v1/operator/raft/configuration", OPERATOR_READ, answers.RaftConfiguration, with_meta, at_leader
)
async def raft_config(call: Call) -> Reply:
    """List the Raft members."""
    rows: list[answers.RaftServer] = [
        {
            "ID": server.member.id,
            "Node": server.name,
            "Address": server.member.address,
            "Leader": server.member.leader,
            "ProtocolVersion": RAFT_PROTOCOL,
            "Voter": server.member.voter,
            "LastIndex": server.member.match_index or 0,
        }
        for server in raft_servers(call)
    ]
    return call.json(answers.RaftConfiguration(Servers=rows, Index=0))  # 0 as in Consul


@ROUTES.add("DELETE /v1/operator/raft/peer", OPERATOR_WRITE, None, _ID, _ADDRESS)
async def remove_peer(call: Call) -> Reply:
    """Remove a server.

    It is refused if no live majority would remain. With etcd, the server must have stopped.
    """
    server_id = _ID.of(call.query)
    address = _ADDRESS.of(call.query)
    if not server_id and not address:
        raise BadRequest(
            "Must specify either ?id with the server's ID or ?address with IP:port of peer to remove"
        )
    if server_id and address:
        raise BadRequest("Must specify only one of ?id or ?address")
    members = call.parts.server.members
    if members is None:
        return await _retire_from_etcd(call, server_id, address)
    # A server that autopilot has dropped can be removed too, so that it does not return.
    for group in members.members(), members.dropped()[::-1]:
        for member in group:
            if server_id == member.id or address == member.address:
                await members.remove(member.id)
                return Reply()
    raise NoSuchPeer("id" if server_id else "address", server_id or address)


async def _retire_from_etcd(call: Call, server_id: str, address: str) -> Reply:
    """With etcd, a server is a member while it runs. Removing one that has stopped deregisters its node."""
    servers = [
        row for row in all_servers(call) if server_id == row.member.id or address == row.member.address
    ]
    if not servers:
        raise EngineHasNoMembers(
            "no Weft server has this id or address; for etcd's members, use its own tools"
        )
    stopped = next((server for server in servers if not server.alive), None)
    if stopped is None:
        raise ChangeRefused(f"with etcd, a running server cannot be removed; stop {servers[0].name} first")
    await call.parts.writer.propose(lambda stamp: deregister_node(stamp, stopped.name))
    return Reply()


@ROUTES.add("POST /v1/operator/raft/transfer-leader", OPERATOR_WRITE, answers.Transferred, _ID)
async def transfer_leader(call: Call) -> Reply:
    """Transfer the leadership.

    Without `id`, the leader picks its successor.
    """
    members = raft_members(call)
    wanted = _ID.of(call.query)
    if wanted and wanted not in {member.id for member in members.members()}:
        raise NoSuchPeer("id", wanted)
    try:
        await members.transfer(wanted)
    except ChangeRefused:
        # Succeed if `wanted` already leads: a retry may reach it, and it refuses a transfer to itself.
        if not wanted or call.parts.log.status().leader_id != wanted:
            raise
    return call.json(answers.Transferred(Success=True))


@ROUTES.add("PUT /v1/operator/raft/transfer-leader", OPERATOR_WRITE, answers.Transferred, _ID)
async def transfer_leader_by_put(call: Call) -> Reply:
    """Transfer the leadership by PUT.

    Without `id`, the leader picks its successor.
    """
    return await transfer_leader(call)


@AGENT_ROUTES.add(
    "GET /v1/agent/members", PER_ROW, list[AgentMember], _SEES, _WAN, diagnostic, filters=MEMBER
)
async def list_members(call: Call) -> Reply:
    """List servers and agents."""
    rows = call.read_filter.filter(all_servers(call), lambda may, row: can_read.node_name(may, row.name))
    shown = [_render_server(call, server) for server in rows]
    if _WAN.of(call.query):
        shown = [row | {"Name": f"{row['Name']}.{call.parts.datacenter}"} for row in shown]
    else:
        state = call.parts.log.view()
        joined = call.read_filter.filter(
            state[MEMBERS].values(), lambda may, member: can_read.node_name(may, member.node)
        )
        shown += [_render_agent(call, state, row) for row in joined if not has_left(state, row)]
        # The asking agent always appears in the list, even if it has no lease and so is not a member.
        asking = state[NODES].get((call.node,))
        is_missing = asking and all(member["Name"] != asking.name for member in shown)
        if asking and is_missing and can_read.node_name(call.caller.may, asking.name):
            shown.append(_render_client(asking.name, asking, call.parts.datacenter, ALIVE))
    return call.json([row for row in shown if call.matches(row)])


def own_member(call: Call) -> AgentMember:
    parts = call.parts
    node = call.parts.agent.node
    if parts.is_server:
        for server in all_servers(call):
            if server.member.id == node.id:
                return _render_server(call, server) | {"Name": node.name, "Status": ALIVE}
    tags = {"role": "consul" if parts.is_server else "node", "dc": node.datacenter, "id": node.id, "vsn": "2"}
    return _render_member(node.name, node.address, 0, tags | {"build": __version__}, ALIVE)


def _render_agent(call: Call, state: State, row: Member) -> AgentMember:
    node = state[NODES].get((row.node,))
    status = FAILED if row.silent_ms or node is None else ALIVE
    member = _render_client(row.node, node, call.parts.datacenter, status)
    if row.has_stopped and not state[SERVICES].has_prefix((row.node,)):
        member["Tags"]["shut_down"] = "true"  # in order, and no instance is left that depends on it
    return member


def _render_client(name: str, node: Node | None, datacenter: str, status: int) -> AgentMember:
    tags = {"role": "node", "dc": datacenter, "id": node.id if node else "", "vsn": "2"}
    if node and NODE_VERSION_META in node.meta:
        tags["build"] = node.meta[NODE_VERSION_META]
    return _render_member(name, node.address if node else "", 0, tags, status)


def _render_server(call: Call, server: Server) -> AgentMember:
    host, port = host_of(server.member.address), port_of(server.member.address)
    tags = {
        "role": "consul",
        "dc": call.parts.datacenter,
        "id": server.member.id,
        "port": str(port or ""),
        "build": server.version,
        "vsn": "2",
        "raft_vsn": RAFT_PROTOCOL,
    }
    status = ALIVE if server.alive else FAILED
    return _render_member(server.name, host, port, tags, status)


def _render_member(name: str, address: str, port: int, tags: dict[str, str], status: int) -> AgentMember:
    return {
        "Name": name,
        "Addr": address,
        "Port": port,
        "Tags": tags | {"segment": ""},  # Nomad warns if a member lacks this tag
        "Status": status,
        "ProtocolMin": 2,
        "ProtocolMax": 2,
        "ProtocolCur": 2,
        "DelegateMin": 2,
        "DelegateMax": 2,
        "DelegateCur": 2,
    }
