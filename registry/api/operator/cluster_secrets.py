"""Rotates the servers' secrets, backs them up, and hands them to a new server."""

import structlog

from weft.answers import operator as answers

from ...acl.access import Access
from ...local_services.fields import Fields
from ..http.disk_full_reads import backup_route
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.permission import ACL_WRITE, OPEN, OPERATOR_READ
from ..http.respond import JSON_TYPE, Reply
from ..http.route import Route, get_route, with_meta, write

log = structlog.get_logger(__name__)

_UNCACHED = {"Cache-Control": "no-store"}


def require_management(call: Call) -> None:
    """Requires operator:write on top of acl:write, because these secrets let their holder act as a server."""
    call.caller.require("operator", "", Access.WRITE)


async def get_status(call: Call) -> Reply:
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


async def export_keys(call: Call) -> Reply:
    """Returns the secrets that the servers share, as the content of the file `servers.join`.

    If the operator supplies the servers' certificates, it lacks the key of the servers' root.
    """
    require_management(call)
    return Reply(200, call.parts.server.secrets.current().to_json(), JSON_TYPE, _UNCACHED)


async def rotate_key(call: Call) -> Reply:
    """Replaces the operator key on all servers. The leader then seals all secrets again."""
    require_management(call)
    await call.parts.server.secrets.rotate_key()
    return await get_status(call)


async def rotate_management_token(call: Call) -> Reply:
    """Makes `Token` the management token of all servers, and revokes the one before."""
    require_management(call)
    token = call.parse_body(lambda fields: fields.text("Token"))
    await call.parts.server.secrets.rotate_token(token)
    return await get_status(call)


async def join(call: Call) -> Reply:
    """Redeems a server's join token, which authenticates the call. Returns the current `servers.join`."""
    token_id, token_secret, node, asker = call.parse_body(_parse_request)
    shared = await call.parts.server.secrets.admit_server(token_id, token_secret, node, asker)
    log.info("sent the cluster's secrets to a joining server", node=node, join_token=token_id)
    return Reply(200, shared.to_json(), JSON_TYPE, _UNCACHED)


def _parse_request(fields: Fields) -> list[str]:
    values = [fields.text(name) for name in ("ID", "Secret", "Node", "Asker")]
    if not all(values):
        raise BadRequest("ID, Secret, Node and Asker are required")
    return values


ROUTES: tuple[Route, ...] = (
    write("PUT", "/v1/join/server", join, OPEN),
    backup_route(with_meta(get_route("/v1/operator/keys", export_keys, ACL_WRITE))),
    write("POST", "/v1/operator/rotate-key", rotate_key, ACL_WRITE),
    write("POST", "/v1/operator/rotate-management-token", rotate_management_token, ACL_WRITE),
    with_meta(get_route("/v1/operator/secrets", get_status, OPERATOR_READ)),
)
