"""Renders the ACL roles and tokens that peer clusters share with us as JSON, and refuses writes to them.

They look like local ones, and also have a `Home`, which names the peer.
"""

from collections.abc import Iterator

from weft.answers import acl as answers
from weft.protocol.peers import qualified, split_qualified

from ...acl.rules import to_policy_texts
from ...acl.secrets import HIDDEN
from ...catalog.state import State
from ...catalog.tables.acl_policies import Policy
from ...catalog.tables.acl_roles import Role
from ...catalog.tables.imported_acl import IMPORTED_ACL, Imported, imported_roles_of
from ...catalog.tables.shared_roles import ROLE_IMPORTS, is_blocked
from ...identity.errors import TokenUnknown
from ...identity.imported_tokens import imported_permissions
from ..http.declare import first
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.route import Route
from . import views
from .context import latest_state


def list_rows(state: State, kind: str) -> Iterator[Imported]:
    for consent in state[ROLE_IMPORTS].values():
        yield from state[IMPORTED_ACL].prefix((consent.peer, kind))


def reject_if_imported(state: State, qualified_id: str) -> None:
    """Raises BadRequest for the id of an imported object."""
    if ((home := split_qualified(qualified_id)[1]),) in state[ROLE_IMPORTS]:
        raise BadRequest(
            f"Imported objects are read-only: change this one in {home}. To refuse a token in this cluster "
            "alone, see: weft acl token block"
        )


def refusing(route: Route) -> Route:
    """Refuses a write to an imported object before its body is read, which may have fields of an import."""
    return first(lambda call: reject_if_imported(latest_state(call), call.name))(route)


def render_role(row: Imported, state: State) -> answers.Role:
    shared = row.role()
    role_id = qualified(row.id, row.peer)
    own = Role(role_id, qualified(shared.name, row.peer), shared.description, indexes=row.indexes)
    shown = views.render_role(own, state) | {"Home": row.peer, "Rules": list(shared.policies)}
    if shared.error:
        shown["Error"] = shared.error
    return shown


def render_token(row: Imported, state: State, secret: str = HIDDEN) -> answers.Token:
    own = row.token()
    links: list[answers.Link] = [
        {"ID": qualified(role.id, role.peer), "Name": qualified(role.role().name, role.peer)}
        for role in imported_roles_of(state, own)
    ]
    shown = views.render_token(own, state, secret)
    return {**shown, "Roles": links, "Home": row.peer, "Blocked": is_blocked(state, row.id)}


def expand_token(call: Call, shown: answers.Token, row: Imported) -> answers.Token:
    """Returns a token imported from a peer with the fields of `?expanded`.

    Its rights, as limited by this cluster's ceiling policy, appear as ordinary policies, which agents of any
    version enforce.
    """
    state = latest_state(call)
    try:
        texts = to_policy_texts(imported_permissions(state, row, call.parts.writer.now_ms()).rules)
    except TokenUnknown:
        if call.caller.accessor_id == row.token().accessor_id:
            raise  # an agent would apply its default policy to a token without rules
        texts = []
    policies = [views.render_policy(Policy("", "effective-rights", rules=text)) for text in texts]
    return views.expand_token(shown, row.token(), state) | {"ExpandedPolicies": policies}
