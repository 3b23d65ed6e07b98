"""Finds the settings of a config entry that have no effect where they stand, or a surprising one."""

from collections.abc import Callable

from weft.protocol.audiences import audience_fault
from weft.protocol.ports import ANY_PORT
from weft.proxy_rules.filters import authorizer_headers

from ..catalog.proxy_config import (
    NO_CONFIG,
)
from ..catalog.state import State
from ..catalog.tables.config_entries import get_config
from ..catalog.tables.services import (
    API_GATEWAY,
    INGRESS_GATEWAY,
    SERVICES_BY_CONNECT,
    SERVICES_BY_NAME,
)
from ..config_entries.affects import Affects, Guards, Proxies
from ..config_entries.entry import Entry
from ..config_entries.ext_authz import ExtAuthz
from ..config_entries.inbound import ServiceRateLimits
from ..config_entries.ingress_gateways import (
    ApiGateway,
    IngressGateway,
    IngressService,
    tls_settings,
)
from ..config_entries.ingress_parts import Backend
from ..config_entries.ingress_routes import PREFIX, HttpRoute, HttpRule
from ..config_entries.mesh_wide import JwtProvider, Mesh
from ..config_entries.own_cluster import self_references
from ..config_entries.routing import RouteDestination, ServiceResolver, ServiceRoute
from ..config_entries.schema import non_defaults, walk_objects
from ..config_entries.service_defaults import (
    NEEDS_INTERVAL,
    PassiveHealthCheck,
    PortDefaults,
    ProxyDefaults,
    ServiceDefaults,
)
from ..config_entries.service_intentions import (
    DefaultIntention,
    Permission,
    ServiceIntentions,
    SourceIntention,
)
from ..config_entries.settings import given_settings
from ..config_entries.shadows import covered_jwt_allows
from ..mesh.gateways.egress_links import find_egress_link
from ..mesh.guards import defaults_of, port_authorizer
from ..mesh.inbound import port_rules
from ..mesh.permissive import describe_opening, permissive_services
from ..mesh.ports import default_port_of, ports_of, protocol_of
from ..mesh.settings import parse_defaults
from .redirect_loops import redirect_loops
from .remarks import Flaw, Remarks, remark_on
from .roles import GATEWAY_ROLES
from .unknown_keys import unknown_keys

_PLACES = {
    Proxies.INGRESS: "at an ingress gateway",
    Proxies.EGRESS_GATEWAY: "at an egress gateway",
    Proxies.MESH_GATEWAY: "at a mesh gateway",
    Proxies.LINKED: "behind an egress gateway",
}
_OF_RETRIES = ("PerTryTimeout", "RetryBackoff", "RetryBudget", "RetryBodyBytes")
_NARROWING = (
    "ExtAuthz",
    "JWT",
    "Limits",
    "RateLimits",
    "MaxInboundConnections",
    "MaxInboundRequests",
    "LocalRequestTimeoutMs",
)


def ignored_settings(state: State, entry: Entry, may_read: Callable[[str], bool]) -> Remarks:
    for path, part in self_references(entry, state.datacenter):
        text = f"the peer {state.datacenter.lower()} is this cluster, and matches nothing here"
        yield remark_on(path, f"{text}; name local services without a peer", is_flaw=_has_deny(part))
    for path, part in walk_objects(entry):
        for remark in _check_port_name(state, path, *_named_port(entry.name, part), may_read):
            yield from _check_denied_port(state, entry.name, part, *remark)
        yield from _check_rewrite_slash(path, part)
        yield from _check_interval(path, part)
        for spec, _ in non_defaults(part):
            if spec.affects and (why := spec.affects.ignored_because):
                yield f"{path}.{spec.name}".lstrip("."), f"has no effect: {why}"
            elif isinstance(part, RouteDestination) and spec.name in _OF_RETRIES and not part.has_retries:
                text = "has no effect on a route without retries; set NumRetries"
                yield remark_on(f"{path}.{spec.name}", text, is_flaw=spec.name == "PerTryTimeout")
    if entry.IS_OF_SERVICE and may_read(entry.name):
        yield from _check_proxy_kind(state, entry)
    if isinstance(entry, ServiceDefaults) and entry.limits_requests and may_read(entry.name):
        yield from _check_request_limits(state, entry)
    if isinstance(entry, ServiceDefaults) and entry.is_permissive:
        yield (
            "MutualTLSMode",
            f"{describe_opening(entry.name)}. The application sees such calls come from loopback",
        )
    if isinstance(entry, Mesh) and not entry.allows_permissive:
        for service in filter(may_read, permissive_services(state)):
            yield (
                "AllowEnablingPermissiveMutualTLS",
                f"does not close {service}; make its MutualTLSMode strict",
            )
    if isinstance(entry, JwtProvider) and (fault := audience_fault(entry.audiences)):
        yield Flaw("Audiences", fault)
    if isinstance(entry, ProxyDefaults):
        is_valid = parse_defaults(entry.config) is not NO_CONFIG
        read = {
            key
            for key, value in entry.config.items()
            if is_valid and parse_defaults({key: value}) != NO_CONFIG
        }
        yield from unknown_keys("Config", entry.config, {"protocol", *read})
        for path, part in walk_objects(parse_defaults(entry.config), "Config"):
            yield from _check_interval(path, part)
    if isinstance(entry, ApiGateway | IngressGateway):
        yield from _check_listeners(state, entry)
    if isinstance(entry, HttpRoute):
        yield from map(Flaw._make, redirect_loops(state, entry))
    if isinstance(entry, ServiceIntentions):
        yield from map(Flaw._make, dropped_headers(state, entry))
        yield from map(Flaw._make, _check_optional_jwts(entry))


