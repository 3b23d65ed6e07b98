"""Compiles the services that this cluster exports to a peer.

The peer gets compiled routes, not config entries, because the service names in our config entries mean
nothing there. An export lists only our own instances, and only for services that the peer may see.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache, partial
from typing import cast

from weft.pb.catalog.v1 import state_pb2
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.peering.v1.exports_pb2 import ExportedGateways, ExportedService, Instance
from weft.protocol.ports import split_port
from weft.proxy_rules.values import Unusable

from ..catalog.health import ServiceEntry, read_connect_nodes, read_service_nodes
from ..catalog.own_name import MARK, is_supervised_sidecar
from ..catalog.proxy_config import NO_CONFIG
from ..catalog.rules import NAME
from ..catalog.servers import SERVER_SERVICE
from ..catalog.state import Cluster, Read, State, WatchKey
from ..catalog.tables.config_entries import CONFIG_ENTRIES, get_config, watch_config_entry
from ..catalog.tables.nodes import node_to_pb
from ..catalog.tables.services import SERVICES, WATCH_SERVICES, service_to_pb, watch_connect, watch_service
from ..catalog.tables.virtual_addresses import is_dialed_directly
from ..catalog.tags import are_long_tags, drop_long_tags
from ..config_entries.kinds import decode_entry
from ..config_entries.mesh_wide import ExportedServices
from ..config_entries.sameness import SamenessGroup
from ..discovery_chain.chain import Chain, ResolverNode, Target, TargetRef
from ..discovery_chain.compile import compile_chain
from ..intentions.groups import WATCH_GROUPS
from .endpoints import endpoints, subset_of
from .gateway_addresses import outside_listeners
from .gateways.egress_links import link_watch_keys, route_via_gateway
from .import_rules import NOT_EXPORTED
from .likenesses import filter_digest_of
from .matching import PROTOCOLS
from .ports import default_port_of, has_named_port, ports_of, routes_for_port
from .routes import DEFAULT, compile_routes, default_target, set_splits
from .targets import compile_target

ANY = "*"
_ENTRY = ExportedServices.KIND, ExportedServices.ONLY_NAME


def sameness_groups(state: State) -> list[SamenessGroup]:
    return [cast(SamenessGroup, row.entry) for row in state[CONFIG_ENTRIES].prefix((SamenessGroup.KIND,))]


def export_watch_keys() -> tuple[WatchKey, ...]:
    return watch_config_entry(*_ENTRY), WATCH_GROUPS


def consumers(state: State) -> Mapping[str, frozenset[str]]:
    """Maps a service's name, or `*`, to the peers that may see the service."""
    row = state[CONFIG_ENTRIES].get(_ENTRY)
    return (
        _consumers(row.body, tuple((group.name, group.peers) for group in sameness_groups(state)))
        if row
        else {}
    )


@lru_cache(8)
def _consumers(body: bytes, groups: tuple[tuple[str, tuple[str, ...]], ...]) -> dict[str, frozenset[str]]:
    members = dict(groups)
    by_service: dict[str, set[str]] = {}
    for service in cast(ExportedServices, decode_entry(body)).services:
        peers = by_service.setdefault(service.name, set())
        for consumer in service.consumers:
            peers.update((consumer.peer,) if consumer.peer else members.get(consumer.sameness_group, ()))
    return {name: frozenset(peers) for name, peers in by_service.items()}


def is_exported(state: State, peer: str, name: str) -> bool:
    """Whether the service is exported to the peer. The service need not have any instances."""
    by_service = consumers(state)
    return _is_exportable(name) and (peer in by_service.get(name, ()) or peer in by_service.get(ANY, ()))


def _is_exportable(name: str) -> bool:
    return name != SERVER_SERVICE and bool(NAME.fullmatch(name))


def exported_names(state: State, peer: str) -> Read[tuple[str, ...]]:
    """Returns the sorted names of the services exported to the peer.
    An export of `*` covers all our own services, but no imported services, proxies or gateways."""
    names = _configured_exports(state, peer)
    return state.read(tuple(filter(_is_exportable, names.rows)), *names.keys)


