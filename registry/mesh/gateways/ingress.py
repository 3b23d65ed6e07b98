"""Compiles an ingress-gateway, or an api-gateway with its routes, into the resource "ingress".

The result has no private keys. `identity.certificate_keys` adds them on the way to the gateway itself.
"""

from collections.abc import Iterator
from dataclasses import asdict, replace

from weft.kernel.ports import with_port
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.proxy_rules.routes import ALL

from ...catalog.state import State, WatchKey
from ...catalog.tables.config_entries import CONFIG_ENTRIES, get_config, watch_config_entry
from ...catalog.tables.services import SERVICES_BY_CONNECT, WATCH_SERVICES, Service, Upstream
from ...config_entries.entry import Entry
from ...config_entries.ingress_gateways import (
    ApiGateway,
    ApiListener,
    IngressGateway,
    InlineCertificate,
    TlsSettings,
    tls_settings,
)
from ...config_entries.ingress_parts import (
    ANY,
    CIPHER_SUITES,
    Backend,
    BackendLimits,
    ClientTimeouts,
    plain_host,
)
from ...config_entries.ingress_routes import TcpRoute
from ...config_entries.matching import JwtRequirement
from ...config_entries.mesh_wide import JwtProvider
from ...config_entries.schema import canonical_json, show
from ...config_entries.service_defaults import Limits, ServiceDefaults, UpstreamConfig
from ..inbound import jwt_provider
from ..matching import edits_of, jwt_of
from ..ports import upstream_named
from ..settings import merged
from .ingress_bindings import Route, attached, binding_keys, hosts_of, listed_services, routes_naming
from .ingress_rules import routes_of_rule, specificity
from .plan import GatewayPlan

PLANS_MAX = 256  # the cache of compiled gateways is cleared at this size


class IngressPlanner:
    """Compiles ingress gateways. Caches each result, since most catalog changes affect only endpoints."""

    def __init__(self) -> None:
        self._plans: dict[tuple[str, str], tuple[object, object, GatewayPlan]] = {}

    def __call__(self, state: State, row: Service) -> GatewayPlan:
        entries, services = state[CONFIG_ENTRIES], state[SERVICES_BY_CONNECT]
        of_entries, of_services, plan = self._plans.get((row.kind, row.name), (None, None, None))
        if plan and of_entries is entries and (of_services is services or WATCH_SERVICES not in plan.keys):
            return plan
        if len(self._plans) >= PLANS_MAX:
            self._plans.clear()
        plan = _plan(state, row)
        self._plans[row.kind, row.name] = entries, services, plan
        return plan


def _plan(state: State, row: Service) -> GatewayPlan:
    """Compiles one ingress or API gateway. Without a config entry, it gets no listeners."""
    entry = get_config(state, row.kind, row.name)
    builder = _Builder(state)
    if isinstance(entry, IngressGateway):
        builder.add_ingress_gateway(entry)
    elif isinstance(entry, ApiGateway):
        builder.add_api_gateway(entry)
    return builder.result(binding_keys(state, row.kind, row.name))


