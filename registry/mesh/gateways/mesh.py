"""Compiles a mesh gateway's routes: from our sidecars to peers, and from peers to our exported services."""

from typing import Any, NamedTuple

from weft.kernel.addresses import host_of, port_of
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.peers import cluster_sni, instance_sni, server_name, target_sni, tunnel_name

from ...catalog.health import read_service
from ...catalog.listen_address import listener_address
from ...catalog.proxy_config import read_proxy
from ...catalog.servers import PEERING_META, SERVER_SERVICE, server_rows
from ...catalog.state import Read, State, WatchKey
from ...catalog.tables.checks import CHECKS, CRITICAL, SERVICE_MAINTENANCE
from ...catalog.tables.nodes import NODES, watch_node
from ...catalog.tables.peer_gateways import PEER_GATEWAYS, WATCH_PEER_GATEWAYS
from ...catalog.tables.peer_health import WATCH_PEER_HEALTH, health_of
from ...catalog.tables.peer_links import DELETED_LINKS, PEER_LINKS, WATCH_PEER_LINKS
from ...catalog.tables.peerings import WATCH_PEERINGS, established_peers
from ...catalog.tables.services import Service, watch_connect, watch_service
from ...catalog.tables.token_addresses import TOKEN_ADDRESSES, WATCH_TOKEN_ADDRESSES
from ...discovery_chain.chain import Target
from ..endpoints import endpoints, subset_of
from ..exports import exported_names, exported_targets
from ..gateway_addresses import (
    WATCH_MESH_ENTRY,
    WATCH_MESH_GATEWAYS,
    outside_listeners,
    peers_through_gateways,
)
from .egress_links import link_watch_keys, route_via_gateway
from .plan import GatewayPlan, is_dialable

# The most instances that a gateway chooses among for one target. It chooses only if the caller's own list of
# instances is stale.
CHOICES_MAX = 64
_Peers = tuple[str, ...]


class _Export(NamedTuple):
    peers: _Peers
    is_stale: bool  # whether any of these peers has a stale import
    targets: Read[tuple[Target, ...]]
    routes: Read[pb.Resource]


class MeshPlanner:
    """Compiles mesh gateways. Caches routes per service, so that a change recompiles only that service."""

    def __init__(self) -> None:
        self._exports: dict[str, _Export] = {}
        self._shared: tuple[State, GatewayPlan] | None = None  # cached routes, the same for all replicas

    def __call__(self, state: State, row: Service) -> GatewayPlan:
        if self._shared is None or self._shared[0] is not state:
            self._shared = state, self._all_routes(state)
        shared = self._shared[1]
        streams = stream_routes(state)
        gateway = _compile_gateway(state, row)
        gateway.MergeFrom(streams.rows)
        keys = {*streams.keys, WATCH_PEERINGS, WATCH_PEER_GATEWAYS, WATCH_MESH_GATEWAYS, watch_node(row.node)}
        resources = {"mesh-gateway": pb.Resource(mesh_gateway=gateway), **shared.resources}
        return GatewayPlan(resources, shared.keys | keys)

    def _all_routes(self, state: State) -> GatewayPlan:
        keys: set[WatchKey] = {WATCH_PEER_HEALTH}
        consumers: dict[str, _Peers] = {}
        for peering in established_peers(state):
            names = exported_names(state, peering.name)
            keys.update(names.keys)
            for name in names.rows:
                consumers[name] = (*consumers.get(name, ()), peering.name)
        self._exports = {name: self._compile_export(state, name, peers) for name, peers in consumers.items()}
        for export in self._exports.values():
            keys.update(export.targets.keys, export.routes.keys)
        resources = {f"sni-routes/{name}": export.routes.rows for name, export in self._exports.items()}
        return GatewayPlan(resources, frozenset(keys))

    def _compile_export(self, state: State, name: str, peers: _Peers) -> _Export:
        cached = self._exports.get(name)
        if cached and cached.peers == peers and _is_current(state, cached.targets):
            targets = cached.targets
        else:
            targets = exported_targets(state, peers, name)
        is_stale = not all(health_of(state, peer).is_live for peer in peers)
        is_same = cached and (cached.is_stale, cached.targets.rows) == (is_stale, targets.rows)
        if cached and is_same and _is_current(state, cached.routes):
            return _Export(peers, is_stale, targets, cached.routes)
        return _Export(peers, is_stale, targets, _compile_sni_routes(state, targets.rows, is_stale))


def _is_current(state: State, read: Read[Any]) -> bool:
    return max(map(state.index_of, read.keys)) == read.index


