"""The settings for sharing ACL roles with peer clusters: exports, accepted peers, and blocked tokens."""

from dataclasses import dataclass, replace
from typing import Any

from weft.kernel.steps import Steps
from weft.pb.catalog.v1.acl_pb2 import ShareRoles
from weft.pb.catalog.v1.command_pb2 import Command

from ...acl import limits
from .. import rules
from ..acl_rules import acl_watch_keys
from ..columns import Layout
from ..command import Stamp, handles, new_command, validates
from ..draft import Draft, on_delete
from ..rows import NO_INDEXES, Indexes
from ..rules import refuse_unless
from ..state import State
from ..table import Table
from .acl_policies import get_policy
from .acl_roles import ROLES, Role, get_role
from .acl_tokens import Token
from .imported_acl import delete_imported_acl
from .peer_health import health_of
from .peer_links import DELETED_LINKS, PEER_LINKS, PeerLink
from .peerings import PEERINGS, Peering, established_peer


@dataclass(frozen=True, slots=True)
class RoleExport:
    peer: str
    role: str  # id


@dataclass(frozen=True, slots=True)
class FormerExport:
    """Records the log index at which an export of an ACL role to `peer` last ended.

    The peer may hold the role's tokens until it has synced that index.
    """

    peer: str
    index: int


@dataclass(frozen=True, slots=True)
class RoleImport:
    """An operator's consent to accept the ACL roles that a peer exports, capped by a local policy."""

    peer: str
    ceiling: str  # the id of a local policy
    max_stale_ms: int  # how long its tokens work after the imports were last known to be current
    indexes: Indexes = NO_INDEXES

    def valid_until_ms(self, state: State) -> int:
        """Returns the time until which the peer's tokens work, unless its imports are confirmed again.

        It ignores whether the peering stream is marked live, because that stays so while no leader is there
        to correct it.
        """
        return health_of(state, self.peer).fresh_ms + self.max_stale_ms


@dataclass(frozen=True, slots=True)
class TokenBlock:
    """An operator's ban on one ACL token that a peer cluster has issued.

    It outlives its token and its peering: a restore at the peer, or a new peering, can bring the token back.
    It applies to that accessor id from any peer, because the issuing cluster may return under another name.
    """

    peer: str  # the issuing cluster's name at the time of the block
    token: str  # the peer's accessor id


ROLE_EXPORTS = Table(
    Layout("role_export", RoleExport), place=92, key=("peer", "role"), watches=acl_watch_keys
)
EXPORTS_BY_ROLE = ROLE_EXPORTS.index("role", "peer")
ROLE_IMPORTS = Table(Layout("role_import", RoleImport), place=93, key=("peer",), watches=acl_watch_keys)
TOKEN_BLOCKS = Table(
    Layout("token_block", TokenBlock), place=94, key=("peer", "token"), watches=acl_watch_keys
)
BLOCKS_BY_TOKEN = TOKEN_BLOCKS.index("token", "peer")
FORMER_EXPORTS = Table(Layout("former_export", FormerExport), place=97, key=("peer",))
CONSENTS: tuple[Table[Any], ...] = ROLE_EXPORTS, ROLE_IMPORTS, TOKEN_BLOCKS


def exported_roles(state: State, peer: str) -> list[Role]:
    return [role for export in state[ROLE_EXPORTS].prefix((peer,)) if (role := get_role(state, export.role))]


def shareable_roles(token: Token) -> tuple[str, ...]:
    return token.grants.roles if token.secret.code and not token.local else ()


def exported_to(state: State, role_ids: tuple[str, ...]) -> list[str]:
    return sorted({export.peer for role in role_ids for export in state[EXPORTS_BY_ROLE].prefix((role,))})


def peers_with_token(state: State, row: Token) -> set[str]:
    """Returns the peers to which the token may have been exported. A local token has none.

    Includes past exports, because a disconnected peer may have missed their removal.
    """
    if row.local:
        return set()
    was_updated = row.indexes.modify != row.indexes.create
    exports = (
        export for export in state[ROLE_EXPORTS].values() if was_updated or export.role in row.grants.roles
    )
    former = (export for export in state[FORMER_EXPORTS].values() if row.indexes.create < export.index)
    return {export.peer for export in exports} | {export.peer for export in former}


