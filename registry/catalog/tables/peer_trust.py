"""The CA roots and revocations of peers. They are kept apart from ours, and do not change `roots_epoch`."""

from dataclasses import dataclass

from weft.pb.peering.v1.exports_pb2 import ExportedTrust

from ..columns import Layout
from ..draft import Draft, on_delete
from ..rows import NO_INDEXES, Indexes
from ..state import WatchKey
from ..table import Table
from .peerings import PEERINGS, Peering


@dataclass(frozen=True, slots=True)
class PeerTrust:
    peer: str
    body: bytes
    indexes: Indexes = NO_INDEXES

    def decode(self) -> ExportedTrust:
        return ExportedTrust.FromString(self.body)


WATCH_PEER_TRUST: WatchKey = ("peer-trust",)
PEER_TRUST = Table(
    Layout("peer_trust", PeerTrust, rows_max=1),
    place=33,
    key=("peer",),
    watches=lambda _: (WATCH_PEER_TRUST,),
)


@on_delete(PEERINGS)
def _delete_with_peering(draft: Draft, peering: Peering) -> None:
    draft.delete_key(PEER_TRUST, peering.name)
