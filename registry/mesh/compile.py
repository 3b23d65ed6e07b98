"""Compiles the resources of one proxy. The compiler is pure, apart from a cache.

A resource's version is a hash of its content. So equal content is never sent twice, and the order of the
catalog's changes does not matter.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import lru_cache, partial

from weft.identity.spiffe import SpiffeId
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.features import SIDECAR_FEATURES
from weft.protocol.transparent import TRANSPARENT

from ..catalog.listen_address import listener_address
from ..catalog.proxy_config import DEFAULT_PROTOCOL, read_proxy, read_transparent
from ..catalog.state import Cluster, State, WatchKey
from ..catalog.tables.checks import CHECKS, SERVICE_MAINTENANCE
from ..catalog.tables.config_entries import CONFIG_ENTRIES, get_config, watch_config_entry
from ..catalog.tables.experiments import EXPERIMENTS, watch_experiments_on
from ..catalog.tables.intentions import INTENTION_DEFAULTS, INTENTIONS
from ..catalog.tables.leaves import serial_bytes
from ..catalog.tables.nodes import NODES, Node
from ..catalog.tables.peer_trust import PEER_TRUST, WATCH_PEER_TRUST
from ..catalog.tables.peerings import PEERINGS, WATCH_PEERINGS
from ..catalog.tables.revocations import REVOCATIONS, WATCH_REVOCATIONS
from ..catalog.tables.roots import ROOTS, WATCH_ROOTS
from ..catalog.tables.services import (
    CONNECT_PROXY,
    SERVICES,
    Proxy,
    Service,
    get_instance,
    sidecars_of,
    watch_connect,
    watch_instance,
)
from ..catalog.tables.services import instance_key as key_of
from ..config_entries.mesh_wide import Egress, JwtProvider
from ..config_entries.service_defaults import ProxyDefaults, ServiceDefaults
from ..discovery_chain.compile import declared_protocol
from ..errors import NotFound
from ..intentions.match import intention_watch_keys, policy_tables
from .doubtful_ports import describe_doubts
from .endpoints import application_of, locality_of
from .exports import export_watch_keys
from .gateways.roles import GatewayPlanner, as_proxy
from .guards import all_authorizers, defaults_of, has_port_guards
from .inbound import (
    apply_entries,
    apply_ports,
    egress_to_pb,
    inbound_entry_keys,
    intentions_by_port,
    jwt_provider_to_pb,
    required_jwt_providers,
)
from .matching import PROTOCOLS
from .memo import Memo, versioned_resource
from .outbound import Caller, Outbound, OutboundCompiler
from .peer_trust import REVOCATIONS_MAX, Peers, peer_bundle, peer_revocations, trusted_peers
from .permissive import NO_ADDRESS, apply_plaintext_address, is_permissive
from .ports import NO_PORTS, Ports, default_port_of, parse_upstream_name
from .transparent import UpstreamInference, inference_watch_keys, to_direct_mode
from .unread_ports import tcp_ports, without_http_rules

Features = frozenset[str]
"""The features that a sidecar announces in its Hello."""

# `Proxy.protocol` can carry only these protocols. `Proxy.app_protocol` can carry any.
_SERVED = ("grpc", "http2")
_NO_PORTS = "access rules use named ports, but DestinationServiceID matches no instance that has them"


@dataclass(frozen=True, slots=True)
class Settings:
    default_allow: bool  # whether to allow a call that no intention matches


class ProxyCompiler:
    """Compiles for many proxies. Its caches only save time: equal arguments give equal results."""

    def __init__(self, settings: Settings, endpoints_memo: Memo | None = None) -> None:
        """Compilers of states that differ only in config entries can share an `endpoints_memo`."""
        self.default_allow = settings.default_allow
        self._memo = Memo()
        self.outbound = OutboundCompiler(self._memo, settings.default_allow, endpoints_memo)
        self._gateways = GatewayPlanner()
        self._inference = UpstreamInference(self._memo, settings.default_allow)

    def resources(
        self, state: State, instance_key: str, features: Features = SIDECAR_FEATURES
    ) -> dict[str, pb.Resource]:
        """Returns a sidecar's resources by name. They are shared: do not change them.

        The key may name the application's instance or its proxy. Raises NotFound if neither is registered as
        part of the mesh, or if the cluster is not set up.
        """
        return self.compile(state, instance_key, features)[0]

    def compile(
        self, state: State, instance_key: str, features: Features
    ) -> tuple[dict[str, pb.Resource], Outbound]:
        row = self.proxy_row(state, instance_key)
        cluster = state.cluster
        if not row or not row.proxy or not cluster:
            raise NotFound(
                f"instance {instance_key[:128]!r} has no sidecar; register it with Connect.SidecarService"
            )
        proxy = self.effective_proxy(state, instance_key, row.proxy, features)
        peers = self.peers(state)
        caller = Caller(state, cluster, instance_key, proxy, peers, features)
        outbound = self.outbound.resources(caller)
        left_out = list(outbound.left_out)
        own = self._proxy_resource(state, cluster, instance_key, row, proxy)
        resources = [
            own,
            self._intentions_resource(state, cluster, proxy.destination_service, own.proxy.ports, peers),
            self.revocations(state, peers),
            *self._trust_bundles(state, peers),
            *self._jwt_resources(state, proxy.destination_service),
            *self._egress_resources(state, instance_key, proxy),
        ]
        if row.is_gateway:
            of_service = partial(self._intentions_resource, state, cluster, peers=peers)
            plan = self._gateways.plan(state, row, lambda name, ports: of_service(name, ports).intentions)
            resources += (
                resource if resource.version else versioned_resource(name, resource)
                for name, resource in plan.resources.items()
            )
            left_out += plan.left_out
        elif application_of(state, row) is None and has_port_guards(state, own.proxy.service):
            resources[1] = versioned_resource("intentions", pb.Resource(intentions=pb.Intentions()))
            left_out.append(f"intentions: {_NO_PORTS} (denies all)")
        elif resources[1].intentions.allow_plaintext and not own.proxy.plaintext_address:
            left_out.append(f"proxy: MutualTLSMode: {NO_ADDRESS} (stays strict)")
        if not row.is_gateway and application_of(state, row):
            left_out += self._port_doubts(state, own.proxy)
        if left_out:
            resources[0] = _with_omissions(resources[0].proxy, left_out)
        return outbound.resources | {resource.name: resource for resource in resources}, outbound

    def sidecar(self, state: State, instance_key: str) -> Caller | None:
        """Returns the argument for the methods that compile only a part of `resources`.

        It is None for a gateway, and for a proxy without an application.
        """
        row = self.proxy_row(state, instance_key)
        if not row or not row.proxy or row.is_gateway or not state.cluster or not application_of(state, row):
            return None
        proxy = self.effective_proxy(state, instance_key, row.proxy)
        return Caller(state, state.cluster, row.instance_key, proxy, self.peers(state), SIDECAR_FEATURES)

    def intentions(self, sidecar: Caller) -> dict[str, pb.Resource]:
        state = sidecar.state
        row = self.proxy_row(state, sidecar.instance_key)
        application = row and application_of(state, row)
        has_ports = application and application.ports
        ports = _compile_with_ports(state, sidecar.proxy, application).ports if has_ports else NO_PORTS
        service = sidecar.proxy.destination_service
        resource = self._intentions_resource(state, sidecar.cluster, service, ports, sidecar.peers)
        return {resource.name: resource}

    def listeners(self, sidecar: Caller) -> dict[str, pb.Resource]:
        """Returns the upstreams and the forward proxy, without targets and endpoints."""
        egress = self._egress_resources(sidecar.state, sidecar.instance_key, sidecar.proxy)
        return {resource.name: resource for resource in (*self.outbound.upstreams(sidecar), *egress)}

    def outbound_watch_keys(self, sidecar: Caller) -> Iterator[WatchKey]:
        """Yields the keys of the config entries and intentions that can change the sidecar's own calls.

        They do not suffice for a transparent proxy.
        """
        yield from (watch_config_entry(*key) for key in inbound_entry_keys(sidecar.proxy.destination_service))
        yield from self.outbound.watch_keys(sidecar.state, sidecar.cluster, sidecar.proxy)

    def unread_ports(self, state: State, instance_key: str) -> list[str]:
        """Returns the ports to which a sidecar passes TCP streams uninspected, without a whole compile."""
        row = self.proxy_row(state, instance_key)
        cluster = state.cluster
        if not row or not row.proxy or row.is_gateway or not cluster:
            return []
        own = _compile_with_ports(state, row.proxy, application_of(state, row))
        if not (ports := tcp_ports(own)):
            return []
        rules = self._intentions_resource(state, cluster, own.service, own.ports, self.peers(state))
        return without_http_rules(own.service, ports, rules.intentions)

    def watch_keys(self, state: State, instance_key: str) -> frozenset[WatchKey]:
        return proxy_watch_keys(state, instance_key, self) | self._gateways.watch_keys(state, instance_key)

    def proxy_row(self, state: State, instance_key: str) -> Service | None:
        rows: dict[str, Service | None] = self._memo.get("rows", "", (state[SERVICES],), dict)
        row = rows[instance_key] = rows.get(instance_key) or _proxy_of(state, instance_key)
        return as_proxy(state, row) if row and row.is_gateway else row

    def effective_proxy(
        self, state: State, instance_key: str, proxy: Proxy, features: Features = SIDECAR_FEATURES
    ) -> Proxy:
        """Returns `proxy` with the upstreams that it really gets, which include its authorisers."""
        proxy = self._apply_proxy_mode(state, instance_key, proxy, features)
        own = defaults_of(state, proxy.destination_service)
        if not (own.ext_authz or own.ports):
            return proxy
        return self._memo.get("asking", instance_key, (proxy, own), partial(_with_authorizers, proxy, own))

    def _apply_proxy_mode(self, state: State, instance_key: str, proxy: Proxy, features: Features) -> Proxy:
        if proxy.mode != TRANSPARENT or not state.cluster:
            return proxy
        if TRANSPARENT not in features:
            return self._memo.get("direct", instance_key, (proxy,), partial(to_direct_mode, proxy))
        return self._inference.add_upstreams(state, state.cluster, instance_key, proxy)

    def peers(self, state: State) -> Peers:
        """Returns the peers that a sidecar trusts."""
        inputs = (state[PEERINGS], state[PEER_TRUST], state[ROOTS], state[REVOCATIONS])
        return self._memo.get("peers", "", inputs, lambda: trusted_peers(state))

    def _proxy_resource(
        self, state: State, cluster: Cluster, instance_key: str, row: Service, proxy: Proxy
    ) -> pb.Resource:
        node = state[NODES].get((row.node,))
        application = application_of(state, row)
        inputs = (
            *(cluster, row, proxy.mode, node, application),
            *(state[CONFIG_ENTRIES], state[EXPERIMENTS], is_draining(state, row)),
        )
        make = partial(_compile_proxy, state, cluster, instance_key, row, proxy, node)
        return self._memo.resource("proxy", instance_key, inputs, make)

    def _intentions_resource(
        self, state: State, cluster: Cluster, service: str, ports: Ports, peers: Peers
    ) -> pb.Resource:
        inputs = (
            cluster,
            *policy_tables(state),
            state[INTENTION_DEFAULTS],
            peers,
            state[CONFIG_ENTRIES] if peers else None,
            defaults_of(state, service),
            get_config(state, ProxyDefaults.KIND, ProxyDefaults.ONLY_NAME),
        )
        allow = self.default_allow
        key = " ".join((service, str(bool(peers)), default_port_of(ports), *(port.name for port in ports)))
        return self._memo.resource(
            "intentions",
            key,
            inputs,
            lambda: pb.Resource(intentions=intentions_by_port(state, cluster, service, allow, peers, ports)),
        )

    def _port_doubts(self, state: State, proxy: pb.Proxy) -> list[str]:
        names = tuple(port.name for port in proxy.ports)
        inputs = (state[INTENTIONS], defaults_of(state, proxy.service))
        make = partial(describe_doubts, state, proxy.service, names)
        return self._memo.get("doubts", (proxy.service, names), inputs, make)

    def _jwt_resources(self, state: State, service: str) -> Iterator[pb.Resource]:
        for name in required_jwt_providers(state, service):
            entry = get_config(state, JwtProvider.KIND, name)
            if isinstance(entry, JwtProvider):
                yield self._memo.resource(
                    f"jwt-provider/{name}", "", (entry,), partial(_compile_jwt_provider, entry)
                )

    def _egress_resources(self, state: State, instance_key: str, proxy: Proxy) -> Iterator[pb.Resource]:
        entry = get_config(state, Egress.KIND, Egress.ONLY_NAME)
        if isinstance(entry, Egress):
            resource = self._memo.resource(
                "egress", instance_key, (entry, proxy), lambda: _compile_egress(entry, proxy)
            )
            # Omit the forward proxy if the transparent listener already uses its port.
            if (
                proxy.mode != TRANSPARENT
                or resource.egress.bind_port != read_transparent(proxy.rest_json).port
            ):
                yield resource

    def revocations(self, state: State, peers: Peers) -> pb.Resource:
        inputs = (state[REVOCATIONS], peers)
        variant = "peered" if peers else ""
        return self._memo.resource("revocations", variant, inputs, lambda: _compile_revocations(state, peers))

    def _trust_bundles(self, state: State, peers: Peers) -> Iterator[pb.Resource]:
        domains = sorted({row.trust_domain for row in state[ROOTS].values()})
        yield from (self._trust_bundle(state, domain) for domain in domains)
        for peer in peers.values():
            name = f"bundle/{peer.peering.trust_domain}"
            inputs = (peer, state[CONFIG_ENTRIES])
            yield self._memo.resource(name, "", inputs, partial(peer_bundle, state, peer))

    def _trust_bundle(self, state: State, domain: str) -> pb.Resource:
        return self._memo.resource(
            f"bundle/{domain}", "", (state[ROOTS],), lambda: _compile_bundle(state, domain)
        )


def proxy_watch_keys(
    state: State, instance_key: str, compiler: ProxyCompiler | None = None
) -> frozenset[WatchKey]:
    """Returns the watch keys for the data that `ProxyCompiler.resources` reads. Call again once one fires."""
    keys = {watch_instance(instance_key), WATCH_ROOTS, WATCH_REVOCATIONS}
    compiler = compiler or ProxyCompiler(Settings(default_allow=True))
    proxy = compiler.proxy_row(state, instance_key)
    row = get_instance(state, instance_key)
    if row and row.kind != CONNECT_PROXY:
        keys.add(watch_connect(row.name))  # fires when the instance's proxy registers
    if not proxy or not proxy.proxy:
        return frozenset(keys)
    keys.add(watch_instance(proxy.instance_key))
    keys.add(watch_connect(proxy.proxy.destination_service))  # for the proxy's maintenance check
    application = key_of(proxy.datacenter, proxy.node, proxy.proxy.destination_service_id)
    keys.add(watch_instance(application))  # for the application's port
    service = proxy.proxy.destination_service
    keys.update(intention_watch_keys(service))
    keys.add(watch_experiments_on(service))
    entries = set(inbound_entry_keys(service))
    entries |= {(JwtProvider.KIND, name) for name in required_jwt_providers(state, service)}
    keys |= {WATCH_PEERINGS, WATCH_PEER_TRUST, *(export_watch_keys() if len(state[PEERINGS]) else ())}
    if state.cluster:
        effective = compiler.effective_proxy(state, instance_key, proxy.proxy)
        keys.update(compiler.outbound.watch_keys(state, state.cluster, effective))
    if proxy.is_transparent:
        keys.update(inference_watch_keys(state, proxy.proxy))
    return frozenset(keys | {watch_config_entry(*entry) for entry in entries})


def _with_authorizers(proxy: Proxy, own: ServiceDefaults) -> Proxy:
    names = {authorizer.upstream for authorizer in all_authorizers(own)} - {
        upstream.name for upstream in proxy.upstreams
    }
    return replace(proxy, upstreams=(*proxy.upstreams, *map(parse_upstream_name, sorted(names))))


def _proxy_of(state: State, instance_key: str) -> Service | None:
    row = get_instance(state, instance_key)
    if row is None or row.kind == CONNECT_PROXY or row.is_gateway:
        return row
    return next(sidecars_of(state, row), None)


def _spiffe_id(cluster: Cluster, service: str) -> str:
    return SpiffeId(cluster.trust_domain, cluster.datacenter, service).uri


def _compile_proxy(
    state: State, cluster: Cluster, instance_key: str, row: Service, proxy: Proxy, node: Node | None
) -> pb.Resource:
    public_address, public_port = listener_address(row, node.address if node else "")
    application = application_of(state, row)
    resource = pb.Resource(
        proxy=pb.Proxy(
            instance_key=instance_key,
            service_id=proxy.destination_service_id or row.id,
            datacenter=cluster.datacenter,
            trust_domain=cluster.trust_domain,
            spiffe_id=_spiffe_id(cluster, proxy.destination_service),
            public_address=public_address,
            public_port=public_port,
            locality=locality_of(row) or (locality_of(application) if application else None),
            draining=is_draining(state, row),
            transparent_port=read_transparent(proxy.rest_json).port if proxy.mode == TRANSPARENT else 0,
        )
    )
    resource.proxy.MergeFrom(_compile_application(state, proxy, application))
    apply_entries(resource.proxy, state, proxy.destination_service, proxy.config_json)
    if application:
        apply_ports(resource.proxy, state, application)
        if not row.is_gateway and is_permissive(state, proxy.destination_service):
            apply_plaintext_address(resource.proxy, application, node)
    return resource


def _compile_application(state: State, proxy: Proxy, application: Service | None) -> pb.Proxy:
    """Returns the fields that say where the application listens, and what it speaks."""
    settings = read_proxy(proxy.config_json, "Proxy.Config")
    protocol = settings.protocol or declared_protocol(proxy.destination_service, partial(get_config, state))
    app_port, app_socket_path = _application_address(proxy, application)
    return pb.Proxy(
        service=proxy.destination_service,
        app_address=proxy.local_address or "127.0.0.1",
        app_port=app_port,
        app_socket_path=app_socket_path,
        protocol=protocol if protocol in _SERVED else DEFAULT_PROTOCOL,
        app_protocol=PROTOCOLS[protocol],
    )


def _compile_with_ports(state: State, proxy: Proxy, application: Service | None) -> pb.Proxy:
    own = _compile_application(state, proxy, application)
    if application:
        apply_ports(own, state, application)
    return own


def _with_omissions(proxy: pb.Proxy, left_out: list[str]) -> pb.Resource:
    resource = pb.Resource(proxy=proxy)
    resource.proxy.left_out.extend(left_out)
    return versioned_resource("proxy", resource)


def _application_address(proxy: Proxy, application: Service | None) -> tuple[int, str]:
    """Returns the application's port and socket path. The proxy's registration overrides the application's.
    Consul's agent applies the same default, but a direct write to the catalog bypasses the agent."""
    if proxy.local_port or proxy.local_socket_path or application is None:
        return proxy.local_port, proxy.local_socket_path
    return (0, application.socket_path) if application.socket_path else (application.port, "")


