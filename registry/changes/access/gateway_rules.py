"""Indexes an ingress gateway's rules by port and host, with their backends and guards (access checks)."""

from collections import defaultdict
from functools import cache
from typing import NamedTuple

from weft.guards.kinds import Denial, Guards, has_denial, ingress_port_guards, ingress_rule_guards
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.proxy_rules.hosts import HostTable

from ...mesh.access import Gateway


class Backend(NamedTuple):
    """A service that a gateway rule leads to, with the guards that requests pass on the way.

    If some requests reach the same service through different guards, that is a second Backend.
    """

    destination: str
    guards: Guards  # every guard between the client and the service
    selection: object  # only for comparing: it differs if a different set of requests may arrive here


class Rule(NamedTuple):
    match: pb.HttpMatch
    key: bytes  # `match`, serialised
    guards: Guards  # the gateway's own
    backends: tuple[Backend, ...]
    vouched_headers: set[str]  # only an authoriser may set these
    rewritten: pb.HttpMatch  # the paths that the backends see

    @property
    def reachable_backends(self) -> list[Backend]:
        return [backend for backend in self.backends if not has_denial(backend.guards)]


class Site(NamedTuple):
    port: int
    host: str


class RuleTable:
    def __init__(self, gateway: Gateway) -> None:
        self._guards = gateway.guards
        self._backends_of = cache(self._find_backends)
        self._listeners = defaultdict[int, dict[str, HostTable[list[Rule]]]](dict)  # by port and host
        self.sites: set[Site] = set()
        self.ways_to = defaultdict[str, list[tuple[Rule, Guards]]](list)  # by destination
        for port in gateway.ingress.ports:
            for listener in port.listeners:
                self._add_listener(port, listener)

    def rules(self, site: Site) -> list[Rule]:
        hosts = HostTable(self._listeners[site.port]).find(site.host)
        return (hosts.find(site.host) if hosts else None) or []

    def _add_listener(self, port: pb.Ingress.Port, listener: pb.Ingress.Listener) -> None:
        by_host: dict[str, list[Rule]] = {}
        for message in listener.rules:
            rule = self._compile_rule(port, message)
            for host in message.hosts:
                by_host.setdefault(port.server_name or host, []).append(rule)
            for backend in rule.backends:
                self.ways_to[backend.destination].append((rule, backend.guards))
        listener_host = port.server_name or listener.host
        self._listeners[port.port][listener_host] = HostTable(by_host)
        self.sites.update(Site(port.port, host) for host in (*by_host, listener_host))

    def _compile_rule(self, port: pb.Ingress.Port, rule: pb.Ingress.Rule) -> Rule:
        route = rule.route
        guards = (*ingress_port_guards(port), *ingress_rule_guards(rule))
        if rule.direct_response.status // 100 == 4:
            guards += (Denial(f"the fixed answer {rule.direct_response.status}"),)
        rewrites = route.prefix_rewrite, rule.path_rewrite, rule.host_rewrite
        backends = tuple(
            Backend(behind.destination, guards + behind.guards, (behind.selection, rewrites))
            for split in route.splits
            for behind in self._backends_of(split.target, port.tcp)
        )
        return Rule(
            match=route.match,
            key=route.match.SerializeToString(),
            guards=guards,
            backends=backends,
            vouched_headers=self._guards.authorizer_headers(rule),
            rewritten=_rewritten_paths(rule),
        )

    def _find_backends(self, service: str, is_tcp: bool) -> list[Backend]:
        """Returns a `Backend` for each service to which the router of `service` leads, and set of guards.

        Those guards are what the router's routes require. `is_tcp` takes only the route of TCP connections.
        """
        routes = [self._guards.tcp_route(service)] if is_tcp else self._guards.http_routes(service)
        matches = [(route.match, route.prefix_rewrite) for route in self._guards.upstream(service).routes]
        backends = []
        for destination in sorted({name for route in routes for name in route.destinations}):
            by_route = [route.guards if destination in route.destinations else None for route in routes]
            depends_on_route = len(set(by_route)) > 1
            selection = (matches, by_route) if depends_on_route else None
            for guards in dict.fromkeys(by_route):
                if guards is not None:
                    backends.append(Backend(destination, guards, selection))
        return backends


def _rewritten_paths(rule: pb.Ingress.Rule) -> pb.HttpMatch:
    if rule.path_rewrite:
        return pb.HttpMatch(path_exact=rule.path_rewrite)
    if rule.route.prefix_rewrite:
        return pb.HttpMatch(path_prefix=rule.route.prefix_rewrite)
    return rule.route.match
