"""Finds the access controls ("guards") that a request must pass behind an ingress gateway's rule.

They apply on routers, splitters, mirrors and failovers, also in peers.

Operators write the rules, but each team writes its service's routes. So a route that leaves its service
inherits the guards of all rules that lead to the same place, and reaches only ports that a rule names.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from weft.pb.mesh.v1 import mesh_pb2 as pb

from ..protocol.peers import qualified, split_qualified
from ..protocol.ports import split_port, with_port, without_port
from ..proxy_rules.filters import rules_of
from .kinds import ClientCertificate, Denial, Guard, Guards, ingress_port_guards, ingress_rule_guards


class GuardedRoute(NamedTuple):
    """A service route's destinations, such as `orders@west:grpc`, and the access conditions it inherits.

    `hidden_by` names the other upstreams that lead there too, and some of whose paths a rule may hide.
    """

    destinations: frozenset[str]
    guards: Guards = ()
    hidden_by: frozenset[str] = frozenset()


class IngressGuards:
    """Computes the access conditions (guards) that services' routes inherit from an ingress's rules.

    `resources` has the gateway's upstreams and targets. An upstream without routes leads to itself.
    """

    def __init__(self, ingress: pb.Ingress, resources: Mapping[str, pb.Resource]) -> None:
        self._resources = resources
        self._guards = _guards_by_upstream(ingress)
        self._common: dict[str, Guards] = {}
        for port, rule, name in _backends(ingress):
            own = (*ingress_port_guards(port), *ingress_rule_guards(rule))
            self._common[name] = tuple(guard for guard in self._common.get(name, own) if guard in own)
        self._default_ports = {
            without_port(upstream_name): self.upstream(upstream_name).default_port
            for upstream_name in self._guards
        }
        self._named = set(map(self._canonical_name, self._guards))
        self._guarding = defaultdict[str, list[str]](list)  # service -> the guarded upstreams that lead to it
        self._hidden = set(_behind_hiding_rules(ingress))
        for name in (name for name, guards in self._guards.items() if guards or name in self._hidden):
            for service in self._services(name, with_mirrors=False):  # mirrors do not pass guards on
                self._guarding[service].append(name)
        self._reach = {
            upstream_name: self._services(upstream_name, with_mirrors=True) for upstream_name in self._guards
        }
        by_http = (name for port, _, name in _backends(ingress) if not port.tcp)
        self._http_services = {service for name in by_http for service in self._reach[name]}
        self._vouched = defaultdict[str, set[str]](set)
        for rule in (
            port_rule
            for port in ingress.ports
            for port_rule in rules_of(port)
            if port_rule.ext_authz.vouched_headers
        ):
            for service in self._reachable_services(rule):
                self._vouched[service].update(rule.ext_authz.vouched_headers)

    @property
    def published(self) -> Iterable[str]:
        return self._guards

    def upstream(self, name: str) -> pb.Upstream:
        return self._resources.get(f"upstream/{name}", pb.Resource()).upstream

    def http_routes(self, name: str) -> list[GuardedRoute]:
        """Returns the destinations and inherited guards of each route of the upstream `name`.

        An upstream without routes gets one item.
        """
        routes = [self._resolve_route(name, _targets(route)) for route in self.upstream(name).routes]
        return routes or [self.tcp_route(name)]

    def tcp_route(self, name: str) -> GuardedRoute:
        upstream = self.upstream(name)
        splits = (split.target for route in upstream.routes[-1:] for split in route.splits)
        return self._resolve_route(name, filter(None, [upstream.default_target, *splits]))

    def common_guards(self, name: str) -> Guards:
        """The guards that every request for the upstream has passed already."""
        return self._common[name]

    def backends(self, rule: pb.Ingress.Rule) -> frozenset[str]:
        """The ports that the rule names, each in one spelling."""
        return frozenset(self._canonical_name(split.target) for split in rule.route.splits)

    def authorizer_headers(self, rule: pb.Ingress.Rule) -> set[str]:
        """The headers that the rule's backends get from an authoriser, by this rule or by another."""
        backends = self._reachable_services(rule) if self._vouched else ()
        return set(rule.ext_authz.vouched_headers).union(
            *(self._vouched.get(backend, ()) for backend in backends)
        )

    def may_carry_http(self, rule: pb.Ingress.Rule) -> bool:
        """Whether a client could send HTTP through this TCP rule to a service that also has an HTTP rule.

        A target whose protocol is declared as `tcp` does not count.
        """
        names = (
            split.target
            for split in rule.route.splits
            if self.upstream(split.target).protocol != pb.PROTOCOL_TCP
        )
        return any(self._reach[name] & self._http_services for name in names)

    def _resolve_route(self, name: str, target_ids: Iterable[str]) -> GuardedRoute:
        own = self._canonical_name(name)
        guards = list[Guard]()
        hidden_by = set[str]()
        destinations = frozenset(self._destinations(target_ids)) or frozenset([own])
        for destination in sorted(destinations - {own}):
            service, port = split_port(destination)
            keeps_port = port in (split_port(name)[1], split_port(own)[1])
            is_own = _service_name(service) == _service_name(name)
            if not (is_own or self._is_published(service, port, keeps_port)):
                guards.append(Denial(f"the deny of the unpublished port {service}:{port or 'default'}"))
            for other in self._guarding.get(service, ()):
                # A fail-over is shared by all ports of a service, and by all who route to it.
                is_shared = without_port(other) == without_port(name) or (
                    is_own and service != without_port(other) and without_port(name) in self._reach[other]
                )
                if other != name and not (keeps_port and is_shared):
                    guards += self._guards[other]
                    hidden_by.add(other)
        return GuardedRoute(destinations, tuple(dict.fromkeys(guards)), frozenset(hidden_by & self._hidden))

    def _is_published(self, service: str, port: str, keeps_port: bool) -> bool:
        """Whether the ingress exposes this port of `service`, so that another service's route may lead to it.

        A rule must name the port. A peer's service counts as our service of that name, unless a rule names
        it. A service that no rule names exposes its default port, and the port that was called
        (`keeps_port`).
        """
        named = next(
            (
                candidate
                for candidate in (service, _service_name(service))
                if candidate in self._default_ports
            ),
            None,
        )
        return (
            self._canonical_name(with_port(named, port)) in self._named if named else keeps_port or not port
        )

    def _reachable_services(self, rule: pb.Ingress.Rule) -> set[str]:
        return {service for split in rule.route.splits for service in self._reach[split.target]}

    def _services(self, name: str, *, with_mirrors: bool) -> set[str]:
        targets = {
            target_id for route in self.upstream(name).routes for target_id in _targets(route, with_mirrors)
        }
        return set(map(without_port, (name, *self._destinations(targets))))

    def _destinations(self, target_ids: Iterable[str]) -> Iterator[str]:
        for first in map(self._target, target_ids):
            for target in first, *map(self._target, first.failover):
                yield self._canonical_name(
                    with_port(qualified(target.service, target.peer), split_port(target.id)[1])
                )

    def _target(self, target_id: str) -> pb.Target:
        return self._resources[f"target/{target_id}"].target

    def _canonical_name(self, name: str) -> str:
        service, port = split_port(name)
        return service if port == self._default_ports.get(service) else name


