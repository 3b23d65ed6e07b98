"""Finds the rights of an alias check on an agent, from the token that registered the check."""

from collections.abc import Callable, Sequence

from ...acl.authorizer import ALLOW_ALL, DENY_ALL, Authorizer
from ...acl.caller import PermissionDenied
from ...catalog.tables.checks import Check
from ...errors import NoServers
from ...identity.errors import TokenUnknown
from .callers import RemoteCallers


class AliasPermissions:
    def __init__(self, callers: RemoteCallers, tokens_for_check: Callable[[Check], Sequence[str]]) -> None:
        self._callers = callers
        self._tokens_for_check = tokens_for_check

    async def __call__(self, check: Check) -> Authorizer | None:
        """Returns the permissions of the token that registered `check`, or None if they are unknown now."""
        if not check.registered_by:
            return ALLOW_ALL
        for secret in self._tokens_for_check(check):
            await self._callers.refresh(secret)
            try:
                caller = self._callers.get_cached(secret).caller
            except TokenUnknown:
                continue
            except NoServers, PermissionDenied:
                return None
            if caller and caller.accessor_id in ("", check.registered_by):  # the id is "" if ACLs are off
                return caller.may
        return DENY_ALL
