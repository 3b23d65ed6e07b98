"""A proxy's upstreams, with the targets and endpoints that they lead to, here and in peers."""

from collections.abc import Callable, Hashable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import product
from typing import NamedTuple

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.features import PEER_CHECKS, ROWS, SHEDDING
from weft.protocol.instance_names import with_instance
from weft.protocol.peers import qualified
from weft.protocol.ports import with_port, without_port
from weft.protocol.transparent import TRANSPARENT
from weft.proxy_rules.budget import IMPORTS_BUDGET, PROXY_BUDGET
from weft.proxy_rules.targets import EJECTION_OFF

from ..catalog.state import Cluster, State, WatchKey
from ..catalog.tables.checks import CHECKS_BY_SERVICE, check_from_pb, checks_of
from ..catalog.tables.config_entries import CONFIG_ENTRIES, get_config, watch_config_entry
from ..catalog.tables.imported_services import IMPORTED_SERVICES, watch_imported
from ..catalog.tables.intentions import INTENTION_DEFAULTS, INTENTIONS, WILDCARD, watch_intention_destination
from ..catalog.tables.nodes import NODES
from ..catalog.tables.peer_gateways import PEER_GATEWAYS, WATCH_PEER_GATEWAYS
from ..catalog.tables.peer_health import WATCH_PEER_HEALTH, health_of
from ..catalog.tables.services import (
    SERVICES,
    SERVICES_BY_NAME,
    SERVICES_WITH_PORTS,
    Proxy,
    Service,
    Upstream,
    bind_address,
    service_from_pb,
    watch_connect,
    watch_service,
)
from ..catalog.tables.virtual_addresses import ADDRESSES, is_dialed_directly
from ..config_entries.mesh_wide import Mesh
from ..config_entries.routing import ServiceResolver, Subset
from ..config_entries.service_defaults import ProxyDefaults, ServiceDefaults, UpstreamConfig
from ..discovery_chain.chain import Chain, Target
from ..discovery_chain.compile import compile_chain, instance_chain, peer_chain
from ..intentions.groups import WATCH_GROUPS
from ..intentions.match import WATCH_DEFAULTS
from .absence import has_failed
from .endpoints import endpoints, has_instance, subset_of
from .exports import sameness_groups
from .gateway_addresses import WATCH_MESH_GATEWAYS
from .gateways.egress_links import link_watch_keys, route_via_gateway
from .imports import decode_import, imported_endpoints, path_to_peer
from .likenesses import filter_digest_of, with_likenesses
from .linking import LinkedChain, PeerTarget, link_chain
from .memo import Memo, versioned_resource
from .peer_denials import UNRESTRICTED, PeerAccess, peer_access
from .peer_trust import NO_PEERS, Peers
from .peer_ways import MIRROR, ways_to_peers
from .ports import (
    NO_PORTS,
    Ports,
    default_port_of,
    endpoints_for_port,
    parse_upstream_name,
    ports_of,
    target_for_port,
)
from .routes import default_target
from .settings import UpstreamSettings, gateway_mode
from .size_limits import UpstreamCost, spare_bytes, upstreams_over_budget
from .targets import compile_target, imported_target
from .tcp_streams import has_http_rules
from .transparent import original_destinations

_TARGET_BYTES = 256  # estimated size of a target without its fail-over list
_SNI_BYTES = 128  # estimated size of the SNI that we add to an imported endpoint
_OUTBOUND_FEATURES = frozenset((PEER_CHECKS, ROWS, SHEDDING))


@dataclass(frozen=True, slots=True)
class Caller:
    """The proxy whose upstreams are being compiled."""

    state: State
    cluster: Cluster
    instance_key: str
    proxy: Proxy
    peers: Peers
    features: frozenset[str]


class Fitted(NamedTuple):
    """The upstreams that fit a proxy's size budget. `left_out` has a message for each of the others."""

    upstreams: list[tuple[Upstream, LinkedChain]]
    left_out: list[str]
    spare_bytes: int  # by how much endpoints may grow before something is left out; negative if something is