def _configured_exports(state: State, peer: str) -> Read[list[str]]:
    names = {name for name, peers in consumers(state).items() if peer in peers}
    if ANY not in names:
        return state.read(sorted(names), *export_watch_keys())
    own = {row.connects_to if row.kind else row.name for row in state[SERVICES].values()}
    exported = sorted(names - {ANY} | own - {"", SERVER_SERVICE})
    return state.read(exported, *export_watch_keys(), WATCH_SERVICES)


def export_service(state: State, peer: str, name: str) -> Read[ExportedService]:
    """Builds the service's routes, targets and instances for the peer. If not exported, only its name."""
    export = ExportedService(name=name)
    cluster = state.cluster
    if cluster is None or not is_exported(state, peer, name):
        return state.read(export, *export_watch_keys())
    chain = _compile_chain(state, cluster, name)
    visible = {
        key: target
        for key, target in chain.targets.items()
        if not _hidden_reason(state, cluster, peer, target.leg)
    }
    for target in visible.values():
        added = export.targets.add(
            target=_export_target(cluster, target, chain),
            endpoints=endpoints(state, target.leg.service, subset_of(target)),
            ports=ports_of(state, target.leg.service),
        )
        added.endpoints.has_stand_ins = not is_dialed_directly(state, target.leg.service)
        added.endpoints.filter_digest = filter_digest_of(subset_of(target))
        if outside := route_via_gateway(state, added.target):
            added.target.CopyFrom(outside[0])
            added.endpoints.CopyFrom(outside[1])
        added.target.failover[:] = [target_id for target_id in added.target.failover if target_id in visible]
    _add_routes(export, cluster, chain, visible, default_port_of(ports_of(state, name)))
    export.instances.extend(map(_export_instance, _exportable_instances(state, name)))
    export.sameness_groups.extend(
        group.name for group in sameness_groups(state) if peer in group.peers and group.covers(name)
    )
    services = sorted({name, *(target.leg.service for target in visible.values())})
    return state.read(
        export,
        *export_watch_keys(),
        *(watch_config_entry(*key) for key in sorted(chain.reads)),
        *link_watch_keys(state),
        *map(watch_service, services),
        *map(watch_connect, services),
    )


def exported_targets(state: State, peers: Sequence[str], name: str) -> Read[tuple[Target, ...]]:
    """Returns the service's targets that are exported to any of `peers`. Reads no instances."""
    cluster = state.cluster
    assert cluster is not None
    chain = _compile_chain(state, cluster, name)
    targets = chain.targets.values()
    visible = (
        target
        for target in targets
        if not all(_hidden_reason(state, cluster, to, target.leg) for to in peers)
    )
    return state.read(
        tuple(visible), *export_watch_keys(), *(watch_config_entry(*key) for key in chain.reads)
    )


def _compile_chain(state: State, cluster: Cluster, name: str) -> Chain:
    """Compiles the discovery chain, without the default sameness group's fail-over to peers."""
    groups = [replace(group, default_for_failover=False) for group in sameness_groups(state)]
    return compile_chain(name, cluster.datacenter, partial(get_config, state), groups=groups)


def _local_group_member(chain: Chain, target_id: str, visible: Mapping[str, Target]) -> str:
    """If `target_id` redirects to a sameness group, returns its first `visible` member, else `target_id`."""
    node = chain.nodes[f"resolver:{target_id}"]
    members = node.failover if isinstance(node, ResolverNode) and node.group else ()
    return next((candidate for candidate in (target_id, *members) if candidate in visible), target_id)


def _hidden_reason(state: State, cluster: Cluster, peer: str, leg: TargetRef) -> str:
    if leg.peer or leg.datacenter != cluster.datacenter:
        return "only this cluster's own instances are exported"
    return (
        "" if is_exported(state, peer, leg.service) else f"add {leg.service} to exported-services for {peer}"
    )


def _export_target(cluster: Cluster, target: Target, chain: Chain) -> pb.Target:
    """Builds an exported target from the service-resolver alone.
    The importing cluster sets its own limits, outlier detection and health checks."""
    message = compile_target(cluster, target, chain, NO_CONFIG, None)
    message.ClearField("ejection")
    return message