def _has_deny(part: object) -> bool:
    return any(
        isinstance(rule, SourceIntention | Permission | DefaultIntention) and rule.action == "deny"
        for _, rule in walk_objects(part)
    )


def narrowing_fields(entry: Entry, path: str) -> list[str]:
    """Returns the fields at or below `path` that keep calls from a service."""
    found = list[str]()
    for at, part in walk_objects(entry):
        found += (
            f"{at}.{spec.name}".lstrip(".") for spec, _ in non_defaults(part) if spec.name in _NARROWING
        )
        if isinstance(part, SourceIntention) and part.permissions:
            found.append(f"{at}.Permissions")
        if isinstance(part, SourceIntention | Permission | DefaultIntention) and part.action == "deny":
            found.append(f"{at}.Action".lstrip("."))
    return [field for field in found if field == path or field.startswith((f"{path}.", f"{path}["))]


def _check_interval(path: str, part: object) -> Remarks:
    for name in part.rates_without_interval if isinstance(part, PassiveHealthCheck) else ():
        yield Flaw(f"{path}.{name}", NEEDS_INTERVAL)


def _check_denied_port(state: State, service: str, part: object, path: str, text: str) -> Remarks:
    """A deny on a port that no instance has is misspelt, unless the service declares that port."""
    declared = {port.name for port in defaults_of(state, service).ports}
    if isinstance(part, Permission) and part.action == "deny" and part.port not in declared:
        yield Flaw(path, f"{text}; to deny a future port, list it in Ports of the service-defaults first")
    else:
        yield path, text


def _check_proxy_kind(state: State, entry: Entry) -> Remarks:
    if state[SERVICES_BY_CONNECT].has_prefix((entry.name,)):
        return
    rows = list(state[SERVICES_BY_NAME].prefix((entry.name,)))
    kinds = {row.kind for row in rows}
    roles = (
        gateway_role
        for kind, gateway_role in GATEWAY_ROLES.items()
        if kind in kinds or get_config(state, kind, entry.name)
    )
    role = next(roles, Proxies.LINKED if find_egress_link(state, entry.name) else None)
    named: tuple[str, ...] = ()  # a remark on an object holds for its fields
    for path, affects, *_ in given_settings(entry):
        if path.startswith(named) or not affects.proxies & ~Proxies.CALLERS:
            continue
        if text := _check_role(affects, role) if role else _check_no_proxy(state, entry.name, affects):
            named += f"{path}.", f"{path}["
            # A service's first sidecar must find its guards, so they may come before it.
            is_settled = role or (affects.guards and _redirect_target(state, entry.name))
            is_outage = role and role in affects.refused_by
            fields = [path] if is_outage else narrowing_fields(entry, path) if is_settled else []
            yield from (remark_on(field, text, is_flaw=bool(fields)) for field in fields or [path])
    if isinstance(entry, ServiceRateLimits):
        for at, limit in enumerate(entry.limits):
            if role is Proxies.INGRESS and limit.match and limit.match.sources:
                yield Flaw(
                    f"Limits[{at}].Match.Sources", "has no effect: a gateway's clients are not services"
                )
    if isinstance(entry, ServiceDefaults) and port_authorizer(entry, ""):
        for gateway in (get_config(state, kind, entry.name) for kind in (INGRESS_GATEWAY, API_GATEWAY)):
            if isinstance(gateway, ApiGateway | IngressGateway):
                yield from (
                    Flaw(*finding) for finding in _check_listeners(state, gateway) if finding[0] == "ExtAuthz"
                )


def _check_role(affects: Affects, role: Proxies) -> str:
    if role in affects.refused_by:
        return f"is not supported {_PLACES[role]}, so all calls are denied"
    return "" if role in affects.proxies else f"has no effect {_PLACES[role]}"


def _check_no_proxy(state: State, service: str, affects: Affects) -> str:
    """Returns why a setting has no effect on a service that has no proxy, or "" if it may have one.

    Not every setting needs a sidecar: a native application checks its intentions itself, and an egress
    gateway may be linked to the service later.
    """
    if affects.guards in (Guards.PORT, Guards.CALLER) and (to := _redirect_target(state, service)):
        return f"has no effect: calls are redirected to {to}, whose own guards decide"
    needs_sidecar = affects.guards is Guards.PORT or affects.proxies is Proxies.SIDECAR
    if needs_sidecar and state[SERVICES_BY_NAME].has_prefix((service,)):
        return f"has no effect: no instance of {service} has a sidecar"
    return ""