class Selection(NamedTuple):
    """Selects the instances of a target in this cluster. With `port`, only those with that named port."""

    target_id: str
    service: str
    subset: Subset
    port: str = ""
    has_stand_ins: bool | None = None  # None: the proxy follows no rows, and gets no likenesses


class Outbound(NamedTuple):
    """The compiled resources for a proxy's upstreams, and messages about what was left out.

    `endpoints` maps each local endpoints resource to the instances that it selects, its size in bytes, and
    the upstreams that use it.
    """

    resources: dict[str, pb.Resource]
    left_out: list[str]
    spare_bytes: int
    endpoints: dict[str, tuple[Selection, int, list[str]]]


class OutboundCompiler:
    def __init__(self, memo: Memo, default_allow: bool, endpoints_memo: Memo | None = None) -> None:
        self._default_allow = default_allow
        self._memo = memo
        self._endpoints_memo = endpoints_memo or memo

    def resources(self, caller: Caller) -> Outbound:
        """Compiles the upstream, target and endpoints resources of a proxy.

        The result is cached, and the instances of a service usually share it.
        """

        def make() -> Outbound:
            settings = UpstreamSettings(caller.state, caller.proxy)
            fitted = self._fitted(caller)
            result = Outbound({}, [*fitted.left_out, *_lost_ways(fitted)], fitted.spare_bytes, {})
            resources = self._iter_resources(caller, settings, fitted, result)
            result.resources.update((resource.name, resource) for resource in resources)
            return result

        return self._cache_per_caller("resources", caller, make)

    def upstreams(self, caller: Caller) -> list[pb.Resource]:
        """Compiles only the upstream resources, without their targets and endpoints."""
        return [self._upstream(caller, *fitting) for fitting in self._fitted(caller).upstreams]

    def _fitted(self, caller: Caller) -> Fitted:
        return self._cache_per_caller(
            "fitted", caller, lambda: self.fit_to_budget(caller, UpstreamSettings(caller.state, caller.proxy))
        )

    def _cache_per_caller[T](self, name: str, caller: Caller, make: Callable[[], T]) -> T:
        key = (name, *_cache_key(caller.proxy), caller.features & _OUTBOUND_FEATURES)
        return self._cache_per_state(caller.state, key, make)

    def _cache_per_state[T](self, state: State, key: Hashable, make: Callable[[], T]) -> T:
        return self._memo.get("of this state", "", (state,), Memo).get("", key, (), make)

    def select_endpoints(self, state: State, selection: Selection) -> tuple[pb.Resource, int]:
        """Returns the selected instances as an endpoints resource, and the resource's size in bytes.

        The size counts towards the proxy's size budget, and is measured before filtering by port.
        """
        target_id, service, subset, port, has_stand_ins = selection
        memo = self._endpoints_memo
        whole = memo.resource(
            f"endpoints/{target_id}",
            subset,
            _cache_inputs(state, service),
            lambda: pb.Resource(endpoints=endpoints(state, service, subset)),
        )
        size_bytes = memo.size(whole)
        if has_stand_ins is None:
            return self._filter_by_port(whole, port), size_bytes

        def is_critical(row: Service) -> bool:
            return has_failed(checks_of(state, row))

        def make() -> pb.Resource:
            rows = state[SERVICES_BY_NAME].prefix((service,))
            listed = self._filter_by_port(whole, port).endpoints
            return with_likenesses(
                listed, rows, is_critical, has_stand_ins=has_stand_ins, filter_digest=filter_digest_of(subset)
            )

        of = ("rows", subset, has_stand_ins)
        return memo.resource(with_port(whole.name, port), of, (whole,), make), size_bytes

    def _iter_resources(
        self, caller: Caller, upstreams: UpstreamSettings, fitted: Fitted, result: Outbound
    ) -> Iterator[pb.Resource]:
        """Yields the resources for upstreams, targets and endpoints.
        A target that several upstreams share appears once, with the first upstream's settings."""
        here: dict[tuple[str, str], tuple[Target, LinkedChain, str]] = {}
        in_peers: dict[tuple[str, str], tuple[PeerTarget, LinkedChain, str]] = {}
        users: dict[tuple[str, str], list[str]] = {}
        for upstream, linked in fitted.upstreams:
            name = upstream.host
            yield self._upstream(caller, upstream, linked)
            for (key, target), port in product(linked.chain.targets.items(), linked.leads_to):
                users.setdefault((key, port), []).append(upstream.name)
                previous = here.get((key, port))
                if not target.leg.peer and (
                    previous is None or f"resolver:{key}" not in previous[1].chain.nodes
                ):
                    here[key, port] = (target, linked, previous[2] if previous else with_port(name, port))
            for (key, remote), port in product(linked.peer_targets.items(), linked.leads_to):
                if (key, port) not in in_peers or _failover_count(remote) > _failover_count(
                    in_peers[key, port][0]
                ):
                    in_peers[key, port] = (remote, linked, with_port(name, port))
        for (key, port), (target, linked, name) in here.items():
            local_settings = upstreams.resolve(name, target.leg.service)
            resource = self._local_target(caller, target, port, linked, local_settings)
            if not target.leg.instance_id and (outside := route_via_gateway(caller.state, resource.target)):
                yield versioned_resource(resource.name, pb.Resource(target=outside[0]))
                instances = versioned_resource(f"endpoints/{key}", pb.Resource(endpoints=outside[1]))
            else:
                yield resource
                if target.leg.datacenter == caller.cluster.datacenter:
                    selection = Selection(key, target.leg.service, subset_of(target), port)
                    if ROWS in caller.features:
                        has_stand_ins = not is_dialed_directly(caller.state, target.leg.service)
                        selection = selection._replace(has_stand_ins=has_stand_ins)
                    selected, size_bytes = self.select_endpoints(caller.state, selection)
                    result.endpoints[selected.name] = selection, size_bytes, users[key, port]
                    yield selected
                    continue
                instances = self._no_endpoints(target.leg.id)
            yield self._filter_by_port(instances, port)
        for (_, port), (remote, linked, name) in in_peers.items():
            leg = remote.target.leg
            settings = upstreams.resolve(name, qualified(leg.service, leg.peer))
            yield self._peer_target(caller, remote, port, linked, settings)
            imported = self._peer_endpoints(caller.state, remote, gateway_mode(settings))
            imported = self._filter_by_port(imported, port)
            yield self._with_imported_rows(caller, remote, imported) if ROWS in caller.features else imported

    def _upstream(self, caller: Caller, upstream: Upstream, linked: LinkedChain) -> pb.Resource:
        proxy = caller.proxy
        address = caller.state[ADDRESSES].get((upstream.host,)) if proxy.mode else None
        inputs = (caller.cluster, address, caller.state[CONFIG_ENTRIES], linked)
        protocol = self._listener_protocol(caller.state, upstream, linked)
        of = (upstream, protocol, proxy.mode, proxy.rest_json, _restricted_caller(caller, linked))
        make = partial(_compile_upstream, caller, upstream, linked, protocol)
        return self._memo.resource(f"upstream/{upstream.name}", of, inputs, make)

    def _with_imported_rows(self, caller: Caller, remote: PeerTarget, imported: pb.Resource) -> pb.Resource:
        leg = remote.target.leg
        stored = caller.state[IMPORTED_SERVICES].get((leg.peer, leg.service))

        def make() -> pb.Resource:
            instances = stored.decode().instances if stored else ()
            rows = (service_from_pb(instance.service) for instance in instances)
            critical = {
                (instance.service.node, instance.service.id)
                for instance in instances
                if has_failed(map(check_from_pb, instance.checks))
            }
            told = remote.export.endpoints if remote.export else pb.Endpoints()
            return with_likenesses(
                imported.endpoints,
                rows,
                lambda row: (row.node, row.id) in critical,
                has_stand_ins=told.has_stand_ins,
                filter_digest=told.filter_digest,
            )

        return self._memo.resource(imported.name, "rows", (imported, stored), make)

    def _listener_protocol(self, state: State, row: Upstream, linked: LinkedChain) -> pb.Protocol.ValueType:
        """Returns the protocol of an upstream's local listener, which is normally the declared one.

        Without a declared protocol, an upstream that names one instance gets TCP, unless the port's HTTP
        rules would refuse that. A client that balances among instances itself needs their own handshakes and
        PINGs.
        """
        if linked.protocol or not row.destination_instance:
            return linked.protocol
        service = row.destination
        port = row.destination_port or default_port_of(linked.ports)
        inputs = (state[INTENTIONS], state[INTENTION_DEFAULTS], state[CONFIG_ENTRIES])
        make = partial(has_http_rules, state, service, port)
        needs_http = self._memo.get(f"http rules/{service}", port, inputs, make)
        return pb.PROTOCOL_UNSPECIFIED if needs_http else pb.PROTOCOL_TCP

    def _filter_by_port(self, instances: pb.Resource, port: str) -> pb.Resource:
        """Returns the endpoints that have the port."""
        if not port:
            return instances
        name = with_port(instances.name, port)
        return self._memo.resource(
            name, "", (instances,), lambda: endpoints_for_port(instances.endpoints, port)
        )

    def watch_keys(self, state: State, cluster: Cluster, proxy: Proxy) -> frozenset[WatchKey]:
        """The watch keys of the proxy's upstreams. Its own registration and defaults are not covered."""
        return self._cache_per_state(
            state, _cache_key(proxy), lambda: frozenset(self._iter_watch_keys(state, cluster, proxy))
        )

    def _iter_watch_keys(self, state: State, cluster: Cluster, proxy: Proxy) -> Iterator[WatchKey]:
        if proxy.upstreams:
            yield from (WATCH_GROUPS, *link_watch_keys(state))
        settings = UpstreamSettings(state, proxy)
        for upstream in proxy.upstreams:
            protocol = settings.resolve(upstream.name, upstream.destination).protocol
            chain = self._compile_chain(state, cluster, upstream, protocol)
            if not upstream.destination_peer:
                yield watch_service(chain.service)  # for its ports
            if upstream.destination_instance:
                yield from map(watch_intention_destination, (upstream.destination, WILDCARD))
            yield from (watch_config_entry(*entry) for entry in chain.reads)
            for service in chain.services:
                yield from (watch_connect(service), watch_service(service))
            for leg in chain.peer_targets:
                yield watch_imported(leg.peer, leg.service)
                yield from (WATCH_PEER_GATEWAYS, WATCH_MESH_GATEWAYS, WATCH_PEER_HEALTH)
            if chain.peer_targets and not upstream.destination_peer:
                yield from _access_watch_keys(chain)

    def fit_to_budget(self, caller: Caller, settings: UpstreamSettings) -> Fitted:
        """Compiles each upstream's routes, and returns the upstreams that fit the proxy's size limits.

        Drops peers' targets first, then whole upstreams.
        """
        rows = {upstream.name: upstream for upstream in caller.proxy.upstreams}
        linked = {
            name: self._compile_routes(caller, row, settings, caller.peers) for name, row in rows.items()
        }
        is_transparent = caller.proxy.mode == TRANSPARENT
        if is_transparent or ROWS in caller.features:
            whole = {
                name: link for name, link in linked.items() if is_transparent or name == without_port(name)
            }
            for name in sorted(_extra_port_upstreams(whole) - rows.keys()):
                rows[name] = self._memo.get("port", name, (), partial(parse_upstream_name, name))
                linked[name] = self._compile_routes(caller, rows[name], settings, caller.peers)
        demands = {name: self._upstream_cost(caller, name, chain) for name, chain in linked.items()}
        importing = {
            name: demand
            for name, demand in demands.items()
            if caller.peers and linked[name].chain.peer_targets
        }
        spare = min(spare_bytes(demands, PROXY_BUDGET), spare_bytes(importing, IMPORTS_BUDGET))
        if spare >= 0:
            return Fitted([(rows[name], chain) for name, chain in linked.items()], [], spare)
        left_out = []
        for name in sorted(upstreams_over_budget(importing, IMPORTS_BUDGET)):
            linked[name] = self._compile_routes(caller, rows[name], settings, NO_PEERS)
            demands[name] = self._upstream_cost(caller, name, linked[name])
            left_out.append(f"upstream/{name}: imports do not fit {IMPORTS_BUDGET} (its peers are left out)")
        for name in sorted(upstreams_over_budget(demands, PROXY_BUDGET)):
            del linked[name]
            left_out.append(f"upstream/{name}: upstreams do not fit {PROXY_BUDGET} (left out)")
        return Fitted([(rows[name], chain) for name, chain in linked.items()], left_out, spare)

    def _compile_routes(
        self, caller: Caller, row: Upstream, settings: UpstreamSettings, peers: Peers
    ) -> LinkedChain:
        state = caller.state
        protocol = settings.resolve(row.name, row.destination).protocol
        chain = self._compile_chain(state, caller.cluster, row, protocol)
        link = partial(self._link_for_port, state, row, chain, peers, protocol)
        linked = link(UNRESTRICTED)
        if row.destination_peer or not chain.peer_targets:  # no local name leads into a peer
            return linked
        source = caller.proxy.destination_service
        can_check = PEER_CHECKS in caller.features
        ports = tuple(linked.leads_to)
        access = self._memo.get(
            f"peer access/{row.name}",
            (source, can_check, ports),
            (chain, state[INTENTIONS], state[CONFIG_ENTRIES], state[SERVICES_WITH_PORTS]),
            lambda: peer_access(
                state, source, chain, ports, default_allow=self._default_allow, can_check=can_check
            ),
        )
        return link(access)

    def _link_for_port(
        self, state: State, row: Upstream, chain: Chain, peers: Peers, protocol: str, access: PeerAccess
    ) -> LinkedChain:
        linked = self._link_imports(state, row.host, chain, peers, access)
        if not linked.routes:
            return linked

        def make() -> LinkedChain:
            ports = _upstream_ports(state, row, linked)
            return linked.for_port(row.destination_port, ports, keeps_protocol=bool(protocol))

        inputs = (
            linked,
            state[SERVICES_WITH_PORTS],
            state[CONFIG_ENTRIES],
            has_instance(state, row.destination),
        )
        return self._memo.get(f"routed/{row.name}", (protocol, bool(peers), access), inputs, make)

    def _upstream_cost(self, caller: Caller, name: str, linked: LinkedChain) -> UpstreamCost:
        state = caller.state

        def make() -> UpstreamCost:
            sizes = {key: _imported_bytes(target) for key, target in linked.peer_targets.items()}
            for key, target in linked.chain.targets.items():
                if not target.leg.peer:
                    endpoints_bytes = self._memo.size(self._local_endpoints(state, caller.cluster, target))
                    sizes[key] = _TARGET_BYTES + sum(map(len, linked.failover.get(key, ()))) + endpoints_bytes
            by_port = {with_port(key, port): sizes[key] for key in sizes for port in linked.leads_to}
            return UpstreamCost(linked.cost, by_port)

        inputs = (
            linked,
            *(
                cache_input
                for service in linked.chain.services
                for cache_input in _cache_inputs(state, service)
            ),
        )
        variant = f"{linked.protocol}/{bool(linked.peer_targets)}"
        return self._memo.get(f"demand/{name}", variant, inputs, make)

    def _compile_chain(self, state: State, cluster: Cluster, row: Upstream, protocol: str) -> Chain:
        name = row.host

        def make() -> Chain:
            if row.destination_peer:
                return peer_chain(row.destination_name, row.destination_peer, cluster.datacenter, protocol)
            lookup = partial(get_config, state)
            groups = sameness_groups(state)
            if row.destination_instance:
                return instance_chain(
                    row.destination, row.destination_instance, cluster.datacenter, lookup, protocol
                )
            return compile_chain(name, cluster.datacenter, lookup, protocol=protocol, groups=groups)

        return self._memo.get(f"chain/{name}", protocol, (cluster, state[CONFIG_ENTRIES]), make)

    def _link_imports(
        self, state: State, name: str, chain: Chain, peers: Peers, access: PeerAccess
    ) -> LinkedChain:
        imports = {
            leg.id: self._memo.get("import", leg.id, (row,), partial(decode_import, row))
            for leg in chain.peer_targets
            if leg.peer in peers and (row := state[IMPORTED_SERVICES].get((leg.peer, leg.service)))
        }
        inputs = (chain, peers, *imports.values()) if imports else (chain,)
        of = (chain.protocol, bool(imports), access)
        return self._memo.get(f"linked/{name}", of, inputs, lambda: link_chain(chain, imports, peers, access))

    def _local_target(
        self, caller: Caller, target: Target, port: str, linked: LinkedChain, settings: UpstreamConfig
    ) -> pb.Resource:
        def make() -> pb.Resource:
            shared = get_config(caller.state, ProxyDefaults.KIND, ProxyDefaults.ONLY_NAME)
            defaults = shared if isinstance(shared, ProxyDefaults) else None
            message = compile_target(caller.cluster, target, linked.chain, settings, defaults)
            message.failover[:] = linked.failover.get(message.id, ())
            message.proportional_failover = any(
                target_id in linked.peer_targets for target_id in message.failover
            )
            if (
                ejects_for_shedding
                and settings.passive is None
                and _may_shed(caller.state, target.leg.service)
            ):
                message.ejection.consecutive_failures = EJECTION_OFF
            return target_for_port(message, port)

        ejects_for_shedding = SHEDDING not in caller.features  # which would leave it with too few instances
        inputs = (caller.cluster, linked, caller.state[CONFIG_ENTRIES])
        of = (linked.chain.service, linked.protocol, settings, ejects_for_shedding)
        return self._memo.resource(f"target/{with_port(target.leg.id, port)}", of, inputs, make)

    def _local_endpoints(self, state: State, cluster: Cluster, target: Target) -> pb.Resource:
        """Returns a local target's endpoints.
        A target in another datacenter gets none: other clusters are reachable only as peers."""
        leg = target.leg
        subset = subset_of(target)
        if leg.datacenter != cluster.datacenter:
            return self._no_endpoints(leg.id)
        return self.select_endpoints(state, Selection(leg.id, leg.service, subset))[0]

    def _no_endpoints(self, target_id: str) -> pb.Resource:
        return self._memo.resource(
            f"endpoints/{target_id}", "", (), lambda: pb.Resource(endpoints=pb.Endpoints())
        )

    def _peer_target(
        self, caller: Caller, remote: PeerTarget, port: str, linked: LinkedChain, settings: UpstreamConfig
    ) -> pb.Resource:
        def make() -> pb.Resource:
            export = remote.export.target if remote.export else None
            message = imported_target(caller.cluster, remote.target, linked.chain, settings, export)
            message.peer = remote.target.leg.peer
            return target_for_port(message, port)

        inputs = (caller.cluster, caller.proxy, linked, caller.state[CONFIG_ENTRIES])
        name = f"target/{with_port(remote.target.leg.id, port)}"
        return self._memo.resource(name, caller.instance_key, inputs, make)

    def _peer_endpoints(self, state: State, remote: PeerTarget, mode: str) -> pb.Resource:
        leg = remote.target.leg
        export = remote.export
        if export is None:
            return self._no_endpoints(leg.id)
        tables = (state[PEER_GATEWAYS], state[SERVICES], state[NODES], state[CHECKS_BY_SERVICE])
        inputs = (*tables, health_of(state, leg.peer).is_live)
        path = self._memo.get(f"path/{leg.peer}", mode, inputs, lambda: path_to_peer(state, leg.peer, mode))
        return self._memo.resource(
            f"endpoints/{leg.id}",
            f"mode/{mode}",
            (export, path),
            lambda: pb.Resource(endpoints=imported_endpoints(export, leg.peer, path)),
        )


