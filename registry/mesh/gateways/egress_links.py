"""Finds the egress gateway of a service outside the mesh, and points the service's callers at it."""

from functools import lru_cache
from typing import NamedTuple, cast

from weft.identity.spiffe import SpiffeId
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.peers import instance_sni
from weft.protocol.ports import without_port

from ...catalog.health import ServiceEntry, read_service_nodes
from ...catalog.rules import NAME
from ...catalog.servers import SERVER_SERVICE
from ...catalog.state import Read, State, WatchKey
from ...catalog.tables.config_entries import CONFIG_ENTRIES, get_config, watch_config_kind
from ...catalog.tables.services import (
    SERVICES,
    SERVICES_BY_CONNECT,
    SERVICES_BY_NAME,
    TERMINATING_GATEWAY,
    WATCH_SERVICES,
    get_instance,
    watch_connect,
    watch_kind,
    watch_service,
)
from ...config_entries.kinds import decode_entry
from ...config_entries.routing import ServiceResolver
from ...config_entries.terminating_gateway import LinkedService, TerminatingGateway
from ..endpoints import ALL_INSTANCES, build_endpoints
from .plan import is_dialable

ANY = "*"
WATCH_LINKS = watch_config_kind(TerminatingGateway.KIND)


class EgressLink(NamedTuple):
    """A service that a terminating-gateway entry links, with the name of that gateway."""

    gateway: str
    service: LinkedService


def _all_links(state: State) -> dict[str, EgressLink]:
    bodies = tuple(row.body for row in state[CONFIG_ENTRIES].prefix((TerminatingGateway.KIND,)))
    return _index_by_service(bodies)


@lru_cache(8)
def _index_by_service(bodies: tuple[bytes, ...]) -> dict[str, EgressLink]:
    """Maps each service to its egress gateway. If two gateways list a service, the first by name wins."""
    entries = (cast(TerminatingGateway, decode_entry(body)) for body in reversed(bodies))
    return {service.name: EgressLink(entry.name, service) for entry in entries for service in entry.services}


def find_egress_link(state: State, service: str) -> EgressLink | None:
    """Returns the service's link to an egress gateway, if any. A service with sidecars never has one, so that
    a terminating-gateway entry cannot bypass those sidecars."""
    links = _all_links(state)
    if not links or any(state[SERVICES_BY_CONNECT].prefix((service,))):
        return None
    if service in links:
        return links[service]
    is_plain = any(not row.kind for row in state[SERVICES_BY_NAME].prefix((service,)))
    return links.get(ANY) if is_plain and service != SERVER_SERVICE and NAME.fullmatch(service) else None


def link_watch_keys(state: State) -> tuple[WatchKey, ...]:
    """Returns the watch keys for egress gateways. The caller must watch the linked service separately."""
    return (WATCH_LINKS, watch_kind(TERMINATING_GATEWAY)) if _all_links(state) else (WATCH_LINKS,)


def linked_services(state: State, gateway: str) -> Read[dict[str, LinkedService]]:
    names = {name for name, link in _all_links(state).items() if link.gateway == gateway}
    keys = [WATCH_LINKS]
    if ANY in names:
        names = (names | {row.name for row in state[SERVICES].values() if not row.kind}) - {ANY}
        keys.append(WATCH_SERVICES)
    links = ((name, find_egress_link(state, name)) for name in sorted(names))
    ours = {name: link.service for name, link in links if link and link.gateway == gateway}
    return state.read(ours, *keys, *map(watch_connect, names), *map(watch_service, ours))


def linked_sni(target: pb.Target, gateway_key: str) -> str:
    """Returns the SNI that names one target at one replica of an egress gateway.
    A mesh gateway picks the replica by this name, and the replica picks the target."""
    return instance_sni(target.trust_domain, f"{gateway_key}\0{without_port(target.id)}")


def external_endpoints(state: State, service: str, subset: str, port: str = "") -> list[pb.Endpoint]:
    """Returns the endpoints that an egress gateway dials for an external service.

    The gateway cannot probe them. So an endpoint of unknown health counts as healthy only if there is no
    healthy one and no fail-over.
    """
    resolver = get_config(state, ServiceResolver.KIND, service)
    wanted = (
        resolver.subsets.get(subset, ALL_INSTANCES)
        if isinstance(resolver, ServiceResolver)
        else ALL_INSTANCES
    )
    entries = (entry for entry in read_service_nodes(state, service).rows if not entry.service.kind)
    endpoints = build_endpoints(state, entries, wanted).endpoints
    if port:
        for endpoint in endpoints:
            row = get_instance(state, endpoint.instance_key)
            endpoint.port = dict(row.ports if row else ()).get(port, 0)
    dialable = list(filter(is_dialable, endpoints))
    can_fail_over = isinstance(resolver, ServiceResolver) and bool(resolver.failover)
    is_last_resort = not (can_fail_over or any(endpoint.healthy for endpoint in dialable))
    for endpoint in dialable:
        endpoint.healthy = endpoint.healthy or (endpoint.is_unknown and is_last_resort)
        endpoint.is_unknown = False
    return dialable


def has_healthy_endpoint(state: State, service: str, subset: str) -> bool:
    return any(endpoint.healthy for endpoint in external_endpoints(state, service, subset))


def replicas_of(state: State, link: EgressLink) -> list[ServiceEntry]:
    return [
        row for row in read_service_nodes(state, link.gateway).rows if row.service.kind == TERMINATING_GATEWAY
    ]


def route_via_gateway(state: State, target: pb.Target) -> tuple[pb.Target, pb.Endpoints] | None:
    """Returns the target redirected to its egress gateway, with the gateway's replicas as endpoints.
    Returns None if the service has no egress gateway. The replicas count as unhealthy while no instance
    behind them is healthy, so that callers fail over."""
    is_ours = not target.peer and state.cluster is not None and target.datacenter == state.cluster.datacenter
    link = find_egress_link(state, target.service) if is_ours else None
    if link is None:
        return None
    redirected = pb.Target()
    redirected.CopyFrom(target)
    redirected.spiffe_id = SpiffeId(target.trust_domain, target.datacenter, link.gateway).uri
    replicas = build_endpoints(state, replicas_of(state, link))
    well = [
        endpoint for endpoint in external_endpoints(state, target.service, target.subset) if endpoint.healthy
    ]
    for endpoint in replicas.endpoints:
        endpoint.sni = linked_sni(target, endpoint.instance_key)
        endpoint.healthy = endpoint.healthy and bool(well)
        endpoint.is_unknown = endpoint.is_unknown and bool(well)
        endpoint.ports.extend(sorted({port for outside in well for port in outside.ports}))
    return redirected, replicas