def is_draining(state: State, row: Service) -> bool:
    """Whether the proxy itself is in maintenance.
    Ignores its application and its node: watching their checks would recompile the proxy on every change."""
    check = state[CHECKS].get((row.node, SERVICE_MAINTENANCE + row.id))
    return check is not None and check.service_id == row.id


def _compile_jwt_provider(entry: JwtProvider) -> pb.Resource:
    return pb.Resource(jwt_provider=jwt_provider_to_pb(entry))


def _compile_egress(entry: Egress, proxy: Proxy) -> pb.Resource:
    settings = read_proxy(proxy.config_json, "Proxy.Config")
    listener = settings.egress_bind_address, settings.egress_bind_port
    return pb.Resource(egress=egress_to_pb(entry, proxy.destination_service, *listener))


def _compile_bundle(state: State, domain: str) -> pb.Resource:
    rows = [row for row in state[ROOTS].values() if row.trust_domain == domain]
    signing = next((row.signing_key_id for row in rows if row.active), "")
    return pb.Resource(
        bundle=pb.TrustBundle(
            trust_domain=domain,
            roots_der=[row.certificate_der for row in rows],
            signing_key_id=bytes.fromhex(signing.replace(":", "")),
        )
    )


def _compile_revocations(state: State, peers: Peers) -> pb.Resource:
    resource = pb.Resource(revocations=pb.Revocations())
    own = [
        _encode_revoked_leaf(row.serial, row.trust_domain, row.not_after_ms)
        for row in state[REVOCATIONS].values()
    ]
    resource.revocations.MergeFromString(b"".join(own))
    resource.revocations.leaves.extend(peer_revocations(peers))
    return resource


@lru_cache(REVOCATIONS_MAX)
def _encode_revoked_leaf(serial: int, trust_domain: str, not_after_ms: int) -> bytes:
    ends = -(-not_after_ms // 1000)
    leaf = pb.Revocations.Leaf(serial=serial_bytes(serial), trust_domain=trust_domain, not_after_unix_s=ends)
    return pb.Revocations(leaves=[leaf]).SerializeToString()
