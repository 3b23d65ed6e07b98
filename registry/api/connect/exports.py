"""`/v1/exported-services` and `/v1/imported-services`: the services shared with peers."""

from weft.answers import peering as answers

from ...catalog.servers import SERVER_SERVICE
from ...catalog.tables.imported_services import IMPORTED_SERVICES, watch_imports
from ...catalog.tables.peerings import PEERINGS, WATCH_PEERINGS
from ...mesh.exports import ANY, consumers, export_watch_keys, exported_names
from ..http import can_read
from ..http.declare import Routes
from ..http.handling import ReadRequest, ReadResult, read_result
from ..http.operation import Sees
from ..http.permission import MESH_READ

ROUTES = Routes("peering")


@ROUTES.add(
    "GET /v1/exported-services",
    MESH_READ,
    list[answers.ExportedName],
    Sees("the services behind `*` with `service:read`"),
)
def list_exported(reading: ReadRequest) -> ReadResult:
    """List exported services."""
    by_service = consumers(reading.state)
    keys = set(export_watch_keys())
    peers = {
        name: set(peer_names) for name, peer_names in by_service.items() if name not in (ANY, SERVER_SERVICE)
    }
    for peer in by_service.get(ANY, ()):
        names = exported_names(reading.state, peer)
        keys.update(names.keys)
        for name in reading.read_filter.filter(names.rows, can_read.service_name):
            peers.setdefault(name, set()).add(peer)
    shown: list[answers.ExportedName] = [
        {"Service": each, "Consumers": {"Peers": sorted(peer_names), "Partitions": []}}
        for each, peer_names in sorted(peers.items())
    ]
    return read_result(reading.state.read(None, *keys), shown)


@ROUTES.add("GET /v1/imported-services", MESH_READ, answers.ImportedServices)
def list_imported(reading: ReadRequest) -> ReadResult:
    """List imported services."""
    state = reading.state
    read = state.read(
        None, WATCH_PEERINGS, *(watch_imports(peering.name) for peering in state[PEERINGS].values())
    )
    rows = state[IMPORTED_SERVICES].values()
    shown: answers.ImportedServices = {
        "Partition": "default",  # the Go client decodes this object only if it names a partition
        "ImportedServices": [{"Service": row.name, "SourcePeer": row.peer} for row in rows],
    }
    return read_result(read, shown)
