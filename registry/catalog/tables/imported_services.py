"""Services that peers export to us. Keys begin with the peer, so they never collide with local rows."""

from dataclasses import dataclass

from weft.pb.peering.v1.exports_pb2 import ExportedService

from ..columns import Layout
from ..draft import Draft, on_delete
from ..rows import NO_INDEXES, Indexes
from ..state import WatchKey
from ..table import Table, Watch
from .peerings import PEERINGS, Peering


@dataclass(frozen=True, slots=True)
class ImportedService:
    peer: str
    name: str
    body: bytes
    indexes: Indexes = NO_INDEXES

    def decode(self) -> ExportedService:
        return ExportedService.FromString(self.body)


IMPORTED_SERVICES: Table[ImportedService] = Table(
    Layout("imported_service", ImportedService, weigh=lambda row: len(row.body)),
    place=35,
    key=("peer", "name"),
    watches=lambda row: (watch_imports(row.peer), watch_imported(row.peer, row.name)),
)
watch_imports: Watch = Watch("imports", IMPORTED_SERVICES)  # all services of one peer
_IMPORTED = Watch("imported", lambda state, name: tuple(name.split("/", 1)) in state[IMPORTED_SERVICES])


def watch_imported(peer: str, service: str) -> WatchKey:
    return _IMPORTED(f"{peer}/{service}")


@on_delete(PEERINGS)
def _delete_with_peering(draft: Draft, peering: Peering) -> None:
    draft.delete(IMPORTED_SERVICES, *draft.state[IMPORTED_SERVICES].prefix((peering.name,)))
