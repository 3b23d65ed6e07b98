"""A catalog with imports, made without a stream."""

from registry.catalog.schema import new_draft
from registry.catalog.tables.checks import check_to_pb
from registry.catalog.tables.imported_services import IMPORTED_SERVICES, ImportedService
from registry.catalog.tables.nodes import node_to_pb
from registry.catalog.tables.peerings import PEERINGS, Peering
from registry.catalog.tables.services import service_to_pb
from tests.support.control_plane.catalog import MemoryCatalog, check, node, proxy, service
from weft.kernel.steps import run_steps
from weft.pb.peering.v1.exports_pb2 import ExportedService

PEER_ADDRESS = "10.9.0.1"


def put_import(world: MemoryCatalog, peer: str, name: str, status: str = "passing", **fields) -> None:
    """One instance and its sidecar, on a node and in a datacenter that are named like ours."""
    body = ExportedService(name=name)
    for row in (service(f"{name}-1", name, **fields), proxy(f"{name}-1", name)):
        body.instances.add(
            node=node_to_pb(node(address=PEER_ADDRESS)),
            service=service_to_pb(row),
            checks=[check_to_pb(check(row.id, row.id, status))],
        )
    draft = new_draft(world.state, world.state.index + 1, world.state.time_ms)
    draft.put(PEERINGS, Peering(peer, trust_domain=f"{peer}.weft", datacenter="dc1"))
    draft.put(IMPORTED_SERVICES, ImportedService(peer, name, body.SerializeToString()))
    world.state = run_steps(draft.finish())


def drop_peer(world: MemoryCatalog, peer: str) -> None:
    draft = new_draft(world.state, world.state.index + 1, world.state.time_ms)
    assert draft.delete_key(PEERINGS, peer)
    world.state = run_steps(draft.finish())
