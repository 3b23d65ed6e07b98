"""`/v1/internal/ui/acl-deletion`: whether a deletion must fail, so that the web UI does not offer it."""

from weft.answers import Json

from ...catalog.cross_table.acl import delete_acl
from ...errors import CommandRefused
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.operation import INTERNAL
from ..http.permission import ACL_WRITE
from ..http.respond import Reply
from .context import has_configured_token, require_acls, require_manager_after
from .tokens import reject_if_configured

ROUTES = Routes("acl", before=require_acls)
_TOKEN = parameters.text("accessor", "A token's accessor ID.")  # `?token=` is the caller's own secret
_POLICY = parameters.text("policy", "A policy's ID.")
_ROLE = parameters.text("role", "A role's ID.")


@ROUTES.add("GET /v1/internal/ui/acl-deletion", ACL_WRITE, Json, _TOKEN, _POLICY, _ROLE, INTERNAL)
async def read_refusal(call: Call) -> Reply:
    """Tell why a token, policy or role must stay."""
    token = _TOKEN.of(call.query)
    policy = _POLICY.of(call.query)
    role = _ROLE.of(call.query)
    if sum(map(bool, (token, policy, role))) != 1:
        raise BadRequest("specify exactly one of accessor, policy and role")
    try:
        reject_if_configured(call, token)
        if not has_configured_token(call):
            writer = call.parts.writer
            command = writer.build_command(
                lambda stamp: delete_acl(stamp, token=token, policy=policy, role=role)
            )
            require_manager_after(call, command)
    except CommandRefused as refusal:
        return call.json({"Refusal": str(refusal)})
    return call.json({"Refusal": ""})
