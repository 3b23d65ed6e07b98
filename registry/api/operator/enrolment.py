"""`/v1/join-token*` and `/v1/operator/agent*`: join tokens, and the agents that have joined."""

from typing import NamedTuple

import structlog
from google.protobuf import json_format

from weft.answers import operator as answers
from weft.kernel.timestamps import rfc3339_ms
from weft.pb.agent.v1.agent_pb2 import JoinRequest

from ...catalog.state import State
from ...catalog.tables.join_tokens import WATCH_JOIN_TOKENS, JoinToken, delete_join_token
from ...catalog.tables.leaves import leaves_of
from ...catalog.tables.members import MEMBERS, WATCH_MEMBERS, Member, agent_leaf_key, has_left, remove_agent
from ...identity.join_secrets import live_tokens
from ...local_services.errors import Undecodable
from ...local_services.fields import Fields, decode_object, read_strict
from ..http.errors import BadRequest, BodyTooLarge
from ..http.handling import Call, ReadRequest, ReadResult
from ..http.permission import ACL_READ, ACL_WRITE, IN_HANDLER, OPEN, OPERATOR_READ, OPERATOR_WRITE
from ..http.respond import JSON_TYPE, Reply
from ..http.route import Route, read, write
from . import cluster_secrets, machines

log = structlog.get_logger(__name__)

TTL_S_DEFAULT = 3600.0
JOIN_BYTES_MAX = 16 * 1024  # a request with an RSA key of 8,192 bits takes 3 KiB


async def create(call: Call) -> Reply:
    """Creates a join token. Only this response contains its secret."""
    body = decode_object(call.body) if call.body.strip() else {}
    wanted = read_strict(body, "", _parse_request)
    if wanted.is_for_server:
        cluster_secrets.require_management(call)
        ttl_ms = round(wanted.ttl_s * 1000)
        row, line = await call.parts.server.secrets.create_server_token(ttl_ms, wanted.description)
        return call.json(answers.JoinToken({"Token": str(line), **render_token(row)}))
    row, text = await call.parts.server.enroller.create_token(
        wanted.prefix or wanted.node,
        round(wanted.ttl_s * 1000),
        prefix=not wanted.node,
        description=wanted.description,
        reusable=wanted.reusable,
        services=wanted.services,
    )
    return call.json(answers.JoinToken({"Token": str(text), **render_token(row)}))


class _TokenRequest(NamedTuple):
    node: str
    prefix: str
    ttl_s: float
    description: str
    reusable: bool
    is_for_server: bool
    services: tuple[str, ...]


def _parse_request(fields: Fields) -> _TokenRequest:
    node = fields.text("Node")
    prefix = fields.text("NodePrefix")
    reusable = fields.boolean("Reusable")
    is_for_server = fields.boolean("Server")
    if is_for_server and (node or prefix or reusable):
        raise BadRequest("Server: a server join token cannot have Node, NodePrefix or Reusable")
    services = machines.parse_entries(fields, "Services")
    if is_for_server and services:
        raise BadRequest("Services: give a server its list once it has joined, with weft machine add")
    if not is_for_server and bool(node) == bool(prefix) and not (reusable and not node):
        raise BadRequest("Exactly one of Node and NodePrefix must be set, to select which nodes may join")
    ttl_s = fields.duration_s("ExpirationTTL") if fields.has("ExpirationTTL") else TTL_S_DEFAULT
    return _TokenRequest(node, prefix, ttl_s, fields.text("Description"), reusable, is_for_server, services)


def list_tokens(reading: ReadRequest) -> ReadResult:
    """Lists the join tokens that work, and the used ones until they expire, without their secrets."""
    state = reading.state
    parts = reading.parts
    rows = live_tokens(state, parts.server.secrets.held.keyring, parts.writer.now_ms())
    read = state.read(tuple(rows), WATCH_JOIN_TOKENS)
    return ReadResult([render_token(row) for row in read.rows], read.index, read.keys)


async def delete(call: Call) -> Reply:
    """Revokes a join token. Agents that used it stay members. Returns `true` even for an unknown id."""
    token_id = call.require_name("Missing join token ID")
    await call.parts.writer.propose(lambda stamp: delete_join_token(stamp, token_id))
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


def list_members(reading: ReadRequest) -> ReadResult:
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


async def remove_member(call: Call) -> Reply:
    """Removes an agent with its certificates, token and node. Returns `true` even for an unknown node.

    The caller needs `operator:write`, or the token that this agent got when it joined.
    """
    node = call.require_name("Missing node name")
    member = call.parts.log.view()[MEMBERS].get((node,))
    if not (member and member.accessor_id and member.accessor_id == call.caller.accessor_id):
        OPERATOR_WRITE.check(call.caller, node, node)
    await call.parts.writer.propose(lambda stamp: remove_agent(stamp, node))
    return call.json(True)


async def join(call: Call) -> Reply:
    """Redeems a join token, which authenticates the call. The body is weft.agent.v1.JoinRequest as JSON."""
    if len(call.body) > JOIN_BYTES_MAX:
        raise BodyTooLarge(JOIN_BYTES_MAX, len(call.body))
    request = JoinRequest()
    try:
        json_format.Parse(call.body, request)
    except (json_format.ParseError, UnicodeDecodeError) as error:
        raise Undecodable(" ".join(str(error).split())[:200]) from None
    server = call.parts.server
    joined = await server.enroller.join(
        request.token_id,
        request.secret,
        request.node,
        request.csr_der,
        is_ephemeral=call.query.flag("ephemeral"),
    )
    log.info("agent joined", node=request.node, serial=f"{joined.leaf.issued.serial:x}")
    body = json_format.MessageToJson(server.cluster_info.join_response(joined), indent=None)
    return Reply(200, body.encode(), JSON_TYPE)


ROUTES: tuple[Route, ...] = (
    *cluster_secrets.ROUTES,
    *machines.ROUTES,
    write("PUT", "/v1/join", join, OPEN),
    write("PUT", "/v1/join-token", create, ACL_WRITE),
    write("DELETE", "/v1/join-token/:id", delete, ACL_WRITE),
    read("/v1/join-tokens", list_tokens, ACL_READ),
    read("/v1/operator/agents", list_members, OPERATOR_READ),
    write("DELETE", "/v1/operator/agent/:node", remove_member, IN_HANDLER),
)
