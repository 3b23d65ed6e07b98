"""The roles and tokens that peers export to us. They are called `<id>@<peer>`, as no local object can be."""

from collections.abc import Generator
from dataclasses import dataclass, field

from weft.pb.peering.v1.roles_pb2 import SharedRole, SharedToken
from weft.protocol.peers import qualified, split_qualified

from ..acl_rules import acl_watch_keys
from ..columns import Layout
from ..draft import Draft
from ..rows import NO_INDEXES, Indexes
from ..state import State
from ..table import Table
from .acl_roles import Grants
from .acl_tokens import Login, Token

ROLE = "role"
TOKEN = "token"


@dataclass(frozen=True, slots=True)
class Imported:
    peer: str
    kind: str  # ROLE or TOKEN
    id: str  # as the peer calls it
    body: bytes = field(repr=False)
    digest: bytes = field(default=b"", repr=False)  # of a token's secret
    indexes: Indexes = NO_INDEXES

    @property
    def key(self) -> str:
        return f"{self.kind}/{self.id}"

    def role(self) -> SharedRole:
        return SharedRole.FromString(self.body)

    def token(self) -> Token:
        shared = SharedToken.FromString(self.body)
        return Token(
            qualified(self.id, self.peer),
            description=shared.description,
            grants=Grants(roles=tuple(qualified(role_id, self.peer) for role_id in shared.roles)),
            auth_method=shared.auth_method and qualified(shared.auth_method, self.peer),
            expires_ms=shared.expires_ms,
            created_ms=shared.created_ms,
            login=Login(shared.issuer, shared.subject, ()) if shared.subject else None,
            login_name=shared.login_name,
            indexes=self.indexes,
        )


IMPORTED_ACL: Table[Imported] = Table(
    Layout("imported_acl", Imported, unshared=("id", "body", "digest"), weigh=lambda row: len(row.body)),
    place=95,
    key=("peer", "kind", "id"),
    watches=acl_watch_keys,
)
IMPORTED_BY_DIGEST = IMPORTED_ACL.index("peer", "digest", "id", where="digest")


def get_imported(state: State, kind: str, qualified_id: str) -> Imported | None:
    own_id, peer = split_qualified(qualified_id)
    return state[IMPORTED_ACL].get((peer, kind, own_id))


def imported_roles_of(state: State, token: Token) -> list[Imported]:
    return [role for role_id in token.grants.roles if (role := get_imported(state, ROLE, role_id))]


def put_imported(draft: Draft, peer: str, key: str, body: bytes) -> None:
    """Stores an ACL object imported from `peer`, already validated, under `key` (`kind/id`).

    An empty body deletes it.
    """
    kind, _, own_id = key.partition("/")
    if body:
        digest = SharedToken.FromString(body).digest if kind == TOKEN else b""
        draft.put(IMPORTED_ACL, Imported(peer, kind, own_id, body, digest))
    else:
        draft.delete_key(IMPORTED_ACL, peer, kind, own_id)


def delete_imported_acl(draft: Draft, peer: str) -> Generator[None]:
    for row in draft.state[IMPORTED_ACL].prefix((peer,)):
        draft.delete(IMPORTED_ACL, row)
        yield
