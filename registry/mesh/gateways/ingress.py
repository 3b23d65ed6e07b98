"""Compiles an ingress-gateway, or an api-gateway with its routes, into the resource "ingress".

The result has no private keys. `identity.certificate_keys` adds them on the way to the gateway itself.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict, replace
from operator import is_

from weft.identity.site_certificates import parse_leaf
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.ports import without_port
from weft.proxy_rules.filters import rules_of
from weft.proxy_rules.routes import ALL

from ...catalog.state import State, WatchKey
from ...catalog.tables.acme_orders import ACME_ORDERS, WATCH_ORDERS, get_order
from ...catalog.tables.config_entries import CONFIG_ENTRIES, get_config, watch_config_entry
from ...catalog.tables.services import SERVICES_BY_CONNECT, WATCH_SERVICES, Service, Upstream
from ...catalog.tables.spare_certificates import SPARES, WATCH_SPARES
from ...config_entries.acme_certificate import AcmeCertificate
from ...config_entries.entry import Entry
from ...config_entries.ext_authz import ExtAuthz, effective_authorizer
from ...config_entries.ingress_gateways import (
    ApiGateway,
    ApiListener,
    IngressGateway,
    IngressListener,
    TlsSettings,
    tls_settings,
)
from ...config_entries.ingress_parts import (
    ANY,
    CIPHER_SUITES,
    Backend,
    BackendLimits,
    ClientTimeouts,
    certificate_key,
    normalise_host,
)
from ...config_entries.ingress_routes import TcpRoute
from ...config_entries.matching import JwtRequirement
from ...config_entries.mesh_wide import JwtProvider
from ...config_entries.schema import canonical_json, to_document
from ...config_entries.service_defaults import Limits, ServiceDefaults, UpstreamConfig
from ...discovery_chain.compile import compile_chain
from ...errors import ImpossibleChain
from ..guards import defaults_of, ext_authz_to_pb
from ..inbound import jwt_provider_to_pb
from ..matching import edits_to_pb, jwt_to_pb
from ..ports import parse_upstream_name
from ..settings import merge_settings
from .ingress_bindings import (
    Route,
    attached_routes,
    binding_watch_keys,
    gateway_routes,
    intersect_hosts,
    listed_services,
)
from .ingress_certificates import port_certificates
from .ingress_rules import compile_filters, routes_of_rule, specificity
from .plan import GatewayPlan

PLANS_MAX = 256  # the cache of compiled gateways is cleared at this size
_HTTPS_PORT = 443


class IngressPlanner:
    """Compiles ingress gateways. Caches each result, since most catalog changes affect only endpoints."""

    def __init__(self) -> None:
        self._plans: dict[tuple[str, str], tuple[tuple[object, ...], object, GatewayPlan]] = {}

    def __call__(self, state: State, row: Service) -> GatewayPlan:
        entries = (state[CONFIG_ENTRIES], state[ACME_ORDERS], state[SPARES])
        services = state[SERVICES_BY_CONNECT]
        of_entries, of_services, plan = self._plans.get((row.kind, row.name), ((), None, None))
        if (
            plan
            and all(map(is_, of_entries, entries, strict=False))
            and (of_services is services or WATCH_SERVICES not in plan.keys)
        ):
            return plan
        if len(self._plans) >= PLANS_MAX:
            self._plans.clear()
        plan = ingress_plan(state, row.kind, row.name)
        self._plans[row.kind, row.name] = entries, services, plan
        return plan


def ingress_plan(state: State, kind: str, name: str) -> GatewayPlan:
    """Compiles one ingress or API gateway. Without a config entry, it gets no listeners."""
    entry = get_config(state, kind, name)
    builder = _Builder(state)
    if isinstance(entry, IngressGateway):
        builder.add_ingress_gateway(entry)
    elif isinstance(entry, ApiGateway):
        builder.add_api_gateway(entry)
    if isinstance(entry, IngressGateway | ApiGateway):
        builder.add_certificates(entry)
    return builder.build(binding_watch_keys(state, kind, name))


class _Builder:
    def __init__(self, state: State) -> None:
        self._state = state
        self._ingress = pb.Ingress()
        self._ports: dict[tuple[int, str], pb.Ingress.Port] = {}
        self._redirecting: list[pb.Ingress.Listener] = []
        self._providers: dict[str, pb.Resource] = {}
        self._upstreams: dict[str, UpstreamConfig] = {}
        self._keys: set[WatchKey] = set()

    def build(self, keys: tuple[WatchKey, ...]) -> GatewayPlan:
        for listener in self._redirecting:
            listener.rules.extend(list(self._https_redirects()))
        resources = {"ingress": pb.Resource(ingress=self._ingress), **self._providers}
        upstreams = tuple(_build_upstream(name, config) for name, config in self._upstreams.items())
        return GatewayPlan(resources, frozenset((*keys, *self._keys)), upstreams)

    def add_ingress_gateway(self, entry: IngressGateway) -> None:
        self._ingress.trusted_proxies.extend(entry.trusted_proxies)
        for listener, services in listed_services(self._state, entry):
            port = self._get_or_add_port(entry, listener)
            rules = port.listeners.add(host=ANY).rules
            if listener.redirects:
                self._redirecting.append(port.listeners[-1])
            for upstream, service in services.items():
                name = without_port(upstream)
                self._add_upstream(upstream, entry.defaults, service)
                route = pb.Route(
                    splits=[pb.Split(weight=ALL, target=upstream)],
                    request_headers=edits_to_pb(service.request_headers),
                    response_headers=edits_to_pb(service.response_headers),
                )
                hosts = service.hosts or [ANY if listener.is_tcp else f"{name}.ingress.*"]
                keeps_slashes, keeps_path = self._path_options(Backend(name=name))
                rules.add(
                    hosts=dict.fromkeys(map(normalise_host, hosts)),
                    route=route,
                    keep_slashes=keeps_slashes,
                    keep_path=keeps_path,
                    ext_authz=self._add_authorizer(entry),
                )

    def add_api_gateway(self, entry: ApiGateway) -> None:
        self._ingress.trusted_proxies.extend(entry.trusted_proxies)
        self._ingress.temp_file_mb = entry.temp_file_mb
        routes = gateway_routes(self._state, entry.name)
        for listener in entry.listeners:
            port = self._get_or_add_port(entry, listener)
            port.max_request_headers_kb = listener.max_request_headers_kb
            rules: list[pb.Ingress.Rule] = []
            for route in attached_routes(routes, entry.name, listener):
                rules += self._compile_rules(entry, route, listener)
                for service in route.services:
                    self._add_upstream(service.upstream, entry.defaults, service.limits)
            rules.sort(key=lambda rule: specificity(rule.route.match), reverse=True)
            added = port.listeners.add(host=ANY if listener.is_tcp else listener.host, rules=rules)
            if listener.redirects:
                self._redirecting.append(added)

    def _compile_rules(
        self, entry: ApiGateway, route: Route, listener: ApiListener
    ) -> Iterator[pb.Ingress.Rule]:
        hosts = intersect_hosts(route, listener)
        if isinstance(route, TcpRoute):
            splits = [pb.Split(weight=ALL, target=route.services[0].upstream)]
            yield pb.Ingress.Rule(
                hosts=[ANY],
                route=pb.Route(name=route.name, splits=splits),
                ext_authz=self._add_authorizer(entry),
            )
            return
        default, override = (
            policy.jwt if policy else None for policy in (listener.default, listener.override)
        )
        for at, rule in enumerate(route.rules):
            requirements = rule.jwts or (default,)
            jwts = [self._add_jwt(jwt) for jwt in (override, *requirements) if jwt]
            keeping = [self._path_options(service) for service in rule.services] or [(False, False)]
            authorizer = self._add_authorizer(entry, rule.settings.ext_authz or entry.ext_authz)
            for compiled in routes_of_rule(f"{route.name}/{at}", rule):
                message = pb.Ingress.Rule(
                    hosts=hosts,
                    route=compiled,
                    jwt=filter(None, jwts),
                    keep_slashes=rule.settings.keep_slashes or all(slashes for slashes, _ in keeping),
                    keep_path=all(path for _, path in keeping),
                    ext_authz=authorizer,
                )
                message.MergeFrom(compile_filters(rule.settings))
                yield message

    def _add_authorizer(
        self, entry: IngressGateway | ApiGateway, own: ExtAuthz | None = None
    ) -> pb.ExtAuthz | None:
        """Returns a rule's external authoriser, if any, and adds it to the gateway's upstreams.

        Without `own`, it falls back to the gateway's service-defaults. An authoriser there closes the TCP
        ports.
        """
        self._read_entry(ServiceDefaults.KIND, entry.name)
        if authorizer := effective_authorizer(own, defaults_of(self._state, entry.name).ext_authz):
            self._add_upstream(authorizer.upstream, entry.defaults, None)
        return ext_authz_to_pb(authorizer)

    def _https_redirects(self) -> Iterator[pb.Ingress.Rule]:
        """Yields a redirect for each port with TLS. A client chooses its Host freely, so a pattern such as
        `*` stands only for the names in the port's certificates."""
        for port in sorted(self._ingress.ports, key=lambda port: port.port != _HTTPS_PORT):
            is_https = port.HasField("tls") and not port.tcp
            served = (
                {host for rule in rules_of(port) for host in rule.hosts}
                if is_https
                else {port.server_name} - {""}
            )
            hosts = {host for host in served if not host.endswith(ANY)}
            if hosts != served:
                chains = (
                    certificate.chain_pem
                    for name, certificate in self._ingress.certificates.items()
                    if name in (*port.tls.certificates, *port.tls.spares)
                )
                hosts.update(host for chain in chains for host in parse_leaf(chain).names)
            redirect = pb.Ingress.Redirect(
                status=308, scheme="https", port=port.port, only_replaces_port=True
            )
            if hosts:
                yield pb.Ingress.Rule(
                    hosts=sorted(hosts), route=pb.Route(name="to-https"), redirect=redirect, keep_slashes=True
                )

    def _path_options(self, backend: Backend) -> tuple[bool, bool]:
        """Returns the backend's (KeepSlashes, KeepPath) settings, which turn off path normalisation.

        Both are False for a peer's service, whose settings are unknown. KeepPath also holds if every service
        that the backend's routes lead to has it.
        """
        if backend.peer:
            return False, False
        names = [backend.name]
        with suppress(ImpossibleChain):
            names += compile_chain(backend.name, self._state.datacenter, self._read_entry).services
        own, *behind = (self._read_entry(ServiceDefaults.KIND, name) for name in names)
        keeping = [isinstance(entry, ServiceDefaults) and entry.keep_path for entry in (own, *behind)]
        keeps_path = keeping[0] or all(keeping[1:] or [False])
        return keeps_path or (isinstance(own, ServiceDefaults) and own.keep_slashes), keeps_path

    def _add_jwt(self, requirement: JwtRequirement) -> pb.JwtRequirement | None:
        """Converts a JWT requirement, and adds its providers to the gateway's resources.
        A provider that does not exist stays in the requirement, so the gateway rejects its tokens."""
        for provider in requirement.providers:
            entry = self._read_entry(JwtProvider.KIND, provider.name)
            name = f"jwt-provider/{provider.name}"
            if isinstance(entry, JwtProvider) and name not in self._providers:
                self._providers[name] = pb.Resource(jwt_provider=jwt_provider_to_pb(entry))
        return jwt_to_pb(requirement)

    def _get_or_add_port(
        self, entry: IngressGateway | ApiGateway, listener: IngressListener | ApiListener
    ) -> pb.Ingress.Port:
        """Returns the listener's port message, created if needed, with the listener's certificates added.

        The listeners of a port share all other settings.
        """
        tls = tls_settings(entry.tls, listener)
        server_name = listener.host if isinstance(listener, ApiListener) and listener.is_passthrough else ""
        if (key := (listener.port, server_name)) not in self._ports:
            self._ports[key] = self._ingress.ports.add(
                port=listener.port,
                tcp=listener.is_tcp,
                tls=_tls_to_pb(tls),
                server_name=server_name,
                proxy_protocol_from=listener.proxy_protocol_from or entry.proxy_protocol_from,
            )
        port = self._ports[key]
        _set_timeouts(port, entry.timeouts, listener.timeouts)
        if tls:
            port.tls.certificates.extend(tls.certificates)
        return port

    def add_certificates(self, entry: IngressGateway | ApiGateway) -> None:
        self._keys.add(WATCH_SPARES)
        for number, held in port_certificates(self._state, entry).items():
            tls = self._ports[number, ""].tls
            tls.spares.extend(held.spares)
            for label, pair in held.pairs.items():
                self._ingress.certificates[label].chain_pem = pair.chain
            for label in tls.certificates:
                if isinstance(ordered := self._read_entry(*certificate_key(label)), AcmeCertificate):
                    self._keys.add(WATCH_ORDERS)
                    if thumbprint := get_order(self._state, ordered.name).thumbprint:
                        self._ingress.acme_thumbprints.update(dict.fromkeys(ordered.hosts, thumbprint))

    def _add_upstream(self, upstream: str, defaults: BackendLimits | None, own: BackendLimits | None) -> None:
        """Adds an upstream. All routes to it share one connection pool, so their limits are merged."""
        current = self._upstreams.get(upstream) or _upstream_config(defaults)
        self._upstreams[upstream] = merge_settings(current, _upstream_config(own))

    def _read_entry(self, kind: str, name: str) -> Entry | None:
        self._keys.add(watch_config_entry(kind, name))
        return get_config(self._state, kind, name)


