"""Rotates the servers' secrets, backs them up, and hands them to a new server."""

from typing import Annotated, TypedDict

import structlog

from weft.answers import operator as answers

from ...acl.access import Access
from ..agent.token import TokenSecret
from ..http.declare import Routes, first
from ..http.disk_full_reads import backup_route
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.operation import CONFLICT, INTERNAL, Rights, Status, Text
from ..http.permission import (
    ACL_WRITE,
    OPEN,
    OPERATOR_READ,
)
from ..http.respond import JSON_TYPE, Reply
from ..http.route import at_leader, with_meta
from ..review import ACCEPT

log = structlog.get_logger(__name__)

_UNCACHED = {"Cache-Control": "no-store"}

ROUTES = Routes("operator")


def require_management(call: Call) -> None:
    """Requires operator:write on top of acl:write, because these secrets let their holder act as a server."""
    call.caller.require("operator", "", Access.WRITE)


class ServerJoin(TypedDict):
    ID: str
    Secret: str
    Node: str
    Asker: str


INLINE = (ServerJoin,)
_MANAGEMENT = (Rights("`operator:write`"), first(require_management))
_OF_ROOT = (*_MANAGEMENT, at_leader)
_IN_USE = Status(
    409, Annotated[Text, "A server lacks the new root, or others may and `accept` does not fit."]
)


@ROUTES.add("GET /v1/operator/secrets", OPERATOR_READ, answers.Secrets, with_meta)
async def get_status(call: Call) -> Reply:
    """Name the current operator key and management token."""
    keeper = call.parts.server.secrets
    rotating = keeper.held.rotating_secrets()
    token = keeper.held.management()
    shown: answers.Secrets = {
        "Generation": rotating.generation if rotating else 0,
        "OperatorKey": keeper.held.keyring.keys[0].fingerprint,
        "ManagementAccessorID": token.accessor_id if token else "",
        "SealedByOlderKeys": keeper.count_to_reseal(call.parts.log.view()),
    }
    return call.json(shown)


@ROUTES.add("GET /v1/operator/keys", ACL_WRITE, answers.ClusterKeys, *_MANAGEMENT, with_meta, backup_route)
async def export_keys(call: Call) -> Reply:
    """Read the cluster's keys."""
    return Reply(200, call.parts.server.secrets.current().to_json(), JSON_TYPE, _UNCACHED)


@ROUTES.add("POST /v1/operator/rotate-key", ACL_WRITE, answers.Secrets, *_MANAGEMENT, CONFLICT)
async def rotate_key(call: Call) -> Reply:
    """Replace the operator key."""
    await call.parts.server.secrets.rotate_key()
    return await get_status(call)


@ROUTES.add("POST /v1/operator/rotate-management-token", ACL_WRITE, answers.Secrets, *_MANAGEMENT, CONFLICT)
async def rotate_management_token(call: Call, body: TokenSecret) -> Reply:
    """Replace the management token."""
    await call.parts.server.secrets.rotate_token(body["Token"])
    return await get_status(call)


@ROUTES.add("POST /v1/operator/rotate-server-root", ACL_WRITE, answers.ServerRoots, *_OF_ROOT, CONFLICT)
async def rotate_server_root(call: Call) -> Reply:
    """Add a new root for the servers' certificates. The old one signs until it is retired."""
    return _roots_reply(call, has_changed=await call.parts.server.root_rotation.begin())


@ROUTES.add(
    "POST /v1/operator/retire-server-root", ACL_WRITE, answers.ServerRoots, *_OF_ROOT, ACCEPT, _IN_USE
)
async def retire_server_root(call: Call) -> Reply:
    """Let the servers' new root sign, and stop trusting the old one."""
    return _roots_reply(call, has_changed=await call.parts.server.root_rotation.retire(ACCEPT.of(call.query)))


def _roots_reply(call: Call, *, has_changed: bool) -> Reply:
    pem = call.parts.server.secrets.current().roots.pem
    return call.json(answers.ServerRoots(Changed=has_changed, ServerCAPEM=pem))


@ROUTES.add("PUT /v1/join/server", OPEN, answers.ClusterKeys, INTERNAL)
async def join(call: Call, body: ServerJoin) -> Reply:
    """Join as a server."""
    if not all(body.values()):
        raise BadRequest("ID, Secret, Node and Asker are required")
    node = body["Node"]
    shared = await call.parts.server.secrets.admit_server(body["ID"], body["Secret"], node, body["Asker"])
    log.info("sent the cluster's secrets to a joining server", node=node, join_token=body["ID"])
    return Reply(200, shared.to_json(), JSON_TYPE, _UNCACHED)
