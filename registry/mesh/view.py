"""A proxy's configuration for display, with the origin of each part and the health of each instance."""

from collections.abc import Callable
from dataclasses import dataclass, field

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.features import SIDECAR_FEATURES

from ..catalog.state import State, WatchKey
from ..catalog.tables.config_entries import get_config
from ..catalog.tables.services import (
    GATEWAY_KINDS,
    SERVICES_BY_CONNECT,
    SERVICES_BY_NAME,
    Service,
    watch_service,
)
from ..errors import NotFound
from .compile import ProxyCompiler
from .endpoints import EndpointHealth, endpoint_health, endpoints, health_of_entries, subset_of
from .gateway_addresses import WATCH_MESH_GATEWAYS
from .gateways.egress_links import (
    EgressLink,
    find_egress_link,
    has_healthy_endpoint,
    link_watch_keys,
    replicas_of,
)
from .gateways.roles import as_proxy
from .origins import Origins, add_imported_origins, denial_origins, inbound_origins, outbound_origins
from .outbound import Caller
from .peer_reachability import ExportStatus, PeerTargetStatus, explain_exports, explain_peer_targets
from .settings import UpstreamSettings


@dataclass(frozen=True, slots=True)
class View:
    """One proxy's configuration, annotated for display. `others` lists all the service's proxies."""

    instance_key: str
    others: tuple[str, ...]
    resources: dict[str, pb.Resource]
    origins: Origins
    endpoint_health: dict[str, list[EndpointHealth]]  # the health of each instance, by target id
    keys: frozenset[WatchKey]  # the watch keys of everything that the view depends on
    peer_targets: dict[str, list[PeerTargetStatus]] = field(default_factory=dict)  # by upstream
    exports: list[ExportStatus] = field(default_factory=list)  # whether each peer can call the service


def build_view(
    state: State,
    compiler: ProxyCompiler,
    service: str,
    instance: str = "",
    reads: Callable[[str], bool] = lambda _node: True,
) -> View:
    """Returns the annotated configuration of one of the service's proxies. Raises NotFound. `instance` is the
    id of an instance or of its proxy; "" selects the first. A node is ignored if `reads(node)` is False. A
    gateway is its own proxy. For a service outside the mesh, its egress gateway is the proxy."""
    rows = (row for row in _proxy_rows(state, service) if reads(row.node))
    proxies = [(row, row.proxy) for row in rows if row.proxy]
    wanted = [pair for pair in proxies if instance in ("", pair[0].id, pair[1].destination_service_id)]
    if not wanted:
        raise NotFound(_no_proxy_reason(state, service, instance, reads))
    row, proxy = wanted[0]
    result = View(
        row.instance_key,
        tuple(proxy_row.instance_key for proxy_row, _ in proxies),
        compiler.resources(state, row.instance_key),
        inbound_origins(state, service),
        {},
        compiler.watch_keys(state, row.instance_key)
        | {WATCH_MESH_GATEWAYS, watch_service(service), *link_watch_keys(state)},
    )
    intentions = result.resources["intentions"].intentions
    if proxy.destination_service != service:
        gateway = result.resources["terminating-gateway"]
        only = result.resources["terminating-gateway"] = _filter_to_service(gateway, service)
        intentions = next(
            (linked.intentions for linked in only.terminating_gateway.services), pb.Intentions()
        )
    result.origins.update(denial_origins(intentions, service))
    if state.cluster:
        proxy = compiler.effective_proxy(state, row.instance_key, proxy)
        peers = compiler.peers(state)
        if peers:
            result.exports.extend(explain_exports(state, service, peers, _has_instance(state, service)))
        caller = Caller(state, state.cluster, row.instance_key, proxy, peers, SIDECAR_FEATURES)
        _annotate_upstreams(result, compiler, caller)
    return result


def _proxy_rows(state: State, service: str) -> list[Service]:
    gateways = [row for row in state[SERVICES_BY_NAME].prefix((service,)) if row.is_gateway]
    if not gateways and (link := find_egress_link(state, service)):
        gateways = [replica.service for replica in replicas_of(state, link)]
    return [*state[SERVICES_BY_CONNECT].prefix((service,))] or [
        as_proxy(state, gateway) for gateway in gateways
    ]


def _no_proxy_reason(state: State, service: str, instance: str, reads: Callable[[str], bool]) -> str:
    name = repr(service[:128])
    replica = f"replica {instance[:128]!r}" if instance else "replica"
    if link := find_egress_link(state, service):
        mend = f"run `weft gateway egress --service {link.gateway}`"
        return f"egress gateway {link.gateway} of service {name} has no {replica}; {mend}"
    if any(get_config(state, kind, service) for kind in GATEWAY_KINDS):
        return f"gateway {name} has no {replica}; start one with `weft gateway`"
    which = f"instance {instance[:128]!r} of service" if instance else "service"
    if not any(
        instance in ("", row.id) and reads(row.node) for row in state[SERVICES_BY_NAME].prefix((service,))
    ):
        return f"{which} {name} is not registered, or the token may not read its node"
    or_link = "" if instance else ", or list it in a terminating-gateway entry"
    return f"{which} {name} has no sidecar; register it with Connect.SidecarService{or_link}"


def _filter_to_service(egress: pb.Resource, service: str) -> pb.Resource:
    gateway = egress.terminating_gateway
    services = [linked for linked in gateway.services if linked.target.service == service]
    filtered = pb.TerminatingGateway(allow_list=gateway.allow_list, services=services)
    return pb.Resource(name=egress.name, terminating_gateway=filtered)


def _has_instance(state: State, service: str) -> bool:
    if link := find_egress_link(state, service):
        return any(not health.out for health in _replica_health(state, link, service, ""))
    return any(endpoint.healthy or endpoint.is_unknown for endpoint in endpoints(state, service).endpoints)


def _replica_health(state: State, link: EgressLink, service: str, subset: str) -> list[EndpointHealth]:
    """Returns the health of the egress gateway's replicas, which callers see as the service's instances."""
    is_well = has_healthy_endpoint(state, service, subset)
    behind = "" if is_well else f"{service} has no healthy instance behind it"
    return [
        health._replace(out=health.out or behind)
        for health in health_of_entries(state, replicas_of(state, link))
    ]


def _annotate_upstreams(result: View, compiler: ProxyCompiler, caller: Caller) -> None:
    state = caller.state
    settings = UpstreamSettings(caller.state, caller.proxy)
    for upstream, linked in compiler.outbound.fit_to_budget(caller, settings).upstreams:
        name = upstream.destination
        if not upstream.destination_peer:
            result.origins.update(outbound_origins(state, caller.proxy, linked.chain))
        if paths := explain_peer_targets(caller, name, linked, settings):
            result.peer_targets[name] = paths
            add_imported_origins(result.origins, state, caller.proxy, name, linked)
        for target_id, target in linked.chain.targets.items():
            leg = target.leg
            if leg.datacenter == caller.cluster.datacenter:
                result.endpoint_health[target_id] = endpoint_health(state, leg.service, subset_of(target))
                if link := find_egress_link(state, leg.service):
                    result.endpoint_health[target_id] = _replica_health(state, link, leg.service, leg.subset)
                    result.origins[f"target/{target_id}"].append(f"terminating-gateway/{link.gateway}")
