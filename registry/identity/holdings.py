"""Finds the tokens, sessions and created objects of a person or a token in this cluster. Sans-IO.

It also finds what remains of a token that has expired or was deleted. A `Maker` row records which token
created an object.
"""

from collections import Counter
from collections.abc import Collection, Iterator

from weft.kernel.timestamps import rfc3339
from weft.protocol.peers import qualified, split_qualified
from weft.protocol.server_tokens import MADE_BY_INIT

from ..catalog.state import State
from ..catalog.tables import makers
from ..catalog.tables.acl_auth_methods import AUTH_METHODS
from ..catalog.tables.acl_binding_rules import BINDING_RULES
from ..catalog.tables.acl_policies import POLICIES
from ..catalog.tables.acl_tokens import ACL_HEAD, ANONYMOUS_ACCESSOR, TOKENS, Login
from ..catalog.tables.holders import all_holders, count_without_token
from ..catalog.tables.imported_acl import IMPORTED_ACL, TOKEN
from ..catalog.tables.join_tokens import JOIN_TOKENS
from ..catalog.tables.last_restore import LAST_RESTORE
from ..catalog.tables.makers import MAKERS, MAKERS_BY_ACCESSOR, Maker
from ..catalog.tables.members import MEMBERS
from ..catalog.tables.peer_links import PEER_LINKS
from ..catalog.tables.sessions import SESSIONS, Session
from ..catalog.tables.shared_roles import ROLE_IMPORTS
from .login_rules import parse_jwt_config

Tokens = dict[str, Login | None]
"""Maps accessor ids to the login that created each token. The tokens may have expired or been deleted."""


def holding_tokens(state: State) -> Tokens:
    """Returns the tokens that were used to obtain a credential, leaf certificate or session that remains."""
    sessions = state[MAKERS].prefix((makers.SESSION,))
    found: Tokens = {session.accessor_id: session.login for session in sessions}
    return found | {key: login or found.get(key) for key, login in all_holders(state).items()}


def tokens_of_person(state: State, subject: str, issuer: str | None) -> Tokens:
    found = holding_tokens(state) | {token.accessor_id: token.login for token in state[TOKENS].values()}
    encoded = subject.encode()
    for home in state[ROLE_IMPORTS].values():
        rows = (row.token() for row in state[IMPORTED_ACL].prefix((home.peer, TOKEN)) if encoded in row.body)
        found |= {token.accessor_id: token.login for token in rows}
    return {key: login for key, login in found.items() if _is_person(login, subject, issuer)}


def named_people(state: State) -> set[tuple[str, str, str]]:
    """Returns the issuer, subject and name of each login whose token is stored here and has a name."""
    return {
        (token.login.issuer, token.login.subject, token.login_name)
        for token in state[TOKENS].values()
        if token.login and token.login_name
    }


def tokens_with_id(state: State, accessor_id: str) -> Tokens:
    """Returns the tokens with this accessor id, including deleted ones that left credentials or sessions.

    An id without `@PEER` also selects that token as it was imported from any peer.
    """
    held = holding_tokens(state)
    found = {key: login for key, login in held.items() if accessor_id in (key, split_qualified(key)[0])}
    if token := state[TOKENS].get((accessor_id,)):
        found[accessor_id] = token.login
    own_id, peer = split_qualified(accessor_id)
    homes = [peer] if peer else [role_import.peer for role_import in state[ROLE_IMPORTS].values()]
    for home in homes:
        if row := state[IMPORTED_ACL].get((home, TOKEN, own_id)):
            found[qualified(own_id, home)] = row.token().login
    return found


def sessions_of(state: State, accessor_id: str) -> list[Session]:
    rows = state[MAKERS_BY_ACCESSOR].prefix((accessor_id, makers.SESSION))
    return [session for row in rows if (session := state[SESSIONS].get((row.id,)))]


def made_by_person(state: State, subject: str, issuer: str | None) -> list[Maker]:
    """Returns the objects, except sessions, that the person created, also through tokens they created."""
    return [maker for maker in _all_made(state) if _is_person(maker.login, subject, issuer)]


