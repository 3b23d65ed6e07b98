"""`/v1/join-token*` and `/v1/operator/agent*`: join tokens, and the agents that have joined."""

from typing import Annotated, TypedDict

import structlog
from google.protobuf import json_format

from weft.answers import Duration, Json, Schema
from weft.answers import operator as answers
from weft.answers.marks import MAY_BE_EMPTY, Default
from weft.formats.json_body import Undecodable
from weft.formats.reader import seconds
from weft.kernel.timestamps import rfc3339_ms
from weft.pb.agent.v1.agent_pb2 import JoinRequest
from weft.pb.catalog.v1.loss_pb2 import Receipt
from weft.protocol.node_names import to_node_name, to_node_prefix

from ...catalog import rules
from ...catalog.state import State
from ...catalog.tables.join_tokens import WATCH_JOIN_TOKENS, JoinToken, delete_join_token
from ...catalog.tables.leaves import leaves_of
from ...catalog.tables.members import MEMBERS, WATCH_MEMBERS, Member, agent_leaf_key, has_left, remove_agent
from ...identity.join_secrets import live_tokens
from .. import review
from ..catalog.common_parameters import NODE
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import BadRequest, BodyTooLarge
from ..http.handling import Call, ReadRequest, ReadResult
from ..http.operation import INTERNAL, Rights
from ..http.permission import ACL_READ, ACL_WRITE, IN_HANDLER, OPEN, OPERATOR_READ, OPERATOR_WRITE
from ..http.respond import JSON_TYPE, Reply
from . import cluster_secrets, machines

log = structlog.get_logger(__name__)

JOIN_BYTES_MAX = 16 * 1024  # a request with an RSA key of 8,192 bits takes 3 KiB

ROUTES = Routes("operator")
_ID = parameters.text("id", "The join token's `ID`.")
_EPHEMERAL = parameters.flag("ephemeral", "The node is ephemeral.")
_SPELLING = parameters.text("spelling", "The name that the agent has converted to the node's name.")
_MAY_REMOVE = Rights("`operator:write`, or the token that this agent got when it joined")
_Tokens = Annotated[list[answers.JoinToken], "Used ones stay until they expire."]
_Gone = Annotated[bool, "True, also if there was none."]


class JoinTokenRequest(TypedDict):
    Node: Annotated[str, "The node that may join, or its host name."]
    NodePrefix: Annotated[str, "In place of `Node`, the prefix of its name."]
    Reusable: Annotated[bool, "It admits any number of agents."]
    Services: Annotated[
        machines.Entries, "What the machine may run. Names of services, and `KIND/NAME` for gateways."
    ]
    Server: Annotated[bool, "It admits one server, and excludes the four fields above."]
    ExpirationTTL: Annotated[Duration, "1h by default.", Default("1h")]
    Description: str


@ROUTES.add("PUT /v1/join-token", ACL_WRITE, answers.JoinToken)
async def create(call: Call, body: Annotated[JoinTokenRequest, MAY_BE_EMPTY]) -> Reply:
    """Create a join token.

    Only this answer has the secret. A server's token also needs `operator:write`.
    """
    node = body["Node"]
    prefix = body["NodePrefix"]
    reusable = body["Reusable"]
    services = machines.to_entries("Services", body["Services"])
    ttl_ms = round(seconds(body["ExpirationTTL"]) * 1000)
    if body["Server"]:
        if node or prefix or reusable:
            raise BadRequest("Server: a server join token cannot have Node, NodePrefix or Reusable")
        if services:
            raise BadRequest("Services: give a server its list once it has joined, with weft machine add")
        cluster_secrets.require_management(call)
        row, line = await call.parts.server.secrets.create_server_token(ttl_ms, body["Description"])
        return call.json(answers.JoinToken({"Token": str(line), **render_token(row)}))
    if bool(node) == bool(prefix) and not (reusable and not node):
        raise BadRequest("Exactly one of Node and NodePrefix must be set, to select which nodes may join")
    if node or prefix:
        rules.check_name("Node" if node else "NodePrefix", node or prefix)
    row, text = await call.parts.server.enroller.create_token(
        to_node_name(node) if node else to_node_prefix(prefix),
        ttl_ms,
        prefix=not node,
        description=body["Description"],
        reusable=reusable,
        services=services,
    )
    return call.json(answers.JoinToken({"Token": str(text), **render_token(row)}))