class _Builder:
    """Collects one gateway's resources, and the watch keys of the config entries that it reads."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._ingress = pb.Ingress()
        self._ports: dict[int, pb.Ingress.Port] = {}
        self._providers: dict[str, pb.Resource] = {}
        self._upstreams: dict[str, UpstreamConfig] = {}
        self._keys: set[WatchKey] = set()

    def result(self, keys: tuple[WatchKey, ...]) -> GatewayPlan:
        resources = {"ingress": pb.Resource(ingress=self._ingress), **self._providers}
        upstreams = tuple(_upstream(name, config) for name, config in self._upstreams.items())
        return GatewayPlan(resources, frozenset((*keys, *self._keys)), upstreams)

    def add_ingress_gateway(self, entry: IngressGateway) -> None:
        self._ingress.trusted_proxies.extend(entry.trusted_proxies)
        for listener, services in listed_services(self._state, entry):
            port = self._port(listener.port, listener.is_tcp, tls_settings(entry.tls, listener.tls))
            _set_timeouts(port, entry.timeouts, listener.timeouts)
            rules = port.listeners.add(host=ANY).rules
            for name, it in services.items():
                self._use(with_port(name, it.port), entry.defaults, it)
                route = pb.Route(
                    splits=[pb.Split(weight=ALL, target=with_port(name, it.port))],
                    request_headers=edits_of(it.request_headers),
                    response_headers=edits_of(it.response_headers),
                )
                hosts = it.hosts or [ANY if listener.is_tcp else f"{name}.ingress.*"]
                keeps = self._keeps_slashes(Backend(name=name))
                rules.add(hosts=dict.fromkeys(map(plain_host, hosts)), route=route, keep_slashes=keeps)

    def add_api_gateway(self, entry: ApiGateway) -> None:
        self._ingress.trusted_proxies.extend(entry.trusted_proxies)
        routes = routes_naming(self._state, entry.name)
        for listener in entry.listeners:
            port = self._port(listener.port, listener.is_tcp, tls_settings(entry.tls, listener.tls))
            port.max_request_headers_kb = listener.max_request_headers_kb
            _set_timeouts(port, entry.timeouts, listener.timeouts)
            rules: list[pb.Ingress.Rule] = []
            for route in attached(routes, entry.name, listener):
                rules += self._rules(route, listener)
                for it in route.services:
                    self._use(it.upstream, entry.defaults, it.limits)
            rules.sort(key=lambda it: specificity(it.route.match), reverse=True)
            port.listeners.add(host=listener.host, rules=rules)

    def _rules(self, route: Route, listener: ApiListener) -> Iterator[pb.Ingress.Rule]:
        hosts = hosts_of(route, listener)
        if isinstance(route, TcpRoute):
            splits = [pb.Split(weight=ALL, target=route.services[0].upstream)]
            yield pb.Ingress.Rule(hosts=hosts, route=pb.Route(name=route.name, splits=splits))
            return
        default, override = (it.jwt if it else None for it in (listener.default, listener.override))
        for at, rule in enumerate(route.rules):
            jwts = [self._jwt(it) for it in (override, None if rule.jwts else default, *rule.jwts) if it]
            keeps = rule.settings.keep_slashes or all(map(self._keeps_slashes, rule.services))
            for compiled in routes_of_rule(f"{route.name}/{at}", rule):
                yield pb.Ingress.Rule(hosts=hosts, route=compiled, jwt=filter(None, jwts), keep_slashes=keeps)

    def _keeps_slashes(self, backend: Backend) -> bool:
        """Whether the backend's service-defaults set KeepSlashes. False for a peer's, which are unknown."""
        own = None if backend.peer else self._read(ServiceDefaults.KIND, backend.name)
        return isinstance(own, ServiceDefaults) and own.keep_slashes

    def _jwt(self, requirement: JwtRequirement) -> pb.JwtRequirement | None:
        """Converts a JWT requirement, and adds its providers to the gateway's resources.
        A provider that does not exist stays in the requirement, so the gateway rejects its tokens."""
        for it in requirement.providers:
            entry, name = self._read(JwtProvider.KIND, it.name), f"jwt-provider/{it.name}"
            if isinstance(entry, JwtProvider) and name not in self._providers:
                self._providers[name] = pb.Resource(jwt_provider=jwt_provider(entry))
        return jwt_of(requirement)

    def _port(self, number: int, is_tcp: bool, tls: TlsSettings | None) -> pb.Ingress.Port:
        """Gets or creates a port, and adds the certificates of `tls`. Its listeners share all other
        settings."""
        if number not in self._ports:
            self._ports[number] = self._ingress.ports.add(port=number, tcp=is_tcp, tls=_tls(tls))
        port = self._ports[number]
        for name in tls.certificates if tls else ():
            port.tls.certificates.append(name)
            if isinstance(entry := self._read(InlineCertificate.KIND, name), InlineCertificate):
                self._ingress.certificates[name].chain_pem = entry.certificate
        return port

    def _use(self, upstream: str, defaults: BackendLimits | None, own: BackendLimits | None) -> None:
        """Adds an upstream. All routes to it share one connection pool, so their limits are merged."""
        self._upstreams[upstream] = merged(self._upstreams.get(upstream) or _config(defaults), _config(own))

    def _read(self, kind: str, name: str) -> Entry | None:
        self._keys.add(watch_config_entry(kind, name))
        return get_config(self._state, kind, name)


def _set_timeouts(port: pb.Ingress.Port, *timeouts: ClientTimeouts | None) -> None:
    """Sets the port's client time-outs. Later arguments override earlier ones."""
    for it in filter(None, timeouts):
        port.client_timeouts.MergeFrom(pb.Ingress.ClientTimeouts(**asdict(it)))


def _tls(tls: TlsSettings | None) -> pb.Ingress.Tls | None:
    if tls is None:
        return None
    ciphers = [CIPHER_SUITES[it] for it in tls.cipher_suites or CIPHER_SUITES]
    return pb.Ingress.Tls(allows_1_2=tls.allows_1_2, allows_1_3=tls.allows_1_3, ciphers=ciphers)


def _config(backend: BackendLimits | None) -> UpstreamConfig:
    if backend is None:
        return UpstreamConfig()
    limits = Limits(
        max_connections=backend.max_connections,
        max_pending=backend.max_pending,
        max_requests=backend.max_requests,
    )
    return UpstreamConfig(limits=limits, passive=backend.passive)


def _upstream(name: str, config: UpstreamConfig) -> Upstream:
    return replace(upstream_named(name), config_json=canonical_json(show(config)))