def made_by_token(state: State, accessor_id: str) -> list[Maker]:
    """Returns the objects, except sessions, that this token created directly or through tokens it created."""
    left = [
        maker
        for maker in _all_made(state)
        if accessor_id in (maker.accessor_id, split_qualified(maker.accessor_id)[0])
    ]
    found: dict[tuple[str, str], Maker] = {}
    while left:
        row = left.pop()
        if _is_lasting(state, row) and (row.kind, row.id) not in found:
            found[row.kind, row.id] = row
            left += state[MAKERS_BY_ACCESSOR].prefix((row.id,)) if row.kind == makers.TOKEN else ()
    return [found[key] for key in sorted(found)]


def count_unrecorded(state: State, management_id: str) -> Counter[str]:
    """Counts by kind the objects whose creator is not recorded. Omits those that the servers created."""
    # A server writes services.token's token together with a policy, which no client can do.
    founding = {
        state[ACL_HEAD].bootstrap_index,
        *(policy.indexes.create for policy in state[POLICIES].values()),
    }
    own = {ANONYMOUS_ACCESSOR, management_id, *(member.accessor_id for member in state[MEMBERS].values())}
    tokens = (
        token for token in state[TOKENS].values() if not (token.auth_method or token.accessor_id in own)
    )
    rows = (
        *((makers.SESSION, session.id) for session in state[SESSIONS].values()),
        *((makers.TOKEN, token.accessor_id) for token in tokens if token.indexes.create not in founding),
        *(
            (makers.JOIN_TOKEN, token.id)
            for token in state[JOIN_TOKENS].values()
            if token.description != MADE_BY_INIT
        ),
        # An agent is not counted separately while its join token exists.
        *(
            (makers.AGENT, member.node)
            for member in state[MEMBERS].values()
            if (member.join_token,) not in state[JOIN_TOKENS]
        ),
        *(
            (makers.PEERING_TOKEN, link.name)
            for link in state[PEER_LINKS].values()
            if _has_token(state, link.name)
        ),
        *((makers.PEERING, link.name) for link in state[PEER_LINKS].values() if link.may_connect),
    )
    counts = Counter(key[0] for key in rows if key not in state[MAKERS])
    return counts + Counter(credential=count_without_token(state))


def unrecorded_leaves(state: State, accessor_id: str, now_ms: int) -> str:
    """Says that the token may have obtained leaves whose records were lost with the old servers, or is "".

    An unknown or empty `accessor_id` stands for any token.
    """
    restore = state[LAST_RESTORE]
    token = state[TOKENS].get((accessor_id,))
    if not restore or restore.unrecorded_until_ms <= now_ms or (token and token.created_ms > restore.time_ms):
        return ""
    return (
        "these servers cannot revoke a certificate that only the servers before the restore knew, and it "
        f"may work until {rfc3339(restore.unrecorded_until_ms // 1000)}; deny its service with "
        "`weft intention create --deny`, or replace the root with `weft ca rotate`"
    )


def count_nameless_logins(state: State) -> int:
    return sum(
        1
        for token in state[TOKENS].values()
        if token.auth_method and not (token.login and token.login.subject)
    )


def open_auth_methods(state: State, issuers: Collection[str]) -> list[str]:
    """Returns the names of the auth methods that have a binding rule and accept a JWT of one of `issuers`.

    Empty `issuers` means any. The rules are not evaluated, because a match depends on the claims of the next
    JWT, which only its issuer knows.
    """
    bound = {rule.auth_method for rule in state[BINDING_RULES].values()}
    methods = (method for method in state[AUTH_METHODS].values() if method.name in bound)
    return [
        method.name for method in methods if not issuers or parse_jwt_config(method).issuer in ("", *issuers)
    ]


def _all_made(state: State) -> Iterator[Maker]:
    return (maker for maker in state[MAKERS].values() if _is_lasting(state, maker))


def _is_lasting(state: State, row: Maker) -> bool:
    """Whether the row's object would still give access after its creator's tokens are revoked.

    A session would not, because a revocation ends it. Nor would an expired peering token, which keeps its
    row.
    """
    return _has_token(state, row.id) if row.kind == makers.PEERING_TOKEN else row.kind != makers.SESSION


def _has_token(state: State, peer: str) -> bool:
    link = state[PEER_LINKS].get((peer,))
    return link is not None and bool(link.token_digest) and link.token_expires_ms > state.time_ms


def _is_person(login: Login | None, subject: str, issuer: str | None) -> bool:
    return login is not None and login.subject == subject and issuer in (None, login.issuer)
