"""How each peer connects and authenticates. Sidecars do not depend on these rows."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from weft.pb.catalog.v1.peering_pb2 import PeerFence

from ...acl.secrets import SealedSecret
from ..columns import Layout
from ..draft import Draft, on_delete
from ..rows import NO_INDEXES, Indexes
from ..state import State, WatchKey
from ..table import Expiry, Table
from .peerings import PEERINGS, Peering

DELETED_TTL_MS = 30 * 24 * 60 * 60 * 1000
"""How long a deleted link is kept. After that, the peer is refused as unknown, not told of the deletion."""

_NO_SECRET = SealedSecret()


@dataclass(frozen=True, slots=True)
class PeerLink:
    """A peering's connection state. The inviter stores the secret's digest, the dialler the sealed secret."""

    name: str
    id: str
    dials: bool = False
    meta: Mapping[str, str] = field(default_factory=dict)
    peer_id: str = ""  # the peer's id for this peering
    addresses: tuple[str, ...] = ()  # the inviter's external addresses, as listed in the token
    learnt_addresses: tuple[str, ...] = ()  # received on the peering stream, and used besides `addresses`
    server_name: str = ""
    server_roots_pem: str = ""
    secret: SealedSecret = _NO_SECRET
    secret_digest: bytes = field(default=b"", repr=False)
    token_digest: bytes = field(default=b"", repr=False)  # the digest of the token that is not redeemed yet
    token_expires_ms: int = 0
    used_token_digest: bytes = field(default=b"", repr=False)
    epoch: str = ""  # changes with each token and each restore, to fence off older connections
    peer_epoch: str = ""
    connections: int = 0  # connections since the last peering token; a stale count reveals a cloned cluster
    confirmed: int = 0  # on the inviter, the connection count that the dialler has confirmed
    acknowledged_root: str = ""  # id of our newest active root that the peer holds
    is_copy: bool = False  # this cluster is a copy of the one that the peer knows
    is_terminated: bool = False  # the peer has deleted the peering
    deleted_ms: int = 0
    indexes: Indexes = NO_INDEXES

    @property
    def fence(self) -> PeerFence:
        return PeerFence(name=self.name, epoch=self.epoch, connections=self.connections)

    @property
    def all_addresses(self) -> list[str]:
        return [*dict.fromkeys(self.addresses + self.learnt_addresses)]

    @property
    def may_connect(self) -> bool:
        return bool(self.peer_id) and not self.is_copy and not self.is_terminated


WATCH_PEER_LINKS: WatchKey = ("peer-links",)
PEER_LINKS = Table(
    Layout("peer_link", PeerLink), place=36, key=("name",), watches=lambda _: (WATCH_PEER_LINKS,)
)
PEER_LINKS_BY_ID = PEER_LINKS.index("id")

DELETED_LINKS = Table(
    Layout("deleted_peer_link", PeerLink), place=37, key=("id",), watches=lambda _: (WATCH_PEER_LINKS,)
)
"""The links of deleted peerings, kept so that a disconnected peer learns of the deletion on reconnecting."""
_EXPIRY = Expiry(DELETED_LINKS, DELETED_LINKS.index("deleted_ms", "id"), DELETED_TTL_MS)


@dataclass(frozen=True, slots=True)
class FormerPeer:
    """The name of a deleted peering. `indexes.modify` tells when one of that name was last deleted."""

    name: str
    indexes: Indexes = NO_INDEXES


FORMER_PEERS = Table(
    Layout("former_peer", FormerPeer), place=120, key=("name",), watches=lambda _: (WATCH_PEER_LINKS,)
)


def link_if_current(state: State, fence: PeerFence) -> PeerLink | None:
    row = state[PEER_LINKS].get((fence.name,))
    return row if row and row.may_connect and row.fence == fence else None


def peers_without_root(state: State, root_id: str) -> list[str]:
    rows = state[PEER_LINKS].values()
    return [row.name for row in rows if row.may_connect and row.acknowledged_root != root_id]


@on_delete(PEERINGS)
def _delete_with_peering(draft: Draft, peering: Peering) -> None:
    draft.delete_key(PEER_LINKS, peering.name)
