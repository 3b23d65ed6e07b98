"""Converts the routes of a mesh gateway to the snapshot's `MeshGateway`. Sans-IO."""

from collections.abc import Iterable
from functools import lru_cache

from weft.pb.mesh.v1 import mesh_pb2
from weft.proxy_rules.usable import ByKind

from ..config.gateways import SERVERS, Hop, MeshGateway, SniRoute
from ..config.snapshot import Address, Snapshot

CACHE_SIZE = 4096  # how many services' routes are cached, so that a delta converts only the changed ones


def parse_mesh_gateway(kinds: ByKind, snapshot: Snapshot) -> MeshGateway:
    gateway = kinds["mesh-gateway"][""].mesh_gateway
    exports = kinds["sni-routes"]
    outside = Address(gateway.outside_address, gateway.outside_port) if gateway.outside_port else None
    peers = {
        peer.sni_suffix: SniRoute(peer.name, tuple(map(_parse_hop, peer.gateways))) for peer in gateway.peers
    }
    ours = _parse_choices(SERVERS, [gateway.servers])
    for service, resource in exports.items():
        ours |= _parse_routes(service, resource.sni_routes.SerializeToString())
    return MeshGateway(outside, peers, _parse_choices(SERVERS, gateway.tunnels), ours, frozenset(exports))


def _parse_hop(gateway: mesh_pb2.GatewayAddress) -> Hop:
    return Hop(Address(gateway.address, gateway.port), gateway.healthy, gateway.is_shared)


def _parse_choices(destination: str, choices: Iterable[mesh_pb2.SniChoice]) -> dict[str, SniRoute]:
    return {
        choice.sni: SniRoute(destination, tuple(map(_parse_hop, choice.hops)))
        for choice in choices
        if choice.hops
    }


@lru_cache(CACHE_SIZE)
def _parse_routes(service: str, routes: bytes) -> dict[str, SniRoute]:
    message = mesh_pb2.SniRoutes.FromString(routes)
    instances = {
        route.sni: SniRoute(service, (Hop(Address(route.address, route.port)),)) for route in message.routes
    }
    return instances | _parse_choices(service, message.targets)