def _add_routes(
    export: ExportedService, cluster: Cluster, chain: Chain, visible: Mapping[str, Target], default_port: str
) -> None:
    """Adds the chain's routes to `export`, with only the `visible` targets.
    A route left without targets stays and fails its requests, so that they do not reach another service."""
    nowhere = Target(TargetRef(chain.service, NOT_EXPORTED, cluster.datacenter), None)
    try:
        routes = compile_routes(chain)
    except Unusable:  # the routes exceed a proxy's budget
        routes = [pb.Route(name=DEFAULT)]
    for route in routes:
        for split in route.splits:
            split.target = _local_group_member(chain, split.target, visible)
        shares = [(float(split.weight), split) for split in route.splits if split.target in visible]
        mirrors = [mirror for mirror in route.mirrors if mirror.target in visible]
        if not shares:  # the route's edits were meant for a hidden service
            route.ClearField("request_headers")
            route.ClearField("response_headers")
            route.ClearField("prefix_rewrite")
        set_splits(route, shares or [(1.0, pb.Split(target=nowhere.leg.id))])
        route.ClearField("mirrors")
        route.mirrors.extend(mirrors)
    if any(map(has_named_port, routes)):
        export.port_routes.extend(routes)
        routes = _without_ports(routes, default_port, nowhere.leg.id)
    export.routes.extend(routes)
    if any(route.splits[0].target == nowhere.leg.id for route in (*export.routes, *export.port_routes)):
        export.targets.add(target=_export_target(cluster, nowhere, chain))
    export.protocol = PROTOCOLS[chain.protocol]
    export.default_target = default_target(export.routes)


def _without_ports(routes: Sequence[pb.Route], default_port: str, nowhere: str) -> list[pb.Route]:
    """Returns the default port's routes, for a peer that does not support named ports.

    A route to a named port gets the target `nowhere` instead, so its calls fail.
    """
    plain = routes_for_port(routes, "", default_port)
    for route in plain:
        if split_port(route.splits[0].target)[1]:
            set_splits(route, [(1.0, pb.Split(target=nowhere))])
            route.ClearField("mirrors")
    return plain


def _exportable_instances(state: State, name: str) -> Iterator[ServiceEntry]:
    yield from (row for row in read_service_nodes(state, name).rows if not row.service.kind)
    yield from (row for row in read_connect_nodes(state, name).rows if row.service.kind)


def _export_instance(entry: ServiceEntry) -> Instance:
    """Converts an instance for export. Omits upstreams, and check definitions and output (maybe secret)."""
    instance = Instance(node=node_to_pb(entry.node), service=service_to_pb(entry.service))
    instance.node.ClearField("indexes")
    instance.service.ClearField("indexes")
    instance.service.ClearField("socket_path")
    if proxy := entry.service.proxy:
        instance.service.proxy.CopyFrom(
            state_pb2.Proxy(
                destination_service=proxy.destination_service,
                destination_service_id=proxy.destination_service_id,
                config_json=MARK if is_supervised_sidecar(entry.service) else b"",
            )
        )
    for check in entry.checks:
        instance.checks.add(
            node=check.node,
            id=check.id,
            name=check.name,
            status=check.status,
            service_id=check.service_id,
            service_name=check.service_name,
            # Long tags are not repeated on each check. The importing cluster copies them from the service.
            service_tags=() if are_long_tags(check.service_tags) else check.service_tags,
            type=check.type,
        )
    return instance


def strip_long_tags(export: ExportedService) -> None:
    """Drops long tags, to shrink an export. Subsets are already resolved, so routing is unaffected."""
    for instance in export.instances:
        if are_long_tags(instance.service.tags):
            instance.service.tags[:] = drop_long_tags(instance.service.tags)


def export_problems(state: State, peer: str) -> list[str]:
    cluster = state.cluster
    if cluster is None:
        return []
    names = _configured_exports(state, peer).rows
    return [line for name in names for line in _service_problems(state, cluster, peer, name)]


def _service_problems(state: State, cluster: Cluster, peer: str, name: str) -> Iterator[str]:
    if name == SERVER_SERVICE:
        yield f"{name}: the servers are never exported; remove it from exported-services"
    elif not _is_exportable(name):
        yield f"{name!r}: only names of letters, digits, '.', '-' and '_' are exported"
    else:
        for target in _compile_chain(state, cluster, name).targets.values():
            if why := _hidden_reason(state, cluster, peer, target.leg):
                yield f"{name}: target {target.leg.id} is left out; {why}"


def export_gateways(state: State) -> Read[ExportedGateways]:
    listeners = outside_listeners(state)
    return state.read(ExportedGateways(gateways=listeners.rows), *listeners.keys)