def _cache_key(proxy: Proxy) -> tuple[Hashable, ...]:
    """Returns the fields of a proxy's registration that its upstreams' resources depend on."""
    return proxy.destination_service, proxy.upstreams, proxy.mode, proxy.rest_json


def _restricted_caller(caller: Caller, linked: LinkedChain) -> str:
    """Part of a cache key: callers that may use all ways into peers share their upstreams."""
    return caller.proxy.destination_service if linked.barred or linked.checks else ""


def _access_watch_keys(chain: Chain) -> Iterator[WatchKey]:
    yield from (WATCH_DEFAULTS, watch_intention_destination(WILDCARD))
    yield watch_config_entry(Mesh.KIND, Mesh.ONLY_NAME)
    names = {name for way in ways_to_peers(chain, lambda *_: None) for name in way.names}
    for name in names:
        yield from (watch_intention_destination(name), watch_service(name))
        yield from (watch_config_entry(kind.KIND, name) for kind in (ServiceDefaults, ServiceResolver))


def _lost_ways(fitted: Fitted) -> dict[str, None]:
    """Names the fail-overs and splits that a caller does not get, though it may make some calls there."""
    return {
        f"upstream/{upstream.name}: {reason} ({qualified(way.leg.service, way.leg.peer)} is left out)": None
        for upstream, linked in fitted.upstreams
        for way, reason, is_denied in linked.barred
        if not is_denied and way.by != MIRROR
    }


