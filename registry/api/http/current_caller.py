"""Resolves a token again during a blocking query or a stream, because it may have been revoked."""

from collections.abc import Callable

from ...acl.caller import Caller, PermissionDenied
from ...errors import NoServers, NotReady
from ...identity.authenticator import resolve_caller
from ...identity.errors import TokenUnknown
from .handling import Call, Dependencies


async def caller_for_token(parts: Dependencies, secret: str) -> Caller:
    """Resolves a token. An agent first asks a server, because the agent's cache may be stale. Raises
    TokenUnknown. Raises NoServers, NotReady or PermissionDenied if no server can answer."""
    return await parts.admit(secret, lambda state: resolve_caller(parts.callers, state, secret))


async def refresh_caller(call: Call) -> Caller:
    """Resolves the call's token. Raises as `caller_for_token`."""
    return await caller_for_token(call.parts, call.token.secret)


async def is_still_allowed(call: Call, allowed: Callable[[Caller], bool]) -> bool:
    """Whether the call's stream may continue. Returns False if the token cannot be resolved."""
    try:
        return allowed(await refresh_caller(call))
    except TokenUnknown, NoServers, NotReady, PermissionDenied:
        return False
