"""Records which token registers each instance, on any node, so that the instance can outlive that token.

This is the server's subclass of `machine_access.py`, so it also serves the programs of the server's machine.
"""

import hmac
from collections.abc import Callable
from pathlib import Path

from weft.pb.catalog.v1.command_pb2 import Registrant

from ..acl.access import Access
from ..acl.caller import UNRESTRICTED, Caller
from ..catalog.state import State
from ..catalog.tables.acl_tokens import TOKENS, login_to_pb
from ..catalog.tables.holders import login_of
from ..catalog.tables.machines import entries_of, machine_accessor
from ..catalog.tables.registrants import REGISTRANTS_BY_ACCESSOR, REGISTRANTS_BY_PROOF
from .authenticator import Authenticator
from .errors import TokenUnknown
from .machine_access import MachineAccess
from .machine_tokens import ended_caller, entry_caller, vouch


class ServerAccess(MachineAccess):
    """`authenticator` is None without access control."""

    def __init__(
        self, node: str, data_dir: Path | None, view: Callable[[], State], authenticator: Authenticator | None
    ) -> None:
        super().__init__(node, data_dir if authenticator else None)
        self._view = view
        self._authenticator = authenticator

    def shared_secret(self) -> str:
        return next(iter(self._shared_secrets(self.node)), "")

    def _shared_secrets(self, node: str) -> list[str]:
        return self._authenticator.shared_secrets(self._view(), node) if self._authenticator else []

    async def resolve(self, secret: str, *, may_have_ended: bool) -> str:
        token = self.resolve_local_secret(secret)
        state = self._view()
        try:
            if self._authenticator:
                self._authenticator.caller(state, token)
        except TokenUnknown:
            if self.is_local_secret(token):
                self.ask_for_renewal()
            elif may_have_ended and state[REGISTRANTS_BY_PROOF].has_prefix((self.node, self.proof(token))):
                return self.token_for_instances(token)
        return token

    def is_vouched(self, node: str, proof: str, code: str) -> bool:
        """Whether the agent of `node` has made `code` for this proof."""
        codes = (vouch(secret, proof) for secret in self._shared_secrets(node))
        return any(hmac.compare_digest(expected.encode(), code.encode()) for expected in codes)

    def registrant(self, caller: Caller, proof: str, *, may_end: bool = True) -> Registrant | None:
        """Describes the caller of a registration, or returns None if the instance keeps the record it has.

        `proof` is "" for a caller on another machine. Its instance ends with its token, if it `may_end`.
        """
        state = self._view()
        acl = self._authenticator
        if acl is None or (caller.runs and not caller.runs.wanted):
            return None
        is_stored = (caller.accessor_id,) in state[TOKENS]
        is_rotated = acl.management is not None and acl.management.accessor_id == caller.accessor_id
        return Registrant(
            accessor_id=caller.accessor_id,
            login=login_to_pb(login_of(state, caller.accessor_id)),
            proof=proof,
            ends_with_token=may_end and is_stored and not (proof or is_rotated),
            reads_catalog=all(caller.may.allows_all(kind, Access.READ) for kind in ("service", "node")),
        )

    def own_registrant(self, caller: Caller, secret: str, *, is_local: bool) -> Registrant | None:
        return self.registrant(caller, self.proof(secret) if is_local else "")

    def rights_of(self, state: State, accessor_id: str) -> Caller | None:
        """The present rights of whoever has registered a check on this node, or None if none are left."""
        if self._authenticator is None:
            return UNRESTRICTED
        for entry in entries_of(state, self.node):
            if accessor_id == machine_accessor(self.node, entry):
                return entry_caller(state, self.node, entry)
        rows = state[REGISTRANTS_BY_ACCESSOR].prefix((accessor_id, self.node))
        token = self._authenticator.by_accessor(state, accessor_id)
        return token or ended_caller(state, [row for row in rows if row.proof])