def _cache_inputs(state: State, service: str) -> tuple[object, ...]:
    """Returns the objects whose replacement invalidates the cached endpoints of `service`.

    They are replaced when an instance of this service changes, but not when one of another service does.
    """
    moved = state.moved
    return state.cluster, state.floor, moved.get(watch_connect(service)), moved.get(watch_service(service))


def _upstream_ports(state: State, row: Upstream, linked: LinkedChain) -> Ports:
    """Returns the named ports of the upstream's service.

    A service without instances takes them from its catch-all route: from the main target or, failing that,
    from the first fail-over target that has ports.
    """
    own = ports_of(state, row.destination)
    first = default_target(linked.routes)
    if any(port.port for port in own):
        return own
    for target in first, *linked.failover.get(first, ()):
        if remote := linked.peer_targets.get(target):
            ports: Ports = remote.export.ports if remote.export else NO_PORTS
        else:
            service = linked.chain.targets[target].leg.service
            ports = ports_of(state, service)
        if any(port.port for port in ports) or has_instance(state, row.destination):
            return ports or own
    return own


def _extra_port_upstreams(linked: dict[str, LinkedChain]) -> set[str]:
    return {
        with_port(without_port(name), port.name)
        for name, chain in linked.items()
        for port in chain.ports
        if not port.is_default
    }


