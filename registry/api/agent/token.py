"""`PUT /v1/agent/token/:type`: the tokens that this agent itself uses."""

from ...acl.access import Access
from ...acl.secrets import reject_placeholder
from ...errors import NoServers, NotReady
from ...identity.agent_tokens import KINDS
from ...identity.errors import TokenUnknown
from ...local_services.fields import Fields
from ..http.current_caller import caller_for_token
from ..http.errors import AclDisabled, NotFound
from ..http.handling import Call
from ..http.respond import Reply


async def set_token(call: Call) -> Reply:
    """Sets one of this agent's tokens. The response is empty.

    Raises AclDisabled, NotFound, PermissionDenied, InvalidCommand.
    """
    if call.parts.callers is None:
        raise AclDisabled
    _require_explicit_write(call)
    secret = call.parse_body(_parse_token)
    reject_placeholder("Token", secret)
    if KINDS.get(call.name) == "default" and secret:
        await _check_default_token(call, secret)
    if not await call.parts.tokens.set(call.name, secret):
        raise NotFound(f'Token "{call.name[:100]}" is unknown')
    return Reply()


def _require_explicit_write(call: Call) -> None:
    """Raises PermissionDenied unless the caller has an explicit agent:write ACL rule, or acl:write. If the
    default policy "allow" were enough, a client could remove the default token and gain access."""
    if not call.caller.may.allows_explicitly("agent", call.parts.agent.node.name, Access.WRITE):
        call.caller.require("acl", "", Access.WRITE)


async def _check_default_token(call: Call, secret: str) -> None:
    """Only a caller with acl:write may set a default token that has acl:write. Raises PermissionDenied.

    The default token applies to every local program's requests without a token.
    """
    try:
        meant = await caller_for_token(call.parts, secret)
    except (TokenUnknown, NoServers, NotReady):
        return  # accept a token that cannot be resolved, as Consul does: it grants nothing now
    if meant.may.allows("acl", "", Access.WRITE):
        call.caller.require("acl", "", Access.WRITE)


def _parse_token(fields: Fields) -> str:
    return fields.text("Token")