def _service_name(name: str) -> str:
    return split_qualified(without_port(name))[0]


def _targets(route: pb.Route, with_mirrors: bool = True) -> list[str]:
    return [
        *(split.target for split in route.splits),
        *(mirror.target for mirror in route.mirrors if with_mirrors),
    ]


def _backends(ingress: pb.Ingress) -> Iterator[tuple[pb.Ingress.Port, pb.Ingress.Rule, str]]:
    rules = ((port, rule) for port in ingress.ports for rule in rules_of(port))
    return ((port, rule, split.target) for port, rule in rules for split in rule.route.splits)


def _behind_hiding_rules(ingress: pb.Ingress) -> Iterator[str]:
    """Yields the upstreams of the rules that come after a 4xx fixed answer for one of their hosts."""
    for listener in (listener for port in ingress.ports for listener in port.listeners):
        hosts = set[str]()
        for rule in listener.rules:
            if rule.direct_response.status // 100 == 4:
                hosts.update(rule.hosts)
            elif not hosts.isdisjoint(rule.hosts):
                yield from (split.target for split in rule.route.splits)


def _guards_by_upstream(ingress: pb.Ingress) -> dict[str, dict[Guard, None]]:
    guards = defaultdict[str, dict[Guard, None]](dict)
    ports_of_rule = defaultdict[tuple[str, str], set[Guards]](set)
    for port, rule, name in _backends(ingress):
        guards[name] |= dict.fromkeys(ingress_rule_guards(rule))
        ports_of_rule[name, rule.route.name].add(ingress_port_guards(port))
    for (name, _), ports in ports_of_rule.items():
        if all(ports):  # a client may choose among the ports that serve one rule
            accepted = (
                guard.authorities for own in ports for guard in own if isinstance(guard, ClientCertificate)
            )
            guards[name][ClientCertificate(frozenset[str]().union(*accepted))] = None
    return guards
