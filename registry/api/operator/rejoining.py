"""`/v1/join/*`: an agent calls these routes when no server accepts its lease."""

from typing import Annotated

import structlog
from google.protobuf import json_format
from google.protobuf.message import Message

from weft import __version__
from weft.answers import Json, Schema
from weft.formats.json_body import Undecodable
from weft.pb.agent.v1.agent_pb2 import ClusterResponse, RejoinRequest

from ..http.declare import Routes
from ..http.errors import BodyTooLarge
from ..http.handling import Call
from ..http.operation import INTERNAL
from ..http.permission import (
    OPEN,
)
from ..http.respond import JSON_TYPE, Reply

log = structlog.get_logger(__name__)

REQUEST_BYTES_MAX = 32 * 1024  # a CSR and a chain of two certificates take 3 KiB

ROUTES = Routes("operator")


@ROUTES.add("GET /v1/join/cluster", OPEN, Json, INTERNAL)
async def get_cluster_info(call: Call) -> Reply:
    """Read the cluster's roots and addresses.

    The answer is `weft.agent.v1.ClusterResponse`. None of it is secret.
    """
    info = call.parts.server.cluster_info
    response = ClusterResponse(
        cluster=info.to_pb(),
        is_restored=bool(info.restored_index()),
        now_unix_ms=int(call.parts.clock.wall() * 1000),
        is_leaderless=not call.parts.log.status().leader,
        lineage=info.lineage(),
        rivals=call.parts.server.rivals.running(),
        version=__version__,
    )
    return _json_reply(response)


@ROUTES.add("PUT /v1/join/again", OPEN, Json, INTERNAL)
async def rejoin(call: Call, body: Annotated[bytes, Schema("object")]) -> Reply:
    """Join again as an agent.

    The body is `weft.agent.v1.RejoinRequest`, which authenticates the call.
    """
    if len(body) > REQUEST_BYTES_MAX:
        raise BodyTooLarge(REQUEST_BYTES_MAX, len(body))
    try:
        request = json_format.Parse(body, RejoinRequest(), ignore_unknown_fields=True)
    except json_format.ParseError, UnicodeDecodeError:
        # Drop the parser's error, which may quote a secret.
        raise Undecodable("the body is not a valid weft.agent.v1.RejoinRequest") from None
    server = call.parts.server
    joined = await server.enroller.rejoin(request)
    log.info("agent rejoined", node=request.join.node, serial=f"{joined.leaf.issued.serial:x}")
    return _json_reply(server.cluster_info.join_response(joined))


def _json_reply(message: Message) -> Reply:
    return Reply(200, json_format.MessageToJson(message, indent=None).encode(), JSON_TYPE)
