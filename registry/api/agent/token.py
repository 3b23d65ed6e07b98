"""`PUT /v1/agent/token/:type`: the tokens that this agent itself uses."""

from typing import Annotated, TypedDict

from ...acl.access import Access
from ...acl.secrets import reject_placeholder
from ...errors import NoServers, NotReady
from ...identity.agent_tokens import KINDS
from ...identity.errors import TokenUnknown
from ..http import parameters
from ..http.current_caller import caller_for_token
from ..http.declare import Routes, first
from ..http.errors import AclDisabled, NotFound
from ..http.handling import Call
from ..http.operation import WARNS, Rights, Status, Text
from ..http.permission import AGENT_WRITE
from ..http.respond import Reply
from ..http.route import process_local

ROUTES = Routes("agent")
_TYPE = parameters.text("type", "`default`, `agent`, `dns` or `config_file_service_registration`.")


class TokenSecret(TypedDict):
    Token: Annotated[str, "The token's secret."]


def _require_explicit_write(call: Call) -> None:
    """Raises PermissionDenied unless the caller has an explicit agent:write ACL rule, or acl:write. If the
    default policy "allow" were enough, a client could remove the default token and gain access."""
    if call.parts.callers is None:
        raise AclDisabled
    if not call.caller.may.allows_explicitly("agent", call.parts.agent.node.name, Access.WRITE):
        call.caller.require("acl", "", Access.WRITE)


@ROUTES.add(
    "PUT /v1/agent/token/{type}",
    AGENT_WRITE,
    None,
    Rights("that right must come from a rule, unless the token has `acl:write`"),
    _TYPE,
    WARNS,
    Status(401),
    Status(404, Annotated[Text, "The type is unknown."]),
    first(_require_explicit_write),
    process_local,
)
async def set_token(call: Call, body: TokenSecret) -> Reply:
    """Set one of this process's own tokens."""
    secret = body["Token"]
    reject_placeholder("Token", secret)
    if KINDS.get(call.name) == "default" and secret:
        await _check_default_token(call, secret)
    if not await call.parts.tokens.set(call.name, secret):
        raise NotFound(f'Token "{call.name[:100]}" is unknown')
    return Reply()


async def _check_default_token(call: Call, secret: str) -> None:
    """Only a caller with acl:write may set a default token that has acl:write. Raises PermissionDenied.

    The default token applies to every local program's requests without a token.
    """
    try:
        meant = await caller_for_token(call.parts, secret)
    except TokenUnknown, NoServers, NotReady:
        return  # accept a token that cannot be resolved, as Consul does: it grants nothing now
    if meant.may.allows("acl", "", Access.WRITE):
        call.caller.require("acl", "", Access.WRITE)
