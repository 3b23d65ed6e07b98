"""`/v1/join/*`: an agent calls these routes when no server accepts its lease."""

import structlog
from google.protobuf import json_format
from google.protobuf.message import Message

from weft import __version__
from weft.pb.agent.v1.agent_pb2 import ClusterResponse, RejoinRequest

from ...local_services.errors import Undecodable
from ..http.errors import BodyTooLarge
from ..http.handling import Call
from ..http.permission import OPEN
from ..http.respond import JSON_TYPE, Reply
from ..http.route import Route, get_route, write

log = structlog.get_logger(__name__)

REQUEST_BYTES_MAX = 32 * 1024  # a CSR and a chain of two certificates take 3 KiB


async def get_cluster_info(call: Call) -> Reply:
    """Names this cluster and its servers, as weft.agent.v1.ClusterResponse. None of it is secret."""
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


async def rejoin(call: Call) -> Reply:
    """Readmits an agent under its node name, and returns its new certificate.

    The body is weft.agent.v1.RejoinRequest, which authenticates the call.
    """
    if len(call.body) > REQUEST_BYTES_MAX:
        raise BodyTooLarge(REQUEST_BYTES_MAX, len(call.body))
    try:
        request = json_format.Parse(call.body, RejoinRequest(), ignore_unknown_fields=True)
    except (json_format.ParseError, UnicodeDecodeError):
        # Drop the parser's error, which may quote a secret.
        raise Undecodable("the body is not a valid weft.agent.v1.RejoinRequest") from None
    server = call.parts.server
    joined = await server.enroller.rejoin(request)
    log.info("agent rejoined", node=request.join.node, serial=f"{joined.leaf.issued.serial:x}")
    return _json_reply(server.cluster_info.join_response(joined))


def _json_reply(message: Message) -> Reply:
    return Reply(200, json_format.MessageToJson(message, indent=None).encode(), JSON_TYPE)


ROUTES: tuple[Route, ...] = (
    write("PUT", "/v1/join/again", rejoin, OPEN),
    get_route("/v1/join/cluster", get_cluster_info, OPEN),
)