def shares_roles(state: State, peer: str) -> bool:
    return state[ROLE_EXPORTS].has_prefix((peer,)) or (peer,) in state[ROLE_IMPORTS]


def is_blocked(state: State, token: str) -> bool:
    """Whether an operator has blocked a peer's token. `token` is its accessor id in the issuing cluster."""
    return state[BLOCKS_BY_TOKEN].has_prefix((token,))


def share_roles(stamp: Stamp, consent: ShareRoles) -> Command:
    command = new_command(stamp)
    command.share_roles.CopyFrom(consent)
    return command


@validates("share_roles")
def _validate_share_roles(command: ShareRoles) -> None:
    match command.WhichOneof("subject"), command.withdraws:
        case "policy", False:
            is_in_range = limits.STALE_MS_MIN <= command.max_stale_ms <= limits.STALE_MS_MAX
            refuse_unless(is_in_range, "MaxStale: use 1m to 720h")
        case ("token", False) | (None, _):
            rules.check_uuid("AccessorID", command.token.lower())


@handles("share_roles")
def _apply_share_roles(draft: Draft, command: ShareRoles) -> Steps[str]:
    state = draft.state
    peer = command.peer
    if command.withdraws and command.HasField("token"):
        draft.delete(TOKEN_BLOCKS, *state[BLOCKS_BY_TOKEN].prefix((command.token,)))
        return ""
    require_peering(state, peer)
    match command.WhichOneof("subject"), command.withdraws:
        case "role", True:
            draft.delete_key(ROLE_EXPORTS, peer, command.role)
        case "policy", True:
            draft.delete_key(ROLE_IMPORTS, peer)
            yield from delete_imported_acl(draft, peer)
        case "role", False:
            refuse_unless(get_role(state, command.role), f"cannot find role {command.role[:64]!r}")
            _void_peering_token(draft, peer)
            draft.put(ROLE_EXPORTS, RoleExport(peer, command.role))
            limit = limits.SHARED_ROLES_MAX
            refuse_unless(
                len(exported_roles(state, peer)) <= limit, f"export at most {limit} roles to a peer"
            )
        case "policy", False:
            refuse_unless(get_policy(state, command.policy), f"cannot find policy {command.policy[:64]!r}")
            _void_peering_token(draft, peer)
            draft.put(ROLE_IMPORTS, RoleImport(peer, command.policy, command.max_stale_ms))
        case _:
            refuse_unless(len(state[TOKEN_BLOCKS]) < limits.ROWS_MAX, "too many tokens are blocked")
            draft.put(TOKEN_BLOCKS, TokenBlock(peer, command.token))
    return ""


def require_peering(state: State, peer: str) -> None:
    refuse_unless(
        established_peer(state, peer), f"no peering {peer[:64]!r} is established; see: weft peering status"
    )


def _void_peering_token(draft: Draft, peer: str) -> None:
    """Invalidates the peer's unused peering token, if no ACL roles are shared with that peer yet.

    Whoever holds that token could take the peer's place and get the roles, although a token for a peer
    without shared roles needs no acl:write.
    """
    if not shares_roles(draft.state, peer) and (link := draft.state[PEER_LINKS].get((peer,))):
        draft.put(PEER_LINKS, replace(link, token_digest=b"", token_expires_ms=0))


@on_delete(ROLES)
def _delete_with_role(draft: Draft, role: Role) -> None:
    draft.delete(ROLE_EXPORTS, *draft.state[EXPORTS_BY_ROLE].prefix((role.id,)))


@on_delete(PEERINGS)
def _delete_with_peering(draft: Draft, peering: Peering) -> None:
    draft.delete(ROLE_EXPORTS, *draft.state[ROLE_EXPORTS].prefix((peering.name,)))
    draft.delete_key(ROLE_IMPORTS, peering.name)


@on_delete(ROLE_EXPORTS)
def _record_former_export(draft: Draft, row: RoleExport) -> None:
    draft.put(FORMER_EXPORTS, FormerExport(row.peer, draft.index))


@on_delete(DELETED_LINKS)
def _delete_former_exports(draft: Draft, link: PeerLink) -> None:
    """Deletes the record of ended role exports to a peer when its deleted peering link is finally removed.

    By then the peer has learned of the deletion, or never will. The record stays if a new peering has the
    name.
    """
    if (link.name,) not in draft.state[PEER_LINKS]:
        draft.delete_key(FORMER_EXPORTS, link.name)
