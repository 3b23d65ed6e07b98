"""Lets local programs keep their instances registered at an agent after their token expired or was deleted.

The agent recognises the token that registered an instance, also while no server answers. This is the agent's
subclass of `identity/machine_access.py`.
"""

from collections.abc import Callable, Iterable
from pathlib import Path

from weft.identity.credential import secret_digest

from ...acl.caller import Caller, PermissionDenied
from ...acl.runs import Runs
from ...catalog.tables.checks import Check
from ...catalog.tables.services import Service
from ...errors import NoServers
from ...identity.errors import TokenUnknown
from ...identity.machine_access import MachineAccess
from ...identity.machine_tokens import vouch
from .callers import UNVERIFIED, RemoteCallers
from .tokens import TokenStore


class AgentAccess(MachineAccess):
    """`services` returns the instances that are registered at this agent."""

    def __init__(
        self,
        node: str,
        data_dir: Path,
        callers: RemoteCallers,
        tokens: TokenStore,
        services: Callable[[], Iterable[Service]],
    ) -> None:
        super().__init__(node, data_dir)
        self._callers = callers
        self._tokens = tokens
        self._services = services
        if not self._is_saved:  # the servers hold proofs under another key, if any
            tokens.mark_recorded((row.id for row in services()), is_recorded=False)

    def shared_secret(self) -> str:
        return self._tokens.joined_token

    async def resolve(self, secret: str, *, may_have_ended: bool) -> str:
        """While no server can check a secret, the agent's own records decide.

        Otherwise an outage would expire the checks of its instances, and deregister them.
        """
        token = self.resolve_local_secret(secret)
        if not token:
            return token
        await self._callers.refresh(token)
        try:
            self._callers.get_cached(token)
        except PermissionDenied:  # by the down policy
            pass
        except TokenUnknown:
            if self.is_local_secret(token):
                self.ask_for_renewal()
            elif may_have_ended:
                return self._stand_in(token)
        except NoServers:
            return self._stand_in(token) if self._callers.is_cut_off() else token
        return token

    def _stand_in(self, secret: str) -> str:
        """Returns the machine token for the instances whose token or credential `secret` is, or else that."""
        digest = secret_digest(secret).hex()
        rows = [
            row
            for row in self._services()
            if self._tokens.has_registered(secret, row.id)
            or self._tokens.credential_digest(row.application_id) == digest
        ]
        if not (rows and self.shared_secret()):
            return secret
        token = self.token_for_instances(secret)
        if self._callers.is_cut_off():
            runs = Runs(self.node, instances={row.id: row.entry for row in rows}, is_assumed=True)
            self._callers.assume(token, Caller(runs.reads, holder=UNVERIFIED, runs=runs))
        return token

    def registrant_query(self, service_id: str) -> dict[str, str]:
        """The parameters that tell the servers whether the instance was registered from this machine."""
        if not (shared := self.shared_secret()):
            return {}
        is_local = not self._tokens.is_from_elsewhere(service_id)
        proof = self.proof(self._tokens.token_for_service(service_id)) if is_local else ""
        return {"registrant": f"{proof}.{vouch(shared, proof)}"}

    def tokens_for_check(self, check: Check) -> list[str]:
        """The tokens with which an alias check may read, the last of which outlives the others."""
        secrets = list(self._tokens.tokens_for_check(check))
        may_outlive = secrets[-1] and self.shared_secret()
        return [*secrets, self.token_for_instances(secrets[-1])] if may_outlive else secrets
