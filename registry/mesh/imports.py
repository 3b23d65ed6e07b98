"""Renames an imported service's targets to our ids, and chooses the path to its instances."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.peering.v1.exports_pb2 import ExportedTarget
from weft.protocol.peers import instance_sni, qualified, target_sni
from weft.proxy_rules.values import Unusable

from ..catalog.state import State
from ..catalog.tables.imported_services import ImportedService
from ..catalog.tables.peer_gateways import PEER_GATEWAYS
from ..catalog.tables.peer_health import health_of
from ..discovery_chain.chain import TargetRef
from ..errors import InvalidCommand
from .gateway_addresses import inside_listeners
from .import_rules import NOT_EXPORTED, check_ports, imported_key

LOCAL = "local"
REMOTE = "remote"
DIRECT = "none"


@dataclass(frozen=True, slots=True)
class Import:
    """An imported service. Its target ids are renamed to ours, but its endpoints are as exported."""

    protocol: pb.Protocol.ValueType
    routes: Sequence[pb.Route]
    targets: Mapping[str, ExportedTarget]
    groups: frozenset[str]


def decode_import(row: ImportedService) -> Import:
    """Decodes a stored import and renames its targets. The import must have passed `validate_import`."""
    export = row.decode()
    try:
        check_ports(export)  # an older version has stored these fields unread
    except InvalidCommand, Unusable:
        export.ClearField("port_routes")
        for exported in export.targets:
            exported.ClearField("ports")
    routes = export.port_routes or export.routes
    ids = {
        exported.target.id: TargetRef(exported.target.service, exported.target.subset, "", row.peer).id
        for exported in export.targets
    }
    for exported in export.targets:
        exported.target.id = ids[exported.target.id]
        exported.target.failover[:] = [ids[other] for other in exported.target.failover]
    for route in routes:
        router, slash, position = route.name.partition("/")
        if slash:
            route.name = f"{qualified(router, row.peer)}/{position}"
        for split in route.splits:
            split.target = ids[split.target]
        for mirror in route.mirrors:
            mirror.target = ids[mirror.target]
    targets = {exported.target.id: exported for exported in export.targets}
    return Import(export.protocol, routes, targets, frozenset(export.sameness_groups))


class PeerPath(NamedTuple):
    """How sidecars reach a peer's instances. If there is no path, `trouble` gives the reason."""

    mode: str
    gateways: Sequence[pb.GatewayAddress] = ()
    try_direct: bool = False
    trouble: str = ""
    onward: Sequence[pb.GatewayAddress] = ()
    is_stale: bool = False  # whether our list of the peer's instances may be out of date


def path_to_peer(state: State, peer: str, mode: str) -> PeerPath:
    """Chooses how sidecars reach the peer: directly, through our gateways, or through the peer's. `mode` is
    MeshGateway.Mode. If it demands gateways and they are missing, calls fail rather than go direct."""
    row = state[PEER_GATEWAYS].get((peer,))
    theirs = list(row.decode().gateways) if row else []
    if mode == DIRECT or not (mode or theirs):
        return PeerPath(DIRECT)
    ours = inside_listeners(state).rows
    if not theirs or (mode == LOCAL and not ours):
        owner = "this cluster" if theirs else peer
        return PeerPath(
            mode,
            trouble=f"MeshGateway.Mode is {mode}, and {owner} has no mesh gateway; run `weft gateway mesh`",
        )
    is_stale = not health_of(state, peer).is_live
    if ours and mode != REMOTE:
        return PeerPath(
            LOCAL,
            ours,
            not mode,
            onward=[gateway for gateway in theirs if gateway.healthy],
            is_stale=is_stale,
        )
    return PeerPath(REMOTE, theirs, not mode, is_stale=is_stale)


def imported_endpoints(export: ExportedTarget, peer: str, path: PeerPath) -> pb.Endpoints:
    message = pb.Endpoints(gateways=path.gateways, try_direct=path.try_direct, onward_gateways=path.onward)
    if path.gateways and export.target.subset != NOT_EXPORTED:
        own_id = TargetRef(export.target.service, export.target.subset, export.target.datacenter).id
        message.target_sni = target_sni(export.target.trust_domain, own_id)
        message.is_stale = path.is_stale
    if not path.trouble:
        message.endpoints.extend(export.endpoints.endpoints)
    for endpoint in message.endpoints:
        endpoint.sni = endpoint.sni or instance_sni(export.target.trust_domain, endpoint.instance_key)
        endpoint.instance_key = imported_key(endpoint.instance_key, peer)
    return message
