"""Resolves a token again during a blocking query or a stream, because it may have been revoked."""

from collections.abc import Callable

from ...acl.caller import Caller, PermissionDenied
from ...errors import NoServers, NotReady
from ...identity.authenticator import caller_of
from ...identity.errors import TokenUnknown
from ...identity.management import token_of
from .handling import Call, Parts


async def caller_by(parts: Parts, secret: str) -> Caller:
    """Resolves a token. An agent first asks a server, because the agent's cache may be stale. Raises
    TokenUnknown. Raises NoServers, NotReady or PermissionDenied if no server can answer."""
    return await parts.admit(secret, lambda state: caller_of(parts.callers, state, secret))


async def caller_now(call: Call) -> Caller:
    """Resolves the call's token, or else the default token. Raises as `caller_by`."""
    secret = token_of(call.query.text("token"), call.headers) or call.parts.tokens.of("default")
    return await caller_by(call.parts, secret)


async def may_still(call: Call, allowed: Callable[[Caller], bool]) -> bool:
    """Whether the call's stream may continue. Returns False if the token cannot be resolved."""
    try:
        return allowed(await caller_now(call))
    except (TokenUnknown, NoServers, NotReady, PermissionDenied):
        return False
