"""Refuses a config entry or registration that no proxy could use, as judged by `weft.proxy_rules`.

Only the API calls this. An invalid config entry that is already stored still loads, and the proxy isolates
the invalid resource.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from functools import partial
from typing import Any

from cryptography import x509

from weft.kernel import pem
from weft.kernel.errors import ConfigError
from weft.kernel.limits import INSTANCE_KEY_BYTES_MAX
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.proxy_rules import filters, gateways, inbound, routes, targets, values
from weft.proxy_rules.budget import UPSTREAM_BUDGET, Cost, check_cost, check_rings, cost_of
from weft.proxy_rules.headers import gateway_only_headers
from weft.proxy_rules.report import validation_error

from ..catalog.listen_address import listener_address
from ..catalog.proxy_config import NO_CONFIG, read_upstream
from ..catalog.servers import SERVER_SERVICE
from ..catalog.state import Cluster, State
from ..catalog.tables.config_entries import CONFIG_ENTRIES, get_config, routing_entries
from ..catalog.tables.services import Service, bind_address
from ..config_entries.acme_certificate import AcmeCertificate
from ..config_entries.entry import Entry
from ..config_entries.errors import InvalidEntry
from ..config_entries.ext_authz import ExtAuthz
from ..config_entries.inbound import FaultRule, RateLimitRule
from ..config_entries.ingress_parts import FrontendValidation
from ..config_entries.ingress_routes import HttpRule
from ..config_entries.matching import HashPolicy, HeaderEdits
from ..config_entries.mesh_wide import ExportedServices, JwtProvider
from ..config_entries.routing import RouteDestination, ServiceResolver, ServiceSplit
from ..config_entries.schema import walk_objects
from ..config_entries.service_defaults import ActiveHealthCheck, ProxyDefaults, ServiceDefaults
from ..discovery_chain.chain import Chain
from ..discovery_chain.compile import compile_chain
from ..discovery_chain.validate import affected_services
from ..errors import ImpossibleChain
from .gateways.ingress_rules import compile_filters, routes_of_rule
from .guards import ext_authz_to_pb, port_authorizer
from .inbound import fault_to_pb, jwt_provider_to_pb, limit_to_pb, telemetry_to_pb
from .matching import edits_to_pb, hash_policy_to_pb, health_check_to_pb
from .routes import compile_routes
from .settings import parse_defaults
from .targets import compile_target


def _check_rule(rule: HttpRule) -> None:
    for route in routes_of_rule("", rule):
        routes.check_route(route, is_answered=not rule.services)
    filters.check_filters(compile_filters(rule.settings))


def _check_authorizer(authorizer: ExtAuthz) -> None:
    if message := ext_authz_to_pb(authorizer):
        filters.check_ext_authz(message)


def _check_service(entry: ServiceDefaults) -> None:
    for port in ("", *(port.name for port in entry.ports)):
        if (
            (authorizer := port_authorizer(entry, port))
            and authorizer.service == entry.name
            and not authorizer.peer
        ):
            is_exempt = authorizer.port and not port_authorizer(entry, authorizer.port)
            values.require(
                is_exempt, "ExtAuthz: the authorizer would call itself; use another service or an exempt Port"
            )


def _check_roots(roots: str) -> None:
    values.require(
        "PRIVATE KEY" not in roots, "CACertificates contains a private key, visible to readers; remove it"
    )
    try:
        x509.load_pem_x509_certificates(pem.stored_certificates(roots.encode(), "CACertificates"))
    except ConfigError, ValueError, x509.InvalidVersion:
        raise values.Unusable(
            "CACertificates cannot be read; it must contain inline PEM certificates"
        ) from None


def _check_defaults(entry: ProxyDefaults) -> None:
    inbound.check_telemetry(telemetry_to_pb(entry))
    check_nested_objects(parse_defaults(entry.config), "Config")


_CHECKS: dict[type, Callable[[Any], None]] = {
    HeaderEdits: lambda edits: routes.check_edits(edits_to_pb(edits) or pb.HeaderEdits()),
    HashPolicy: lambda policy: routes.check_hash(hash_policy_to_pb((policy,)) or pb.HashPolicy()),
    ActiveHealthCheck: lambda check: targets.check_health_check(
        health_check_to_pb(check) or pb.HealthCheck()
    ),
    FaultRule: lambda fault: inbound.check_fault(fault_to_pb(fault)),
    RateLimitRule: lambda limit: inbound.check_limit(limit_to_pb(limit)),
    JwtProvider: lambda provider: inbound.check_provider(provider.name, jwt_provider_to_pb(provider)),
    HttpRule: _check_rule,
    AcmeCertificate: lambda certificate: _check_roots(certificate.roots) if certificate.roots else None,
    ExtAuthz: _check_authorizer,
    ServiceDefaults: _check_service,
    FrontendValidation: lambda validation: _check_roots(validation.roots),
    ProxyDefaults: _check_defaults,
}
"""Extra checks for the objects inside config entries, by type. Their schemas accept some values that proxies
reject. A property test fails if a check is missing."""


def check_entry(entry: Entry, datacenter: str) -> None:
    """Checks a config entry on its own. An empty `datacenter` is unknown. Raises InvalidEntry."""
    to = entry.redirect if isinstance(entry, ServiceResolver) else None
    if to and datacenter and to.datacenter not in ("", datacenter):
        raise InvalidEntry(
            "",
            f'service-resolver "{entry.name}": Redirect.Datacenter "{to.datacenter}" is another datacenter, '
            f'which is not supported: omit it, or set it to "{datacenter}"',
            field="Redirect.Datacenter",
        )
    if isinstance(entry, ExportedServices) and any(
        service.name == SERVER_SERVICE for service in entry.services
    ):
        why = f'"{SERVER_SERVICE}" names the servers, which are never exported: omit it'
        raise InvalidEntry(entry.kind, why, field="Services")
    check_nested_objects(entry)


def check_nested_objects(value: object, path: str = "") -> None:
    """Applies `_CHECKS` to each object nested in a config entry or upstream Config. Raises InvalidEntry."""
    for at, part in walk_objects(value, path):
        if (check := _CHECKS.get(type(part))) and (why := validation_error(check, part)):
            raise InvalidEntry(at, why)


def trusted_headers(entries: Iterable[Entry]) -> frozenset[bytes]:
    """Returns the headers that no router or splitter may edit, given the JWT providers among `entries`."""
    forwarding = (entry.forwarding for entry in entries if isinstance(entry, JwtProvider))
    return gateway_only_headers(forward.header.lower() for forward in forwarding if forward)


def check_trusted_headers(state: State, entry: Entry) -> None:
    """Raises InvalidEntry if a route edits one of the `trusted_headers`. Routes run after the ingress
    gateway's checks, so such an edit could forge the header."""
    edited = [
        (at, name.lower())
        for at, part in walk_objects(entry)
        if isinstance(part, RouteDestination | ServiceSplit) and (edits := part.request_headers)
        for name in (*edits.set, *edits.add, *edits.remove)
    ]
    if not edited:
        return
    ours = trusted_headers(row.entry for row in state[CONFIG_ENTRIES].prefix((JwtProvider.KIND,)))
    for at, name in edited:
        if name.encode() in ours:
            why = f"{name!r} is a trusted header; only a gateway's entry may edit it"
            raise InvalidEntry(f"{at}.RequestHeaders", why)


