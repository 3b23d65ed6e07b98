"""The credentials of instances that were deregistered from the catalog without their agent's knowledge.

A suspended credential grants no access, and its leaf certificates are revoked. It works again only if the
agent registers the same service and presents the credential's digest. The agent forgets the digest when the
service is deregistered at the agent.
"""

import hmac
from collections.abc import Iterable
from dataclasses import dataclass, field

from ..columns import Layout
from ..draft import Draft, on_put
from ..state import State
from ..table import Expiry, Table
from .acl_tokens import Login
from .credentials import CREDENTIALS, CredentialRecord
from .machines import AWAY_MS
from .members import MEMBERS, Member
from .registrants import keep_for_return
from .removed_agents import REMOVED_AGENTS, RemovedAgent
from .services import Service, split_instance_key

TTL_MS = 24 * 60 * 60 * 1000  # an agent that runs returns within minutes


@dataclass(frozen=True, slots=True)
class SuspendedCredential:
    """The credential of a deregistered instance, kept so that its agent can reactivate it.

    `joined_ms` is when the node's agent joined. If the agent is removed or joins anew, the credential can
    never be reactivated.

    `is_reaped` means that the servers have deregistered the node, because its agent stayed away. That agent's
    membership ends with its certificate, so `joined_ms` does not apply. The row is deleted instead, if the
    agent is removed or another machine joins under the node's name.
    """

    instance_key: str
    digest: bytes = field(repr=False)
    identity: tuple[str, ...]
    joined_ms: int
    suspended_ms: int
    accessor_id: str = ""
    login: Login | None = None
    is_reaped: bool = False

    @property
    def node(self) -> str:
        return split_instance_key(self.instance_key)[1]

    @property
    def needs_member(self) -> bool:
        return not self.is_reaped


SUSPENDED = Table(Layout("suspended_credential", SuspendedCredential), place=98, key=("instance_key",))
SUSPENDED_BY_ACCESSOR = SUSPENDED.index("accessor_id", "instance_key", where="accessor_id")
_REAPED_BY_NODE = SUSPENDED.index("node", "instance_key", where="is_reaped")
_BY_TIME = ("suspended_ms", "instance_key")
_EXPIRY = Expiry(SUSPENDED, SUSPENDED.index(*_BY_TIME, where="needs_member"), TTL_MS)
_REAPED_EXPIRY = Expiry(SUSPENDED, SUSPENDED.index(*_BY_TIME, where="is_reaped"), AWAY_MS)


def get_suspended(state: State, key: str, digest: bytes) -> SuspendedCredential | None:
    """Returns the credential with this digest, if its agent may still resume it."""
    row = state[SUSPENDED].get((key,))
    if row is None or not hmac.compare_digest(row.digest, digest):
        return None
    if not row.needs_member:
        return row
    member = state[MEMBERS].get((row.node,))
    return row if member and member.joined_ms == row.joined_ms else None


def suspend_credentials(draft: Draft, services: Iterable[Service], *, is_reaped: bool = False) -> None:
    """Saves the credentials of these services as suspended, on nodes whose agent has joined.

    Call it before the services are deleted.
    """
    for service in services:
        member = draft.state[MEMBERS].get((service.node,))
        credential = draft.state[CREDENTIALS].get((service.instance_key,))
        if member:
            keep_for_return(draft, service)
        if member and credential:
            since = (member.joined_ms, draft.now_ms)
            row = SuspendedCredential(
                credential.instance_key,
                credential.digest,
                _identity(service),
                *since,
                credential.accessor_id,
                credential.login,
                is_reaped,
            )
            draft.put(SUSPENDED, row)


@on_put(REMOVED_AGENTS)
def _delete_on_removal(draft: Draft, _old: RemovedAgent | None, removal: RemovedAgent) -> None:
    _delete_reaped(draft, removal.node)


@on_put(MEMBERS)
def _delete_on_replacement(draft: Draft, old: Member | None, member: Member) -> None:
    if member.replaces(old):
        _delete_reaped(draft, member.node)


def _delete_reaped(draft: Draft, node: str) -> None:
    draft.delete(SUSPENDED, *draft.state[_REAPED_BY_NODE].prefix((node,)))


def end_suspension(draft: Draft, service: Service, digest: bytes) -> None:
    """Deletes the suspended credential of a service that is registered again.

    The credential becomes active again if `digest` matches it, and the service's identity is unchanged.
    """
    key = service.instance_key
    row = get_suspended(draft.state, key, digest)
    draft.delete_key(SUSPENDED, key)
    if row and row.identity == _identity(service) and (key,) not in draft.state[CREDENTIALS]:
        draft.put(CREDENTIALS, CredentialRecord(key, row.digest, draft.now_ms, row.accessor_id, row.login))


def _identity(service: Service) -> tuple[str, ...]:
    return service.name, service.kind, service.connects_to
