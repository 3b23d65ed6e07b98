"""Resolves the ACL tokens that peer clusters share with us to their rights here. Sans-IO.

Each has the rights of its shared roles, within the ceiling: the policy that we have set as that peer's limit.
"""

import hmac
from functools import lru_cache
from typing import NamedTuple

from weft.kernel.codes import Code
from weft.kernel.durations import format_duration
from weft.pb.peering.v1.roles_pb2 import SharedRole

from ..acl.access import Grant
from ..acl.authorizer import Authorizer
from ..acl.caller import Caller
from ..acl.rules import Rules, parse_rules
from ..catalog.conditions import unchanged
from ..catalog.state import State
from ..catalog.tables.acl_policies import POLICIES, Policy, get_policy
from ..catalog.tables.imported_acl import IMPORTED_ACL, IMPORTED_BY_DIGEST, Imported, imported_roles_of
from ..catalog.tables.peerings import established_peer
from ..catalog.tables.shared_roles import ROLE_IMPORTS, TOKEN_BLOCKS, RoleImport, is_blocked
from .errors import TokenUnknown
from .resolve import applies_in

_CACHED_MAX = 1024  # combinations of roles
_HOLDER_CHARS_MAX = 400  # leaves room for the home in a line of the audit log


class Permissions(NamedTuple):
    rules: Rules  # complete, so no default policy adds to them
    may: Authorizer


def shared_digest(secret: str, home: str, peer: str) -> bytes:
    """The digest that a peer gets instead of a secret. It is bound to both trust domains."""
    return hmac.digest(f"weft shared token 1 {home} {peer}".encode(), secret.encode(), "sha256")


def find_imported(state: State, secret: str) -> Imported | None:
    for consent in state[ROLE_IMPORTS].values():
        if state.cluster and (home := established_peer(state, consent.peer)):
            digest = shared_digest(secret, home.trust_domain, state.cluster.trust_domain)
            for row in state[IMPORTED_BY_DIGEST].prefix((home.name, digest)):
                return row
    return None


def imported_caller(state: State, row: Imported, now_ms: int) -> Caller:
    """Returns the caller for an ACL token that was imported from a peer cluster.

    Raises TokenUnknown if the token is not valid here.
    """
    token = row.token()
    holder = f"{token.display_name[:_HOLDER_CHARS_MAX] or 'a token'} from {row.peer}"
    may = imported_permissions(state, row, now_ms).may
    imports = (row, *imported_roles_of(state, token))
    conditions = (
        *(unchanged(state, IMPORTED_ACL, *IMPORTED_ACL.key(imported)) for imported in imports),
        unchanged(state, TOKEN_BLOCKS, row.peer, row.id),
        unchanged(state, ROLE_IMPORTS, row.peer),
        *(unchanged(state, POLICIES, consent.ceiling) for consent in state[ROLE_IMPORTS].prefix((row.peer,))),
    )
    return Caller(may, token.accessor_id, holder=holder, conditions=conditions)


def imported_permissions(state: State, row: Imported, now_ms: int) -> Permissions:
    """Returns the permissions of a token imported from a peer: those of its roles, within our limit.

    The limit is the ceiling policy that this cluster has set for the peer. Raises TokenUnknown if the token
    is not valid here. Unless it has expired or is not shared any more, the message gives the reason.
    """
    token = row.token()
    consent = state[ROLE_IMPORTS].get((row.peer,))
    roles = tuple(role.body for role in imported_roles_of(state, token))
    if consent is None or not roles or 0 < token.expires_ms <= now_ms:
        raise TokenUnknown("ACL not found")
    if is_blocked(state, row.id):
        reason = "it is blocked in this cluster"
    elif now_ms > consent.valid_until_ms(state):
        reason = f"that cluster has been cut off for over {format_duration(consent.max_stale_ms / 1000)}"
    elif (ceiling := ceiling_policy(state, consent)) is None:
        reason = "the ceiling policy for that cluster is missing, or not valid in this datacenter"
    elif rights := _limit_to_ceiling(roles, ceiling.rules):
        return rights
    else:
        reason = "the import of one of its roles failed"
    text = f"ACL not found: this token is from {row.peer}, and {reason}"
    raise TokenUnknown(text).with_code(Code.TOKEN_UNKNOWN, peer=row.peer)


def ceiling_policy(state: State, consent: RoleImport) -> Policy | None:
    policy = get_policy(state, consent.ceiling)
    return policy if policy and applies_in(policy.datacenters, state.datacenter) else None


@lru_cache(maxsize=_CACHED_MAX)
def _limit_to_ceiling(role_bodies: tuple[bytes, ...], ceiling: str) -> Permissions | None:
    roles = [SharedRole.FromString(body) for body in role_bodies]
    if any(role.error for role in roles):
        return None
    granted = Authorizer((parse_rules(text) for role in roles for text in role.policies), default_allow=False)
    common = granted.intersection(Authorizer([parse_rules(ceiling)], default_allow=False))
    plain = tuple(("acl", Grant.READ) if rule == ("acl", Grant.WRITE) else rule for rule in common.plain)
    rules = Rules(common.labelled, plain)
    return Permissions(rules, Authorizer([rules], default_allow=False))