def _set_timeouts(port: pb.Ingress.Port, *timeouts: ClientTimeouts | None) -> None:
    """Sets the port's client time-outs. Later arguments override earlier ones."""
    for layer in filter(None, timeouts):
        port.client_timeouts.MergeFrom(pb.Ingress.ClientTimeouts(**asdict(layer)))


def _tls_to_pb(tls: TlsSettings | None) -> pb.Ingress.Tls | None:
    if tls is None:
        return None
    ciphers = [CIPHER_SUITES[name] for name in tls.cipher_suites or CIPHER_SUITES]
    return pb.Ingress.Tls(
        allows_1_2=tls.allows_1_2,
        allows_1_3=tls.allows_1_3,
        ciphers=ciphers,
        client_roots_pem=tls.clients.roots if tls.clients else "",
        client_optional=bool(tls.clients and tls.clients.is_optional),
    )


def _upstream_config(backend: BackendLimits | None) -> UpstreamConfig:
    if backend is None:
        return UpstreamConfig()
    limits = Limits(
        max_connections=backend.max_connections,
        max_pending=backend.max_pending,
        max_requests=backend.max_requests,
    )
    return UpstreamConfig(limits=limits, passive=backend.passive)


def _build_upstream(name: str, config: UpstreamConfig) -> Upstream:
    return replace(parse_upstream_name(name), config_json=canonical_json(to_document(config)))
