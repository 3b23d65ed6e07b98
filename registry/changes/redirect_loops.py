"""Finds the redirects of an http-route that send a client back to their own rule."""

from collections.abc import Iterator

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.proxy_rules.matches import matches_path

from ..catalog.state import State
from ..catalog.tables.config_entries import get_config
from ..config_entries.ingress_filters import RequestRedirect
from ..config_entries.ingress_gateways import ApiGateway, ApiListener, tls_settings
from ..config_entries.ingress_routes import HttpRoute, HttpRule
from ..mesh.gateways.ingress_bindings import attached_routes, gateway_routes, intersect_hosts
from ..mesh.gateways.ingress_rules import routes_of_rule, specificity


def redirect_loops(state: State, route: HttpRoute) -> Iterator[tuple[str, str]]:
    """Yields (field path, warning) for each redirect rule of the route that matches its own target.

    It leaves out the loops that a condition or another rule may end.
    """
    redirects = [(at, rule, to) for at, rule in enumerate(route.rules) if (to := rule.settings.redirect)]
    if not redirects:
        return
    for gateway, listener, rivals in _listeners(state, route):
        for at, rule, to in redirects:
            comes_back = _targets_same_listener(to, gateway, listener, route)
            if comes_back and any(_matches_own_target(to, match, rivals) for match in _matches(rule)):
                text = f"loops at {gateway.name}:{listener.port}, because the rule matches its own target"
                yield f"Rules[{at}].Filters.RequestRedirect", f"{text}; change the target or narrow Matches"


def _listeners(
    state: State, route: HttpRoute
) -> Iterator[tuple[ApiGateway, ApiListener, list[pb.HttpMatch]]]:
    """Yields the route's listeners, each with the matches of all routes that share a host with it."""
    for name in sorted({parent.name for parent in route.parents}):
        if not isinstance(gateway := get_config(state, ApiGateway.KIND, name), ApiGateway):
            continue
        routes = gateway_routes(state, name)
        for listener in (
            listener for listener in gateway.listeners if attached_routes([route], name, listener)
        ):
            hosts = set(intersect_hosts(route, listener))
            attached = attached_routes(routes, name, listener)
            sharing = (
                other_route for other_route in attached if hosts & {*intersect_hosts(other_route, listener)}
            )
            rules = (
                rule
                for other_route in sharing
                if isinstance(other_route, HttpRoute)
                for rule in other_route.rules
            )
            yield gateway, listener, [match for rule in rules for match in _matches(rule)]


def _matches(rule: HttpRule) -> Iterator[pb.HttpMatch]:
    return (route.match for route in routes_of_rule("", rule))


def _targets_same_listener(
    to: RequestRedirect, gateway: ApiGateway, listener: ApiListener, route: HttpRoute
) -> bool:
    scheme, usual = ("https", 443) if tls_settings(gateway.tls, listener) else ("http", 80)
    port = to.port or (usual if to.scheme else listener.port)
    is_own_host = not to.hostname or to.hostname.lower() in intersect_hosts(route, listener)
    return is_own_host and to.scheme in ("", scheme) and port == listener.port


def _matches_own_target(to: RequestRedirect, match: pb.HttpMatch, rivals: list[pb.HttpMatch]) -> bool:
    if match.headers or (to.query and match.query) or {*match.methods} - {"GET"}:
        return False
    new = to.path and (to.path.full or to.path.prefix)
    path = new or match.path_exact or match.path_prefix
    rank = specificity(match)
    return (not new or matches_path(match, new)) and not any(
        matches_path(rival, path) and specificity(rival) >= rank for rival in rivals if rival != match
    )