def _imported_bytes(remote: PeerTarget) -> int:
    export = remote.export
    return _TARGET_BYTES + (export.ByteSize() + _SNI_BYTES * len(export.endpoints.endpoints) if export else 0)


def _failover_count(remote: PeerTarget) -> int:
    """Scores a copy of an imported target by the length of its fail-over list. The best copy is kept.
    Copies differ because a chain that uses the target only as a fail-over omits that list."""
    return len(remote.export.target.failover) if remote.export else -1


def _compile_upstream(
    caller: Caller, row: Upstream, linked: LinkedChain, protocol: pb.Protocol.ValueType
) -> pb.Resource:
    has_socket = bool(row.local_bind_socket_path)
    return pb.Resource(
        upstream=pb.Upstream(
            name=with_instance(row.destination_name, row.destination_instance),
            peer=row.destination_peer,
            port=row.destination_port,
            datacenter=caller.cluster.datacenter,
            trust_domain=caller.cluster.trust_domain,
            bind_address="" if has_socket else bind_address(row),
            bind_port=row.local_bind_port,
            bind_socket_path=row.local_bind_socket_path,
            bind_socket_mode=int(row.local_bind_socket_mode or "600", 8) if has_socket else 0,
            protocol=protocol,
            default_port=default_port_of(linked.ports),
            routes=linked.routes,
            default_target=default_target(linked.routes),
            original_destinations=original_destinations(caller.state, caller.proxy, row, linked.ports),
            peer_checks=linked.checks,
            peer_denial=next((barred.reason for barred in linked.barred if barred.way.by != MIRROR), ""),
        )
    )


def _may_shed(state: State, service: str) -> bool:
    own = get_config(state, ServiceDefaults.KIND, service)
    return isinstance(own, ServiceDefaults) and own.limits_requests
