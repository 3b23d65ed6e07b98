"""Finds the guards of the path that a backend gets from an ingress rule's or a router's rewrite. Sans-IO.

A rule is a *door* to some paths of its backends. A rewritten request must pass the guards of the door that a
client would take to the same path. A door that itself rewrites the path is only one more way in, so it adds
its guards but never exempts a path. The doors of other hosts and ports count if none of the own takes it.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from weft.guards.kinds import Denial, Guards
from weft.proxy_rules.hosts import HostTable
from weft.proxy_rules.matches import TextKind

from ..config.admission import PathPolicy
from ..config.ingress import IngressListener, IngressPort, IngressRule, Inherited
from ..config.traffic import HttpMatch, Route
from ..h2.block import Head
from ..h2.fields import request_head
from ..h2.placement import WHOLE_PATH, path_prefix_keys, prefixes_before_rewrite
from .ingress_guards import hides_path, loose_matchers, pre_auth_matcher
from .match import Matcher, matcher_inputs
from .multi_value import OnAmbiguity
from .normalize import normalize_head, path_variants
from .routing import RouteRule

_Matches = Callable[[Matcher, Head], bool]
_HIDDEN = Denial("the fixed answer that hides the rewritten path")
_is_plain = re.compile(r"(?:/[\w~-][\w.~-]*)*/?").fullmatch  # a path that is read in one way only


class _Door:
    """An ingress rule, as a match on the paths that its backends get."""

    def __init__(self, rule: IngressRule, port_guards: Guards) -> None:
        self.rule = rule
        self.guards = (*port_guards, *rule.guards)
        self.hides = hides_path(rule)
        self.rewrites = _rewrites_path(rule)
        self.match = _backend_match(rule)
        self.is_closed = bool(self.guards) or self.hides
        self.matcher = Matcher(self.match, OnAmbiguity.HOLDS if self.is_closed else OnAmbiguity.JOINED)
        self.loose_matchers = loose_matchers(self.match) if self.is_closed else []
        self.pre_auth_matcher = pre_auth_matcher(self.match, rule.guards)

    @property
    def rank(self) -> tuple[bool, bool, int]:
        kind = self.match.path_kind
        return (
            kind is TextKind.EXACT,
            kind is TextKind.REGEX,
            len(self.match.path) * (kind is TextKind.PREFIX),
        )

    def concerns(self, rule: IngressRule) -> bool:
        """Whether this door leads to one of the rule's backends, or may hide one of their paths."""
        return self.hides or not self.rule.backends.isdisjoint(rule.backends)

    def is_alternative_to(self, rule: IngressRule, prefix: str) -> bool:
        """Whether `rule`, which rewrites paths to `prefix`, guards this door's paths in a way of its own."""
        is_narrower = self.match.path_kind is TextKind.REGEX or len(self.match.path) > len(prefix)
        return bool(rule.guards) and not is_narrower

    def is_for_path(self, rule: IngressRule, prefix: str) -> bool:
        return self.match.path != "/" and not self.is_alternative_to(rule, prefix)


class Rewritten(NamedTuple):
    """A request as a backend gets it, and the guards of that path."""

    head: Head
    guards: Guards


_Sites = HostTable[HostTable[list[_Door]]]


class RewriteGuards:
    """Judges the rewritten requests of one ingress port.

    `reads` lists the parts of a request that this reads, and `in_head` those that the cached `Head` needs.
    """

    def __init__(self, port: IngressPort, inherited: Mapping[str, Inherited], paths: PathPolicy) -> None:
        self._paths = paths
        self._routers = {name: list(map(RouteRule, own.rewrites)) for name, own in inherited.items()}
        self._guarded = set[str]()  # the backends that a guard or a fixed answer protects
        self._by_port: list[_Sites] = []  # the first is this port's
        self._sites: list[list[_Door]] = []  # the doors of each host on each port
        self.reads = frozenset[bytes]()
        self.in_head = frozenset[bytes]()
        rewriting = [rule for rule in _rules_of(port.listeners) if self._may_rewrite(rule)]
        if not rewriting or port.is_tcp:
            return
        backends = frozenset[str]().union(*(rule.backends for rule in rewriting))
        doors = list[_Door]()
        for guards, listeners in (((), port.listeners), *port.neighbours):
            by_listener = {
                listener.host: _doors_by_host(listener, guards, backends) for listener in listeners
            }
            self._by_port.append(HostTable({host: HostTable(own) for host, own in by_listener.items()}))
            for site in (site for by_host in by_listener.values() for site in by_host.values()):
                doors += site
                self._sites.append(site)
                has_hidden = any(door.hides for door in site)
                self._guarded.update(*(door.rule.backends for door in site if door.guards or has_hidden))
        for rule in rewriting:
            if not rule.backends.isdisjoint(self._guarded):
                self._add_reads(rule, (door for door in doors if door.concerns(rule)))

    def _may_rewrite(self, rule: IngressRule) -> bool:
        routers = (self._routers.get(split.target) for split in rule.route.splits)
        return _rewrites(rule) or any(routers)

    def _add_reads(self, rule: IngressRule, doors: Iterable[_Door]) -> None:
        reads = matcher_inputs(matcher for door in doors for matcher in (door.matcher, *door.loose_matchers))
        at_backend = path_prefix_keys(reads)
        keys = at_backend
        for route in (route for split in rule.route.splits for route in self._routers.get(split.target, ())):
            reads |= route.reads
            keys |= path_prefix_keys(route.reads) | _keys_before(at_backend, route.route)
        keys |= _keys_before(keys, rule.route)
        self.reads |= reads
        self.in_head |= keys

    def find(
        self, rule: IngressRule, upstream: str, head: Head, hosts: Sequence[str], matches: _Matches
    ) -> Iterator[Rewritten]:
        """Yields the request after each rewrite that leads it to guards. Raises AmbiguousPath.

        `head` is what `rule` sends to `upstream`. `hosts` are the client's, and then the rewritten one.
        """
        if rule.backends.isdisjoint(self._guarded):
            return
        if _rewrites(rule):
            yield from self._judge(rule, _backend_match(rule).path, head, hosts, matches)
        route = next((own for own in self._routers.get(upstream, ()) if matches(own.matcher, head)), None)
        if route and route.route.prefix_rewrite:
            routed = request_head(route.rewrite_prefix(head))
            yield from self._judge(rule, route.route.prefix_rewrite, routed, hosts, matches)

    def _judge(
        self, rule: IngressRule, prefix: str, head: Head, hosts: Sequence[str], matches: _Matches
    ) -> Iterator[Rewritten]:
        """`prefix` is the part of the path that the rewrite has put there."""
        for host in hosts:
            here, *elsewhere = (_site_of(sites, host) for sites in self._by_port)
            own = _doors_to(rule, here, prefix)
            if host == hosts[0] or any(not door.hides for door in own):
                # A guard on all of another host or port is for its visitors, and not for a path.
                sites = (_doors_to(rule, site, prefix) for site in self._sites if site is not here)
                others = [[door for door in doors if door.is_for_path(rule, prefix)] for doors in sites]
            else:
                others = [_doors_to(rule, site, prefix) for site in elsewhere]
            closed = [door for doors in (own, *others) for door in doors if door.is_closed]
            if not closed:
                continue
            read = normalize_head(head, self._paths, strict=any(door.match.path != "/" for door in closed))
            for variant in path_variants(read):
                guards, is_taken = _guards_of(own, variant, matches)
                ways = [] if is_taken else [_guards_of(doors, variant, matches) for doors in others]
                if ((), True) not in ways:  # else a rule publishes the path without a guard
                    guards += tuple(guard for found, _ in ways for guard in found)
                if guards:
                    yield Rewritten(read, guards)