@ROUTES.add("GET /v1/join-tokens", ACL_READ, _Tokens)
def list_tokens(reading: ReadRequest) -> ReadResult:
    """List join tokens."""
    state = reading.state
    parts = reading.parts
    rows = live_tokens(state, parts.server.secrets.held.keyring, parts.writer.now_ms())
    read = state.read(tuple(rows), WATCH_JOIN_TOKENS)
    return ReadResult([render_token(row) for row in read.rows], read.index, read.keys)


@ROUTES.add("DELETE /v1/join-token/{id}", ACL_WRITE, bool, _ID)
async def delete(call: Call) -> Reply:
    """Revoke a join token.

    Agents that used it stay members.
    """
    token_id = call.require_name("Missing join token ID")
    receipt = Receipt(kind="join-token", names=[token_id], is_deletion=True)
    await review.propose(call, lambda stamp: delete_join_token(stamp, token_id), receipt)
    return call.json(True)


def render_token(row: JoinToken) -> answers.JoinToken:
    return {
        "ID": row.id,
        "Node": "" if row.prefix else row.node,
        "NodePrefix": row.node if row.prefix else "",
        "Description": row.description,
        "Services": list(row.services),
        "CreateTime": rfc3339_ms(row.created_ms),
        "ExpirationTime": rfc3339_ms(row.expires_ms),
        "RedeemedBy": row.redeemed_by,
        "Reusable": row.reusable,
        "Server": row.is_for_server,
        "Valid": row.reusable or not row.redeemed_by,
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }


@ROUTES.add("GET /v1/operator/agents", OPERATOR_READ, list[answers.JoinedAgent])
def list_members(reading: ReadRequest) -> ReadResult:
    """List the agents that have joined."""
    read = reading.state.read(tuple(reading.state[MEMBERS].values()), WATCH_MEMBERS)
    return ReadResult([_render_member(reading.state, row) for row in read.rows], read.index, read.keys)


def _render_member(state: State, row: Member) -> answers.JoinedAgent:
    leaves = leaves_of(state, agent_leaf_key(row.node))
    return {
        "Node": row.node,
        "JoinToken": row.join_token,
        "AccessorID": row.accessor_id,
        "Joined": rfc3339_ms(row.joined_ms),
        "SilentSince": rfc3339_ms(row.silent_ms) if row.silent_ms else "",
        "Ephemeral": row.is_ephemeral,
        "Left": has_left(state, row),
        "CertificateSerials": [f"{leaf.serial:x}" for leaf in leaves],
        "CertificateEnds": rfc3339_ms(max((leaf.not_after_ms for leaf in leaves), default=0)),
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }


@ROUTES.add("DELETE /v1/operator/agent/{node}", IN_HANDLER, _Gone, _MAY_REMOVE, NODE, review.reviewed)
async def remove_member(call: Call) -> Reply:
    """Remove an agent.

    Its certificates, its token and its node go with it.
    """
    node = call.require_name("Missing node name")
    members = call.parts.log.view()[MEMBERS]
    member = members.get((node,)) or members.get((to_node_name(node),))
    if member:
        node = member.node
    if not (member and member.accessor_id and member.accessor_id == call.caller.accessor_id):
        OPERATOR_WRITE.check(call.caller, node, node)
    if member:
        receipt = Receipt(kind="agent", names=[node], is_deletion=True)
        await review.propose(call, lambda stamp: remove_agent(stamp, node), receipt)
    else:  # an agent that was reaped may still come back
        await call.parts.writer.propose(lambda stamp: remove_agent(stamp, node))
    return call.json(True)


@ROUTES.add("PUT /v1/join", OPEN, Json, _EPHEMERAL, _SPELLING, INTERNAL)
async def join(call: Call, body: Annotated[bytes, Schema("object")]) -> Reply:
    """Join as an agent.

    The body is `weft.agent.v1.JoinRequest`, whose join token authenticates the call.
    """
    if len(body) > JOIN_BYTES_MAX:
        raise BodyTooLarge(JOIN_BYTES_MAX, len(body))
    request = JoinRequest()
    try:
        json_format.Parse(body, request)
    except (json_format.ParseError, UnicodeDecodeError) as error:
        raise Undecodable(" ".join(str(error).split())[:200]) from None
    if spelling := _SPELLING.of(call.query):
        rules.check_label("spelling", spelling)
    server = call.parts.server
    joined = await server.enroller.join(
        request.token_id,
        request.secret,
        request.node,
        request.csr_der,
        is_ephemeral=_EPHEMERAL.of(call.query),
        spelling=spelling,
    )
    log.info("agent joined", node=request.node, serial=f"{joined.leaf.issued.serial:x}")
    text = json_format.MessageToJson(server.cluster_info.join_response(joined), indent=None)
    return Reply(200, text.encode(), JSON_TYPE)
