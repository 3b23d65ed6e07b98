"""The secrets that a restore brings back, leaves revoked, or ends. Sans-IO."""

from collections.abc import Iterator
from typing import NamedTuple

from ..acl.templates import GLOBAL_MANAGEMENT_ID
from ..catalog.cross_table.current_certificates import ingress_certificates
from ..catalog.cross_table.revoked_secrets import has_credential, has_member, has_token
from ..catalog.state import State
from ..catalog.tables.acl_tokens import TOKENS
from ..catalog.tables.cluster_secrets import SECRETS
from ..catalog.tables.credentials import CREDENTIALS
from ..catalog.tables.join_tokens import JOIN_TOKENS
from ..catalog.tables.machines import MACHINES, entries_of
from ..catalog.tables.members import MEMBERS


class Secret(NamedTuple):
    """Names a secret. `name` is safe to show: an accessor, an id or a node name."""

    kind: str
    name: str
    description: str = ""

    def __str__(self) -> str:
        return f"{self.kind} {self.name}" + (f" ({self.description})" if self.description else "")


def find_revived_secrets(saved: State, live: State, now_ms: int) -> list[Secret]:
    """Lists the secrets that work in `saved`, but not in `live`. Both are states of one cluster."""
    return [
        *_revived_tokens(saved, live, now_ms),
        *_revived_credentials(saved, live, now_ms),
        *_revived_certificates(saved, live),
    ]


def find_dropped_secrets(saved: State, before: State, restored: State, now_ms: int) -> list[Secret]:
    """Lists the secrets of a snapshot that its restore has left revoked, and could bring back on request."""
    ended = find_revived_secrets(saved, restored, now_ms)
    rotated = before[SECRETS].revoked
    return [secret for secret in ended if not (secret.name in rotated or _is_replaced(restored, secret))]


def find_lost_secrets(before: State, restored: State, now_ms: int) -> list[Secret]:
    """Lists the secrets that work until a restore, and not after it. A credential stands for its instance."""
    return [
        secret._replace(kind="instance") if secret.kind == "credential" else secret
        for secret in find_revived_secrets(before, restored, now_ms)
        if secret.name != before[SECRETS].accessor_id  # the servers put their own management token back
    ]


def _is_replaced(state: State, secret: Secret) -> bool:
    if secret.kind == "agent":
        return (secret.name,) in state[MEMBERS]
    return secret.kind == "credential" and (secret.name,) in state[CREDENTIALS]


def _revived_tokens(saved: State, live: State, now_ms: int) -> Iterator[Secret]:
    # Former management tokens do not come back, because the servers remember that they were revoked.
    still_revoked = set(live[SECRETS].revoked)
    for row in saved[TOKENS].values():
        has_expired = 0 < row.expires_ms <= now_ms
        if not (has_token(live, row) or has_expired or row.accessor_id in still_revoked):
            kind = "management token" if GLOBAL_MANAGEMENT_ID in row.grants.policies else "token"
            yield Secret(kind, row.accessor_id, row.display_name)


def _revived_credentials(saved: State, live: State, now_ms: int) -> Iterator[Secret]:
    for key, token in saved[JOIN_TOKENS].items():
        now = live[JOIN_TOKENS].get(key)
        worked = token.expires_ms > now_ms and (token.reusable or not token.redeemed_by)
        if worked and (now is None or (now.redeemed_by and not now.reusable)):
            yield Secret("join token", token.id, token.description)
    for member in saved[MEMBERS].values():
        if not has_member(live, member):
            yield Secret("agent", member.node)
    for machine in saved[MACHINES].values():
        for entry in sorted(set(machine.entries).difference(entries_of(live, machine.node))):
            yield Secret("listed service", f"{entry} on {machine.node}")
    for credential in saved[CREDENTIALS].values():
        if not has_credential(live, credential):
            yield Secret("credential", credential.instance_key)


def _revived_certificates(saved: State, live: State) -> list[Secret]:
    present = ingress_certificates(live)
    labels = {label for chain, label in ingress_certificates(saved).items() if chain not in present}
    return [Secret("ingress certificate", label) for label in sorted(labels)]