def check_routes(before: State, after: State, entry: Entry) -> Generator[None]:
    """Checks each discovery chain that the config entry affects. Raises ImpossibleChain."""
    for service in affected_services([(entry.kind, entry.name)], routing_entries(after)):
        check_chain(before, after, service)
        yield


def check_chain(before: State, after: State, service: str) -> None:
    """Raises ImpossibleChain if proxies would reject the service's discovery chain. A chain that was already
    broken passes, so that one team's mistake cannot block another team's writes."""
    why = next(_routing_errors(after, service), "")
    if why and not any(_routing_errors(before, service)):
        raise ImpossibleChain(f'discovery chain "{service}": {why}')


def _routing_errors(state: State, service: str) -> Iterator[str]:
    if cluster := state.cluster:
        chain = compile_chain(service, cluster.datacenter, partial(get_config, state))
        yield from chain_errors(cluster, chain)


def chain_errors(cluster: Cluster, chain: Chain) -> Iterator[str]:
    try:
        compiled = compile_routes(chain, UPSTREAM_BUDGET)
        check_cost(cost_of(compiled).plus(Cost(targets=len(chain.targets))), UPSTREAM_BUDGET)
    except values.Unusable as error:
        yield str(error)
        return
    for route in compiled:
        if why := validation_error(routes.check_route, route):
            yield f"route {route.name}: {why}"
    reached = {
        name: compile_target(cluster, target, chain, NO_CONFIG, None)
        for name, target in chain.targets.items()
    }
    for name, target in reached.items():
        if why := validation_error(targets.check_settings, target):
            yield f"target {name}: {why}"
    if why := validation_error(check_rings, reached.values()):
        yield why


def check_instance(row: Service, node_address: str) -> None:
    """Checks a registration. Raises InvalidEntry."""
    if (row.connects_to or row.is_gateway) and (
        why := validation_error(values.check_instance_key, row.instance_key)
    ):
        raise InvalidEntry("ID", f"{why} in {INSTANCE_KEY_BYTES_MAX} bytes")
    if not row.proxy:
        return
    own = ["{}:{}".format(*listener_address(row, node_address))]
    for at, upstream in enumerate(row.proxy.upstreams):
        where = f"Proxy.Upstreams[{at}]"
        check_nested_objects(read_upstream(upstream.config_json, f"{where}.Config"), f"{where}.Config")
        if upstream.local_bind_port and (
            why := validation_error(
                gateways.check_listener, bind_address(upstream), upstream.local_bind_port, own
            )
        ):
            raise InvalidEntry(where, why)