def _compile_sni_routes(state: State, targets: tuple[Target, ...], is_stale: bool) -> Read[pb.Resource]:
    """Builds an SNI route to each endpoint, and one per target that leads to any healthy endpoint.

    Callers normally avoid unhealthy endpoints themselves. A caller with a stale import cannot, so with
    `is_stale` unhealthy endpoints get no route. If no endpoint is healthy, all those of unknown health are
    used instead, since a gateway cannot tell which of them answer.
    """
    assert state.cluster is not None
    domain = state.cluster.trust_domain
    by_sni: dict[str, pb.Endpoint] = {}
    message = pb.SniRoutes()
    keys = list(link_watch_keys(state))
    for target in targets:
        leg = target.leg
        keys += watch_service(leg.service), watch_connect(leg.service)
        named = pb.Target(
            id=leg.id, service=leg.service, subset=leg.subset, datacenter=leg.datacenter, trust_domain=domain
        )
        outside = route_via_gateway(state, named)
        instances = outside[1] if outside else endpoints(state, leg.service, subset_of(target))
        choice = message.targets.add(sni=target_sni(domain, leg.id))
        dialable = list(filter(is_dialable, instances.endpoints))
        has_healthy = any(endpoint.healthy for endpoint in dialable)
        for endpoint in dialable:
            is_choice = endpoint.healthy if has_healthy else endpoint.is_unknown
            if is_choice or not is_stale:
                by_sni[endpoint.sni or instance_sni(domain, endpoint.instance_key)] = endpoint
            if is_choice and len(choice.hops) < CHOICES_MAX:
                choice.hops.add(address=endpoint.address, port=endpoint.port, healthy=endpoint.healthy)
    for sni, endpoint in sorted(by_sni.items()):
        message.routes.add(sni=sni, address=endpoint.address, port=endpoint.port)
    return state.read(pb.Resource(sni_routes=message), *keys)


def _can_close_listener(state: State, row: Service) -> bool:
    """Whether this gateway replica is draining while another replica is healthy. Such a replica closes its
    outside listener at once, so that a load balancer cannot send callers back to it."""
    is_draining = (row.node, SERVICE_MAINTENANCE + row.id) in state[CHECKS]
    return is_draining and any(listener.healthy for listener in outside_listeners(state).rows)


def _compile_gateway(state: State, row: Service) -> pb.MeshGateway:
    gateway = pb.MeshGateway()
    if (wan := row.tagged_addresses.get("wan")) and not _can_close_listener(state, row):
        settings = read_proxy(row.proxy.config_json if row.proxy else b"", "Proxy.Config", is_gateway=True)
        node = state[NODES].get((row.node,))
        gateway.outside_address = (
            settings.wan_bind_address or listener_address(row, node.address if node else "")[0]
        )
        gateway.outside_port = settings.wan_bind_port or wan.port
    for peering in established_peers(state):
        theirs = state[PEER_GATEWAYS].get((peering.name,))
        gateway.peers.add(
            name=peering.name,
            sni_suffix=cluster_sni(peering.trust_domain),
            gateways=theirs.decode().gateways if theirs else (),
        )
    return gateway


def stream_routes(state: State) -> Read[pb.MeshGateway]:
    """Returns only the routes of peering streams: to our servers (`servers`), and to peers' (`tunnels`)."""
    gateway = pb.MeshGateway()
    if not (peers_through_gateways(state) and state.cluster):
        return state.read(gateway, WATCH_MESH_ENTRY)
    gateway.servers.sni = server_name(state.cluster.datacenter).lower()
    for row in server_rows(state):
        port = row.meta.get(PEERING_META, "")
        entry = read_service(state, row.node, row.id).rows
        if entry and port.isdecimal():
            address = row.address or entry.node.address
            gateway.servers.hops.add(address=address, port=int(port), healthy=entry.status != CRITICAL)
    links = (link for link in (*state[PEER_LINKS].values(), *state[DELETED_LINKS].values()) if link.dials)
    addresses = {address for link in links if link.may_connect for address in link.all_addresses}
    for address in sorted(addresses | {row.address for row in state[TOKEN_ADDRESSES].values()}):
        hop = pb.GatewayAddress(address=host_of(address), port=port_of(address), healthy=True)
        gateway.tunnels.add(sni=tunnel_name(address), hops=[hop])
    keys = WATCH_MESH_ENTRY, WATCH_PEER_LINKS, WATCH_TOKEN_ADDRESSES, watch_service(SERVER_SERVICE)
    return state.read(gateway, *keys)