def _check_request_limits(state: State, entry: ServiceDefaults) -> Remarks:
    on_tcp = "has no effect on TCP; use MaxInboundConnections"
    for at, port in enumerate(entry.ports):
        if port.max_inbound_requests and protocol_of(state, entry.name, port.name) == "tcp":
            yield Flaw(f"Ports[{at}].MaxInboundRequests", on_tcp)
    if not entry.max_inbound_requests:
        return
    ports = ports_of(state, entry.name)
    sharing = {port.name for port in ports} - {port.name for port in entry.ports if port.max_inbound_requests}
    has_unnamed_port = any(not row.ports for row in state[SERVICES_BY_NAME].prefix((entry.name,)))
    if has_unnamed_port or not default_port_of(ports):
        sharing.add("")
    if not sharing:
        yield "MaxInboundRequests", "has no effect: every port has a number of its own"
    elif all(protocol_of(state, entry.name, port) == "tcp" for port in sharing):
        yield Flaw("MaxInboundRequests", on_tcp)


def _check_listeners(state: State, entry: ApiGateway | IngressGateway) -> Remarks:
    general = port_authorizer(defaults_of(state, entry.name), "")
    own = isinstance(entry, ApiGateway) and entry.ext_authz
    if general and own:
        yield "ExtAuthz", "the api-gateway entry overrides the gateway's service-defaults"
    for listener in entry.listeners:
        if listener.is_tcp and general:
            yield Flaw(
                "ExtAuthz",
                f"cannot check TCP, so setting it in service-defaults closes port {listener.port}",
            )
        elif listener.is_tcp and own:
            yield Flaw(
                "ExtAuthz", f"has no effect on the TCP port {listener.port}; set it in the HTTP routes"
            )
        if entry.tls and entry.tls.clients and not (listener.redirects or tls_settings(entry.tls, listener)):
            yield Flaw(
                "TLS.FrontendValidation",
                f"has no effect on port {listener.port}, which does not terminate TLS; set it by listener",
            )


def _check_optional_jwts(entry: ServiceIntentions) -> Remarks:
    for number, source in enumerate(entry.sources):
        for at, wide in enumerate(source.permissions):
            for place, is_narrower in covered_jwt_allows(source.permissions, at).items():
                if not is_narrower and wide.port in ("", ANY_PORT, source.permissions[place].port):
                    text = f"is optional: Permissions[{at}] allows the same without one; remove either"
                    yield f"Sources[{number}].Permissions[{place}].JWT", text


def _redirect_target(state: State, service: str) -> str:
    entry = get_config(state, ServiceResolver.KIND, service)
    to = entry.redirect.service if isinstance(entry, ServiceResolver) and entry.redirect else ""
    return "" if to == service else to


def dropped_headers(state: State, entry: ServiceIntentions) -> Remarks:
    vouched = authorizer_headers(port_rules(state, entry.name, ""))
    if not vouched:
        return
    for path, part in walk_objects(entry):
        if not (isinstance(part, Permission) and part.http):
            continue
        for header in part.http.headers:
            if header.name.lower().encode() in vouched:
                yield (
                    path,
                    f"never sees {header.name}: the authorizer sets it only after intentions have decided",
                )


def _check_port_name(
    state: State, path: str, service: str, port: str, may_read: Callable[[str], bool]
) -> Remarks:
    if port in ("", ANY_PORT) or not may_read(service):
        return
    rows = list(state[SERVICES_BY_NAME].prefix((service,)))
    names = sorted({named_port.name for row in rows for named_port in row.ports})
    if rows and port not in names:
        choices = f"its ports: {', '.join(names)}" if names else "its port has no name, so leave the name out"
        yield path, f"no instance of {service} has a port {port} ({choices})"


def _check_rewrite_slash(path: str, part: object) -> Remarks:
    """Yields a warning for each prefix rewrite that drops a slash, and so joins two segments of a path."""
    if isinstance(part, HttpRule) and (rewrite := part.settings.rewrite):
        paths = [match.path for match in part.matches] or [None]
        prefixes = [
            path_match.value if path_match and path_match.match else "/"
            for path_match in paths
            if not path_match or path_match.match in ("", PREFIX)
        ]
        name = "Filters.URLRewrite.Path"
        new = rewrite.path
    elif isinstance(part, ServiceRoute) and part.destination and part.match and part.match.http:
        prefixes = [part.match.http.path_prefix]
        name = "Destination.PrefixRewrite"
        new = part.destination.prefix_rewrite
    else:
        return
    for old in prefixes:
        if new and old.endswith("/") and not new.endswith("/"):
            yield f"{path}.{name}", f"rewrites {old}a to {new}a; write {new}/ to keep the slash"


def _named_port(own: str, part: object) -> tuple[str, str]:
    match part:
        case Backend(peer="") | IngressService():
            return part.name, part.port
        case RouteDestination(peer="") | ExtAuthz(peer=""):
            return part.service or own, part.port
        case Permission() | ServiceRoute():
            return own, part.port
        case PortDefaults():
            return own, part.name
    return "", ""
