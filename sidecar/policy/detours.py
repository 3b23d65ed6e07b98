"""Sans-IO. Keeps a service's own routes from bypassing the JWT filters and authorisers of an ingress gateway.

Example: an ingress rule requires a token for the service `admin`. The service `web` needs none, but its
router sends /x to `admin`. Such a route is a "detour", and /x then needs the token too. An ingress rule
guards its own services and every target of their routes.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from weft.kernel.ports import split_port, without_port

from ..config.admission import ExtAuthz, Requirement
from ..config.ingress import IngressPort, IngressRule
from ..config.traffic import Route, Target, Upstream
from ..h2.block import Head
from .match import Matcher


class Guard(NamedTuple):
    """What one ingress rule asks of requests. If `refusal` is set, no request satisfies it."""

    route: str
    jwt: tuple[Requirement, ...]
    refusal: str
    ext_authz: ExtAuthz | None


Guards = frozenset[Guard]
NO_GUARDS: Guards = frozenset()


def guards_of(rule: IngressRule) -> Guards:
    guard = Guard(rule.route.name, rule.jwt, rule.refusal, rule.ext_authz)
    return frozenset((guard,)) if rule.jwt or rule.refusal or rule.ext_authz else NO_GUARDS


class Detours(NamedTuple):
    """For each route of one upstream, the JWT requirements of the other services that it leads to."""

    routes: tuple[tuple[Route, Guards], ...]
    of_bytes: Guards  # the requirements for a TCP connection, which uses the default target


class DetourFinder:
    def __init__(self, detours: Detours) -> None:
        self._routes = [(Matcher(route.match), guards) for route, guards in detours.routes]
        self._of_bytes = detours.of_bytes

    def guards_of(self, head: Head) -> Guards:
        """Returns the JWT requirements of the first route of the service that matches `head`."""
        if head.method == b"CONNECT":
            return self._of_bytes
        return next((guards for matcher, guards in self._routes if matcher.matches(head)), NO_GUARDS)


def detours_of(
    ports: Iterable[IngressPort], upstreams: Mapping[str, Upstream], targets: Mapping[str, Target]
) -> dict[str, Detours]:
    """Returns, by upstream, the JWT requirements that its routes inherit from the services they lead to.
    A requirement on one ingress port applies to all ports."""

    def reached(target_ids: Iterable[str]) -> set[tuple[str, str]]:
        """The services with their ports."""
        first = [targets[it] for it in target_ids]
        spare = (targets[other] for it in first for other in it.failover)
        return {(it.destination, it.port) for it in (*first, *spare)}

    by_upstream: dict[str, set[Guard]] = defaultdict(set)
    for name, guard in _guards(ports):
        by_upstream[name].add(guard)
    guarding: dict[str, list[str]] = defaultdict(list)  # service -> the guarded upstreams that lead to it
    for name in by_upstream:
        splits = (it.target for route in upstreams[name].routes for it in route.splits)
        for service in {without_port(name), *(service for service, _ in reached(splits))}:
            guarding[service].append(name)

    def on_the_way(name: str, target_ids: Iterable[str]) -> Guards:
        """A detour meets the guards of all ports of a service, since a default port has two names."""
        elsewhere = reached(target_ids) - {split_port(name)}
        others = {it for service, _ in elsewhere for it in guarding.get(service, ())} - {name}
        return NO_GUARDS.union(*(by_upstream[it] for it in others))

    detours = {}
    for name, upstream in upstreams.items() if guarding else ():
        routes = tuple((it, on_the_way(name, _reached(it))) for it in upstream.routes)
        if any(guards for _, guards in routes):
            detours[name] = Detours(routes, on_the_way(name, [upstream.default_target]))
    return detours


def _guards(ports: Iterable[IngressPort]) -> Iterator[tuple[str, Guard]]:
    for rule in (rule for port in ports for listener in port.listeners for rule in listener.rules):
        yield from ((it.target, guard) for guard in guards_of(rule) for it in rule.route.splits)


def _reached(route: Route) -> list[str]:
    return [*(it.target for it in route.splits), *(it.target for it in route.mirrors)]