def _rewrites_path(rule: IngressRule) -> bool:
    return bool(rule.path_rewrite or rule.route.prefix_rewrite)


def _rewrites(rule: IngressRule) -> bool:
    return _rewrites_path(rule) or bool(rule.host_rewrite)


def _guards_of(doors: Sequence[_Door], head: Head, matches: _Matches) -> tuple[Guards, bool]:
    """Returns the guards that these doors give the request, and whether one of them takes it."""
    guards: Guards = ()
    waiting: Guards = ()  # of doors that only a header of their authoriser keeps from matching
    is_hidden = False
    for door in doors:
        if not (door.hides or door.rewrites) and matches(door.matcher, head):
            return (*guards, *door.guards, *[_HIDDEN] * is_hidden), True
        if any(matches(matcher, head) for matcher in (door.matcher, *door.loose_matchers)):
            is_hidden |= door.hides
            guards += () if door.hides else door.guards
        elif door.pre_auth_matcher and matches(door.pre_auth_matcher, head):
            waiting += door.guards
    return guards + waiting, False


def _site_of(sites: _Sites, host: str) -> list[_Door]:
    by_host = sites.find(host)
    return (by_host.find(host) if by_host else None) or []


def _doors_to(rule: IngressRule, site: Iterable[_Door], prefix: str) -> list[_Door]:
    """Returns a site's other doors to the rule's backends, and the fixed answers that may hide a path."""
    return [
        door
        for door in site
        if door.concerns(rule)
        and not (door.rewrites and (door.rule.route == rule.route or door.is_alternative_to(rule, prefix)))
    ]


def _doors_by_host(
    listener: IngressListener, guards: Guards, backends: frozenset[str]
) -> dict[str, list[_Door]]:
    by_host: dict[str, list[_Door]] = {host: [] for rule in listener.rules for host in rule.hosts}
    doors = [_Door(rule, guards) for rule in listener.rules if rule.answer or rule.backends & backends]
    # Among equals a door that rewrites comes last, so that a rule without guards can publish its paths.
    for door in sorted(doors, key=lambda door: (door.rank, not door.rewrites), reverse=True):
        if door.hides or (door.rule.backends and (door.guards or not door.rewrites)):
            for host in door.rule.hosts:
                by_host[host].append(door)
    return by_host


def _rules_of(listeners: Iterable[IngressListener]) -> Iterator[IngressRule]:
    return (rule for listener in listeners for rule in listener.rules)


def _backend_match(rule: IngressRule) -> HttpMatch:
    match = rule.route.match or HttpMatch(path_kind=TextKind.PREFIX, path="/")
    if rule.path_rewrite:
        return replace(match, path_kind=TextKind.EXACT, path=rule.path_rewrite)
    if rule.route.prefix_rewrite and match.path_kind is not TextKind.REGEX:
        return replace(match, path=rule.route.prefix_rewrite)
    return match


def _keys_before(keys: frozenset[bytes], route: Route) -> frozenset[bytes]:
    """Returns what the `Head` must hold of a path to have the prefixes `keys` after the route's rewrite."""
    if not (route.prefix_rewrite and route.match):
        return frozenset()
    if not _is_plain(route.prefix_rewrite):
        return frozenset([WHOLE_PATH])
    # `/api` -> `/` turns `/api./admin` into `/./admin`.
    prefixes = route.match.path, f"{route.match.path}."
    return frozenset[bytes]().union(
        *(prefixes_before_rewrite(keys, old, route.prefix_rewrite) for old in prefixes)
    )
