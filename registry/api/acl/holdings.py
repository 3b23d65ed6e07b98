"""`/v1/acl/holdings`: lists the access that a person or a token has in this cluster, for a revocation.

That is tokens, the credentials and sessions obtained with them, and the objects that they created. The
response also names the peers in which there may be more.
"""

from collections.abc import Collection, Iterator
from typing import TypedDict

from msgspec.structs import replace

from weft.answers import acl as answers
from weft.protocol.peers import split_qualified

from ...acl.access import Access
from ...acl.secrets import HIDDEN
from ...catalog.state import State
from ...catalog.tables import makers
from ...catalog.tables.acl_tokens import TOKENS, Login
from ...catalog.tables.holders import adopted_from_token, obtained_by_token, registered_from_elsewhere
from ...catalog.tables.imported_acl import TOKEN, get_imported
from ...catalog.tables.join_tokens import JOIN_TOKENS
from ...catalog.tables.members import MEMBERS_BY_ACCESSOR
from ...catalog.tables.peer_health import health_of
from ...catalog.tables.peerings import established_peer, established_peers
from ...catalog.tables.shared_roles import FORMER_EXPORTS, is_blocked, shares_roles
from ...identity import holdings
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.permission import ACL_READ
from ..http.respond import Reply
from .context import latest_state, require_acls
from .warnings import token_peers

ROUTES = Routes("acl", before=require_acls)
_SUBJECT = parameters.text("subject", "Only tokens from logins of this subject.")
_ISSUER = parameters.text("issuer", "With `subject`, only logins of this issuer.")
_ACCESSOR = parameters.text(
    "accessor",
    "Select this token. Without `@PEER`, it also selects the copies that were imported from peers.",
)
_ORPHANED = parameters.boolean(
    "orphaned", "Select the tokens of peers that no longer work here, but hold a credential or a session."
)


class _Standing(TypedDict, total=False):
    """The optional fields of a listed token: who logged in, its home peer, and if it is blocked or ended."""

    Login: answers.Person
    Home: str
    Blocked: bool
    Ended: bool
    Adopted: list[str]
    Agent: str
    FromElsewhere: list[str]


@ROUTES.add("GET /v1/acl/holdings", ACL_READ, answers.Holdings, _SUBJECT, _ISSUER, _ACCESSOR, _ORPHANED)
async def read(call: Call) -> Reply:
    """List what a person or a token holds.

    Give one of `subject`, `accessor` and `orphaned`. The answer has no secrets. Without `acl:write`, the
    names of credentials, sessions and made tokens are `<hidden>`.
    """
    authenticator = require_acls(call)
    query = call.query
    state = latest_state(call)
    subject = _SUBJECT.of(query)
    accessor = _ACCESSOR.of(query)
    orphaned = _ORPHANED.of(query)
    issuer = _ISSUER.of(query) if _ISSUER.is_in(query) else None
    if sum(map(bool, (subject, accessor, orphaned))) != 1:
        raise BadRequest("specify exactly one of subject, accessor and orphaned")
    management_id = authenticator.management.accessor_id if authenticator.management else ""
    unrecorded = holdings.count_unrecorded(state, management_id)
    made = list[makers.Maker]()
    methods = list[str]()
    if subject:
        tokens = holdings.tokens_of_person(state, subject, issuer)
        made = holdings.made_by_person(state, subject, issuer)
        methods = holdings.open_auth_methods(state, () if issuer is None else (issuer,))
        unrecorded["login"] = holdings.count_nameless_logins(state)
    elif accessor:
        tokens = holdings.tokens_with_id(state, accessor)
        made = holdings.made_by_token(state, accessor)
        if authenticator.token(state, accessor):  # the servers' management token works without its row
            tokens.setdefault(accessor, None)
    else:
        shared = (
            holding for holding in holdings.holding_tokens(state).items() if split_qualified(holding[0])[1]
        )
        tokens = {key: login for key, login in shared if not authenticator.by_accessor(state, key)}
    homes = {split_qualified(accessor_id)[1] for accessor_id in tokens} - {""}
    if (accessor,) in state[TOKENS]:
        holders = token_peers(state, replace(call, name=accessor))
    else:  # nothing says where an ended token or an earlier login has been used
        holders = {peering.name for peering in established_peers(state) if shares_roles(state, peering.name)}
        holders |= {export.peer for export in state[FORMER_EXPORTS].values()}
    shown: answers.Holdings = {
        "TrustDomain": state.cluster.trust_domain if state.cluster else "",
        "Datacenter": state.datacenter,
        "Tokens": [_render_token(call, state, *holding) for holding in sorted(tokens.items())],
        "Made": [_render_made(call, state, maker) for maker in made if maker.id != management_id],
        "Unrecorded": dict(+unrecorded),
        "AuthMethods": methods,
        "Peers": list(_render_peers(state, homes | holders)),
    }
    if lost := holdings.unrecorded_leaves(state, accessor, call.parts.writer.now_ms()):
        shown["UnrecordedLeaves"] = lost
    if subject:  # only the client can compare names, because it has those of all clusters
        shown["People"] = [
            {"Issuer": provider, "Subject": person, "Name": name}
            for provider, person, name in sorted(holdings.named_people(state))
        ]
    return call.json(shown)


