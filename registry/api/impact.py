"""Says which calls and tokens a write would break, and which credentials would remain.

`/v1/impact/*` previews these warnings, and the write itself returns them.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from itertools import chain

from ca.rotation import FALL_BACK
from weft.kernel.durations import format_duration
from weft.protocol.peers import qualified

from ..acl.access import Access
from ..acl.authorizer import Authorizer
from ..catalog.state import State
from ..catalog.tables.acl_binding_rules import BINDING_RULES
from ..catalog.tables.acl_policies import get_policy
from ..catalog.tables.acl_roles import ROLES, get_role
from ..catalog.tables.acl_tokens import TOKENS
from ..catalog.tables.authority import CaSettings, read_authority, rotation_state
from ..catalog.tables.credentials import CREDENTIALS
from ..catalog.tables.holders import obtained_by_peer
from ..catalog.tables.imported_acl import IMPORTED_ACL, TOKEN
from ..catalog.tables.imported_services import IMPORTED_SERVICES
from ..catalog.tables.members import MEMBERS
from ..catalog.tables.peerings import established_peer
from ..catalog.tables.shared_roles import FORMER_EXPORTS, ROLE_EXPORTS, ROLE_IMPORTS, exported_to
from ..mesh.exports import exported_names
from .http import can_read
from .http.errors import BadRequest
from .http.handling import Call

NAMES_SHOWN_MAX = 5  # per warning, because all warnings of a write share one header
SHORT_LEAF_TTL_MS = 60 * 60 * 1000  # Consul's minimum; half of it is little time to repair the servers


def of_peering_deletion(call: Call, peer: str) -> Iterator[str]:
    state = call.parts.log.view()
    may = call.caller.may
    imported = [qualified(row.name, peer) for row in state[IMPORTED_SERVICES].prefix((peer,))]
    if imported:
        yield f"calls to the services of {peer} fail: {_format_names(imported, may, can_read.mesh_service)}"
    if established_peer(state, peer) and (exported := exported_names(state, peer).rows):
        yield f"calls from {peer} to our services fail: {_format_names(exported, may, can_read.service_name)}"
    yield from _of_refusing_tokens(call, peer)
    if state[ROLE_EXPORTS].has_prefix((peer,)) or (peer,) in state[FORMER_EXPORTS]:
        yield (
            f"our shared tokens stop working in {peer}, but the credentials that they obtained there do not; "
            "to list them, run there: weft doctor"
        )


def of_policy_deletion(call: Call, policy_id: str) -> Iterator[str]:
    for consent in call.parts.log.view()[ROLE_IMPORTS].values():
        if consent.ceiling == policy_id:
            yield (
                f"this policy is the ceiling for {consent.peer}, whose tokens do not work without one; "
                f"to set another: weft acl peer accept {consent.peer} --ceiling POLICY"
            )
            yield from _of_refusing_tokens(call, consent.peer)
            yield from surviving_credentials(call, consent.peer)


def of_grant_deletion(call: Call, kind: str, row_id: str) -> list[str]:
    """Names who uses a policy or a role. The caller may read ACLs."""
    state = call.parts.log.view()
    roles = [role for role in state[ROLES].values() if row_id in role.grants.policies]
    links = {row_id, *(role.id for role in roles)}
    tokens = (
        row
        for row in state[TOKENS].values()
        if not links.isdisjoint((*row.grants.policies, *row.grants.roles))
    )
    deleted = get_role(state, row_id) if kind == "role" else get_policy(state, row_id)
    bound = {("role", role.name) for role in roles} | {(kind, deleted.name if deleted else "")}
    rules = (rule for rule in state[BINDING_RULES].values() if (rule.bind_type, rule.bind_name) in bound)
    users = {
        "these roles": [role.name for role in roles],
        "these tokens": [token.display_name or token.accessor_id for token in tokens],
        "the logins of these auth methods": sorted({rule.auth_method for rule in rules}),
        "these peers": sorted(set(exported_to(state, tuple(links)))),
    }
    lines = [
        f"{who} lose the {kind}: {_format_names(names, call.caller.may, lambda *_: True)}"
        for who, names in users.items()
        if names
    ]
    return [*lines, *of_policy_deletion(call, row_id)]


def _of_refusing_tokens(call: Call, peer: str) -> Iterator[str]:
    if count := sum(1 for _ in call.parts.log.view()[IMPORTED_ACL].prefix((peer, TOKEN))):
        yield f"tokens from {peer} that stop working here: {count}"


def surviving_credentials(call: Call, peer: str, accessor_id: str = "") -> Iterator[str]:
    """Yields a warning that names the credentials obtained here with a peer's tokens, which keep working.

    With `accessor_id`, only that token counts.
    """
    obtained = obtained_by_peer(call.parts.log.view(), peer)
    if names := obtained.get(accessor_id) if accessor_id else list(chain(*obtained.values())):
        shown = _format_names(names, call.caller.may, lambda may, _: may.allows("acl", "", Access.WRITE))
        remedy = (
            f"run: weft acl token delete {accessor_id} --everything" if accessor_id else "see: weft doctor"
        )
        yield f"credentials obtained with tokens from {peer} keep working: {shown}; to revoke them, {remedy}"


def of_ca_settings(state: State, new: CaSettings) -> Iterator[str]:
    """Yields a warning if the `new` CA settings let leaves expire in a short outage.

    Leaves are renewed within half of their lifetime, so an outage may last only for the other half.
    """
    old = read_authority(state).rows.settings
    if new.leaf_ttl_ms < SHORT_LEAF_TTL_MS and new.leaf_ttl_ms != old.leaf_ttl_ms:
        yield (
            f"with LeafCertTTL {format_duration(new.leaf_ttl_ms / 1000)}, certificates expire and calls fail "
            f"once a sidecar cannot reach a leader for {format_duration(new.leaf_ttl_ms / 2000)}; "
            "use 1h or more"
        )


def check_ca_settings(state: State, new: CaSettings, now_ms: int) -> None:
    """Raises BadRequest if the `new` settings let leaves expire without an outage, or end the external chain.

    Settings that allow as many renewals as the present ones always pass.
    """
    old = read_authority(state).rows.settings
    ttl = format_duration(new.leaf_ttl_ms / 1000)
    holders = len(state[CREDENTIALS]) + len(state[MEMBERS])
    if _renewals_in_time(new) < min(holders, _renewals_in_time(old)):
        raise BadRequest(
            f"with LeafCertTTL {ttl}, renewals need more than CSRMaxPerSecond {new.csr_per_s_max}, so "
            "certificates would expire and calls fail; raise either"
        )
    position = rotation_state(state)
    changed = replace(position, leaf_ttl_ms=new.leaf_ttl_ms)
    if position.has_external_chain and FALL_BACK.due_ms(changed) <= now_ms < FALL_BACK.due_ms(position):
        raise BadRequest(
            f"with LeafCertTTL {ttl}, the CA's external chain expires too soon, and a self-signed root would "
            "replace it at once; first renew the chain, or drop it with `weft ca rotate --self-signed`"
        )


def _renewals_in_time(settings: CaSettings) -> float:
    """How many leaves the CA may sign in half of their lifetime."""
    return settings.csr_per_s_max * settings.leaf_ttl_ms / 2000 or math.inf


def _format_names(
    names: Sequence[str], may: Authorizer, is_visible: Callable[[Authorizer, str], bool]
) -> str:
    shown = [name for name in names if is_visible(may, name)][:NAMES_SHOWN_MAX]
    if not shown:
        return str(len(names))
    return ", ".join(shown) + (f" and {len(names) - len(shown)} more" if len(names) > len(shown) else "")
