"""An agent's part in the access of its instances: it recognises the tokens that have registered them."""

from collections.abc import Callable, Iterable
from pathlib import Path

from ..acl.caller import Caller, PermissionDenied
from ..acl.runs import Runs
from ..catalog.tables.checks import Check
from ..catalog.tables.services import Service
from ..errors import NoServers
from ..identity.errors import TokenUnknown
from ..identity.machine_access import MachineAccess
from ..identity.machine_tokens import vouch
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

    async def has_ended(self, secret: str, *, may_wait: bool) -> bool:
        """While no server answers, the agent's own records decide, also for a token that it cannot check.

        Otherwise an outage would expire the checks of those instances, and deregister them.
        """
        if may_wait:
            await self._callers.refresh(secret)
        try:
            self._callers.get_cached(secret)
        except PermissionDenied:  # by the down policy
            return False
        except (TokenUnknown, NoServers) as error:
            if isinstance(error, TokenUnknown) and self.is_local_secret(secret):
                self.ask_for_renewal()
                return False
            is_cut_off = may_wait and self._callers.is_cut_off()
            instances = self._registered_by(secret) if is_cut_off or isinstance(error, TokenUnknown) else {}
            if instances and is_cut_off and self.shared_secret():
                runs = Runs(self.node, instances=instances, is_assumed=True)
                caller = Caller(runs.reads, holder=UNVERIFIED, runs=runs)
                self._callers.assume(self.token_for_instances(secret), caller)
            return bool(instances)
        return False

    def _registered_by(self, secret: str) -> dict[str, str]:
        return {row.id: row.entry for row in self._services() if self._tokens.has_registered(secret, row.id)}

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