def _visible(call: Call, name: str) -> str:
    return name if call.caller.may.allows("acl", "", Access.WRITE) else HIDDEN


def _render_token(call: Call, state: State, accessor: str, login: Login | None) -> answers.HeldToken:
    own_id, home = split_qualified(accessor)
    caller = require_acls(call).by_accessor(state, accessor)
    standing: _Standing = {}
    if login:
        standing["Login"] = {"Issuer": login.issuer, "Subject": login.subject}
    if home:
        standing["Home"] = home
        standing["Blocked"] = is_blocked(state, own_id)
    if not (caller or (accessor,) in state[TOKENS] or get_imported(state, TOKEN, accessor)):
        standing["Ended"] = True
    for member in state[MEMBERS_BY_ACCESSOR].prefix((accessor,)):
        standing["Agent"] = _visible(call, member.node)
    if elsewhere := registered_from_elsewhere(state, accessor):
        standing["FromElsewhere"] = [_visible(call, name) for name in elsewhere]
    if adopted := adopted_from_token(state, accessor):
        standing["Adopted"] = [_visible(call, name) for name in adopted]
    return {
        "AccessorID": accessor,
        **standing,
        "ReadsSecrets": caller is not None and caller.may.allows("acl", "", Access.WRITE),
        "Credentials": [_visible(call, name) for name in obtained_by_token(state, accessor)],
        "Sessions": [_visible(call, session.id) for session in holdings.sessions_of(state, accessor)],
    }


def _render_made(call: Call, state: State, row: makers.Maker) -> answers.MadeObject:
    joined = state[JOIN_TOKENS].get((row.id,)) if row.kind == makers.JOIN_TOKEN else None
    token = state[TOKENS].get((row.id,)) if row.kind == makers.TOKEN else joined
    shown: answers.MadeObject = {
        "Kind": row.kind,
        "ID": _visible(call, row.id),
        "Description": _visible(call, token.description if token else ""),
    }
    if joined and joined.redeemed_by:
        shown["UsedBy"] = _visible(call, joined.redeemed_by)
    if row.kind == makers.PEERING_TOKEN and established_peer(state, row.id):
        shown["Renews"] = True
    return shown


def _render_peers(state: State, holders: Collection[str]) -> Iterator[answers.HoldingPeer]:
    """Yields a row for each established peer and each name in `holders`.

    `holders` are the peers in which the tokens may have been used, and may include former peers.
    """
    for name in sorted({*(established.name for established in established_peers(state)), *holders}):
        peering = established_peer(state, name)
        yield {
            "Name": name,
            "TrustDomain": peering.trust_domain if peering else "",
            "MayHold": name in holders,
            "CutOff": peering is not None and not health_of(state, name).is_live,
        }
