"""Sans-IO. Converts the routes of a mesh gateway to the snapshot's `MeshGateway`."""

from collections.abc import Iterable
from functools import lru_cache

from weft.pb.mesh.v1 import mesh_pb2
from weft.proxy_rules.usable import ByKind

from ..config.gateways import SERVERS, Hop, MeshGateway, SniRoute
from ..config.snapshot import Address, Snapshot

KEPT_MAX = 4096  # routes are cached per service, so a delta converts only the changed services


def mesh_gateway_of(found: ByKind, snapshot: Snapshot) -> MeshGateway:
    said, exports = found["mesh-gateway"][""].mesh_gateway, found["sni-routes"]
    outside = Address(said.outside_address, said.outside_port) if said.outside_port else None
    peers = {peer.sni_suffix: SniRoute(peer.name, tuple(map(_hop, peer.gateways))) for peer in said.peers}
    ours = _choices(SERVERS, [said.servers])
    for service, resource in exports.items():
        ours |= _routes(service, resource.sni_routes.SerializeToString())
    return MeshGateway(outside, peers, _choices(SERVERS, said.tunnels), ours, frozenset(exports))


def _hop(gateway: mesh_pb2.GatewayAddress) -> Hop:
    return Hop(Address(gateway.address, gateway.port), gateway.healthy, gateway.is_shared)


def _choices(destination: str, said: Iterable[mesh_pb2.SniChoice]) -> dict[str, SniRoute]:
    return {it.sni: SniRoute(destination, tuple(map(_hop, it.hops))) for it in said if it.hops}


@lru_cache(KEPT_MAX)
def _routes(service: str, routes: bytes) -> dict[str, SniRoute]:
    said = mesh_pb2.SniRoutes.FromString(routes)
    instances = {it.sni: SniRoute(service, (Hop(Address(it.address, it.port)),)) for it in said.routes}
    return instances | _choices(service, said.targets)
