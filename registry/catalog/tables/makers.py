"""Records which ACL token created each session, token, join token and peering, or admitted each agent.

All of these outlive the token that created them. The code calls that token their maker.
"""

from dataclasses import dataclass, replace

from weft.pb.catalog.v1.acl_pb2 import AclMaker, SetAcl
from weft.pb.catalog.v1.command_pb2 import Command

from ..columns import Layout
from ..draft import Draft, on_delete, on_put
from ..state import State
from ..table import Table
from .acl_tokens import TOKENS, Login, Token, login_from_pb, login_to_pb
from .holders import login_of
from .join_tokens import JOIN_TOKENS, JoinToken
from .members import MEMBERS, Member
from .peer_links import PEER_LINKS, PeerLink
from .sessions import SESSIONS, Session

SESSION = "session"
TOKEN = "token"
JOIN_TOKEN = "join-token"
AGENT = "agent"
PEERING_TOKEN = "peering-token"
PEERING = "peering"


@dataclass(frozen=True, slots=True)
class Maker:
    """A record that the ACL token `accessor_id` created the object with this `kind` and `id`.

    The `id` of an agent is its node, and that of a peering or its unused token is the peer's name. The
    creator of a join or peering token also counts as the creator of the agent or peering that it admitted.

    `login` is the login of the creating token. If that token has none, every kind but a session inherits the
    login recorded for the token's own creator, so that deleting a token in between hides nothing.
    """

    kind: str
    id: str
    accessor_id: str
    login: Login | None = None


MAKERS = Table(Layout("maker", Maker, unshared=("id",)), place=100, key=("kind", "id"))
MAKERS_BY_ACCESSOR = MAKERS.index("accessor_id", "kind", "id")


def made_by(command: Command) -> list[tuple[str, str]]:
    """Returns the kind and id of each row that the command creates and whose creator MAKERS records."""
    match command.WhichOneof("body"):
        case "create_session":
            return [(SESSION, command.create_session.session.id)]
        case "set_acl" if command.set_acl.mode == SetAcl.MODE_CREATE:
            return [(TOKEN, token.accessor_id) for token in command.set_acl.tokens]
        case "create_join_token":
            return [(JOIN_TOKEN, command.create_join_token.token.id)]
        case "change_secrets" if command.change_secrets.HasField("create_token"):
            return [(JOIN_TOKEN, command.change_secrets.create_token.token.id)]
        case "invite_peer":
            return [(PEERING_TOKEN, command.invite_peer.name)]
        case "accept_peer":
            return [(PEERING, command.accept_peer.name)]
    return []


def add_maker(state: State, command: Command, accessor_id: str) -> None:
    """Adds the requesting token and its login to the command, to be recorded as the creator of its rows."""
    login = login_of(state, accessor_id)
    if not (login or command.HasField("create_session")) and (own := state[MAKERS].get((TOKEN, accessor_id))):
        login = own.login
    command.maker.CopyFrom(AclMaker(accessor_id=accessor_id, login=login_to_pb(login)))


def record_maker(draft: Draft, command: Command) -> None:
    for kind, row_id in made_by(command):
        draft.put(MAKERS, Maker(kind, row_id, command.maker.accessor_id, login_from_pb(command.maker)))


def peering_makers(state: State) -> list[Maker]:
    return [maker for kind in (PEERING_TOKEN, PEERING) for maker in state[MAKERS].prefix((kind,))]


def _inherit_maker(draft: Draft, kind: str, row_id: str, token_key: tuple[str, str]) -> None:
    if maker := draft.state[MAKERS].get(token_key):
        draft.put(MAKERS, replace(maker, kind=kind, id=row_id))
    else:
        draft.delete_key(MAKERS, kind, row_id)


@on_put(MEMBERS)
def _follow_join_token(draft: Draft, old: Member | None, row: Member) -> None:
    if old is None or old.join_token != row.join_token:
        _inherit_maker(draft, AGENT, row.node, (JOIN_TOKEN, row.join_token))


@on_put(PEER_LINKS)
def _follow_peering_token(draft: Draft, old: PeerLink | None, row: PeerLink) -> None:
    if old and old.token_digest not in (b"", row.token_digest):
        if row.used_token_digest == old.token_digest:
            _inherit_maker(draft, PEERING, row.name, (PEERING_TOKEN, row.name))
        draft.delete_key(MAKERS, PEERING_TOKEN, row.name)


@on_delete(MEMBERS)
def _delete_with_member(draft: Draft, row: Member) -> None:
    draft.delete_key(MAKERS, AGENT, row.node)


@on_delete(PEER_LINKS)
def _delete_with_link(draft: Draft, row: PeerLink) -> None:
    draft.delete_key(MAKERS, PEERING_TOKEN, row.name)
    draft.delete_key(MAKERS, PEERING, row.name)


@on_delete(SESSIONS)
def _delete_with_session(draft: Draft, row: Session) -> None:
    draft.delete_key(MAKERS, SESSION, row.id)


@on_delete(TOKENS)
def _delete_with_token(draft: Draft, row: Token) -> None:
    draft.delete_key(MAKERS, TOKEN, row.accessor_id)


@on_delete(JOIN_TOKENS)
def _delete_with_join_token(draft: Draft, row: JoinToken) -> None:
    draft.delete_key(MAKERS, JOIN_TOKEN, row.id)
