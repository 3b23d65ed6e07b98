"""What a change does to the guards at ingress gateways. Yielding None lets other work run."""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from copy import copy
from functools import cache
from typing import NamedTuple

from weft.guards.kinds import (
    Denial,
    Guards,
    has_denial,
    ingress_port_guards,
    ingress_rule_guards,
    missing_guards,
)
from weft.kernel.ports import without_port
from weft.kernel.regex import compile_pattern
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.proxy_rules.hosts import HostTable

from ...catalog.tables.config_entries import CONFIG_ENTRIES, get_config, routing_entries
from ...config_entries import affects
from ...config_entries.ingress_gateways import ApiGateway, IngressGateway
from ...config_entries.kinds import KINDS
from ...discovery_chain.chain import EntryKey
from ...discovery_chain.validate import affected_services
from ...mesh.access import Gateway, compile_gateway
from ...mesh.gateways.ingress_bindings import Route, exposed_services
from .addresses import diff_clients
from .finding import Finding, Guarding, Level, States, describe_lost_guard, diff_guards


class _Backend(NamedTuple):
    destination: str
    guards: Guards  # all of them, from the client on
    selection: object  # differs if other requests may take this leg


class _Rule(NamedTuple):
    match: pb.HttpMatch
    key: bytes
    guards: Guards
    legs: tuple[_Backend, ...]
    vouched: set[str]
    inner: pb.HttpMatch  # the paths that the backends see
    host_rewrite: str


class _RuleTable:
    def __init__(self, gateway: Gateway) -> None:
        self._guards = gateway.guards
        self._onward = cache(self._find_backends)
        self.places: set[tuple[int, str]] = set()
        self.guards_of = defaultdict[str, list[tuple[_Rule, Guards]]](list)  # by destination, for each leg
        listeners = defaultdict[int, dict[str, HostTable[list[_Rule]]]](dict)
        for port in gateway.ingress.ports:
            for listener in port.listeners:
                by_host: dict[str, list[_Rule]] = {}
                for message in listener.rules:
                    rule = self._compile_rule(port, message)
                    for host in message.hosts:
                        by_host.setdefault(port.server_name or host, []).append(rule)
                    for leg in rule.legs:
                        self.guards_of[leg.destination].append((rule, leg.guards))
                listeners[port.port][port.server_name or listener.host] = HostTable(by_host)
                self.places.update((port.port, it) for it in (*by_host, port.server_name or listener.host))
        self._listeners = listeners

    def rules(self, port: int, host: str) -> list[_Rule]:
        hosts = HostTable(self._listeners[port]).find(host)
        return (hosts.find(host) if hosts else None) or []

    def rules_for_host(self, port: int, host: str) -> list[list[_Rule]]:
        """The host's rules on this port, or if those reach no service, on each port."""
        own = self.rules(port, host)
        return [own] if any(it.legs for it in own) else [self.rules(it, host) for it in self._listeners]

    def _compile_rule(self, port: pb.Ingress.Port, rule: pb.Ingress.Rule) -> _Rule:
        route, guards = rule.route, (*ingress_port_guards(port), *ingress_rule_guards(rule))
        if rule.direct_response.status // 100 == 4:
            guards += (Denial(f"the fixed answer {rule.direct_response.status}"),)
        behind = (it for split in route.splits for it in self._onward(split.target, port.tcp))
        rewrites = route.prefix_rewrite, rule.path_rewrite, rule.host_rewrite
        legs = tuple(_Backend(it.destination, guards + it.guards, (it.selection, rewrites)) for it in behind)
        inner = pb.HttpMatch(path_prefix=route.prefix_rewrite) if route.prefix_rewrite else route.match
        inner = pb.HttpMatch(path_exact=rule.path_rewrite) if rule.path_rewrite else inner
        key, vouched = route.match.SerializeToString(), self._guards.authorizer_headers(rule)
        return _Rule(route.match, key, guards, legs, vouched, inner, rule.host_rewrite)

    def _find_backends(self, name: str, is_tcp: bool) -> list[_Backend]:
        onward = [self._guards.tcp_route(name)] if is_tcp else self._guards.http_routes(name)
        routes = [(it.match, it.prefix_rewrite) for it in self._guards.upstream(name).routes]
        legs: list[_Backend] = []
        for destination in sorted({to for it in onward for to in it.destinations}):
            taking = [it.guards if destination in it.destinations else None for it in onward]
            selection = (routes, taking) if len(set(taking)) > 1 else None
            legs += (_Backend(destination, it, selection) for it in dict.fromkeys(taking) if it is not None)
        return legs


def diff_gateways(states: States, guarding: Guarding) -> Iterator[Finding | None]:
    for kind, name in _affected_gateways(states, guarding):
        before = yield from compile_gateway(states[0], kind, name)
        after = yield from compile_gateway(states[1], kind, name)
        yield from _new_inherited_guards(before, after, name)
        yield from diff_clients(before.ingress, after.ingress, name)
        old, new = _RuleTable(before), _RuleTable(after)
        for port, host in sorted(old.places | new.places):
            was, now = old.rules(port, host), new.rules(port, host)
            place = f"{name if host == '*' else host}:{port}"
            dropped, still_dropped = ({header for it in own for header in it.vouched} for own in (was, now))
            for header in sorted(dropped - still_dropped) if now else ():
                yield Finding(Level.WARNING, f"this lets clients send their own {header} at", place)
            for header in sorted(still_dropped - dropped) if was else ():
                text = f"rules and routers no longer see a client's own {header} at"
                yield Finding(Level.OPENED, text, place)
            for rule, former in _match_old_rules(was, now) if was != now else ():
                yield from _diff_rule(rule, former, old, place)
                if rule not in former:
                    yield from _prefix_bypasses(rule, now, new, place)
                yield None
            known = set(_shadowed_guards(was, place))
            yield from (it for it in _shadowed_guards(now, place) if it not in known)
            known = set()
            for rule in was:
                known.update(_rewrite_bypasses(rule, old, port, host, place))
                yield None
            for rule in now:
                yield from (it for it in _rewrite_bypasses(rule, new, port, host, place) if it not in known)
                yield None


def _affected_gateways(states: States, guarding: Guarding) -> Iterator[EntryKey]:
    after, keys = states[1], {it for own in guarding.values() for it in own}
    entries = (get_config(state, *key) for state in states for key in keys)
    parents = {to.name for it in entries if isinstance(it, Route) for to in it.parents}
    services = set(affected_services(keys, routing_entries(after)))
    is_wide = any(not KINDS[kind].IS_OF_SERVICE for kind, _ in guarding[affects.Guards.ROUTE])
    for kind in IngressGateway.KIND, ApiGateway.KIND:
        for name in (it.name for it in after[CONFIG_ENTRIES].prefix((kind,))):
            behind = (
                it.service for state in states if services for it in exposed_services(state, kind, name).rows
            )
            is_changed = is_wide or (kind, name) in keys or name in parents | services
            if is_changed or not services.isdisjoint(behind):
                yield kind, name


def _new_inherited_guards(before: Gateway, after: Gateway, gateway: str) -> Iterator[Finding | None]:
    for name in after.guards.published:
        known = {guard for it in before.guards.http_routes(name) for guard in it.guards}
        for it in after.guards.http_routes(name):
            inherited = missing_guards(it.guards, after.guards.common_guards(name))
            for guard in (own for own in inherited if own not in known):
                text = f"at gateway {gateway}, {guard} also applies to"
                yield Finding(Level.WARNING, text, f"a route of {name}", without_port(name))
        yield None


def _match_old_rules(
    old: Sequence[_Rule], new: Sequence[_Rule]
) -> Iterator[tuple[_Rule, list[_Rule | None]]]:
    """Yields each new rule with the old rules that took some of its requests. None: no rule took them."""
    earlier: set[bytes] = set()
    left = list(old)  # without those whose requests an earlier new rule takes
    for rule in new:
        if rule.key in earlier:
            continue
        former: list[_Rule | None] = []
        for it in left:
            if _may_overlap(it.match, rule.match):
                former.append(it)
                if _covers(it.match, rule.match):
                    break
        else:
            former.append(None)
        taken = {id(it) for it in former if it and _covers(rule.match, it.match)}
        left = [it for it in left if id(it) not in taken and it.key != rule.key]
        earlier.add(rule.key)
        yield rule, former


def _diff_rule(rule: _Rule, former: list[_Rule | None], before: _RuleTable, place: str) -> Iterator[Finding]:
    for old in (it for it in former if it != rule):
        where = place + max((_match_path(it.match) for it in (old, rule) if it), key=len)
        if rule.legs or not old:
            yield from (Finding(*it, where) for it in diff_guards(old.guards if old else (), rule.guards))
        for leg in (it for it in rule.legs if not has_denial(it.guards)):
            same = [it for it in old.legs if it.destination == leg.destination] if old else []
            lost = _fewest_lost_guards({it.guards for it in same}, leg)
            if not (old and same and _has_same_paths(old, rule)):
                rivals = {
                    guards
                    for it, guards in before.guards_of[leg.destination]
                    if it.guards != guards or _may_overlap(it.inner, rule.inner)
                }
                lost += _fewest_lost_guards(rivals, leg)
            subject = f"{where} → {leg.destination}"
            yield from (
                Finding(Level.WARNING, describe_lost_guard(it, leg.guards), subject)
                for it in lost
                if not (old and it in old.guards)
            )
            if not any(it.selection == leg.selection for it in same):
                yield Finding(Level.OPENED, "this publishes", subject)


def _has_same_paths(old: _Rule, new: _Rule) -> bool:
    """Whether the requests that both rules match reach the backend at paths that the old one reached."""
    return (old.inner, new.inner) == (old.match, new.match) or _covers_path(old.inner, new.inner)


def _fewest_lost_guards(rivals: set[Guards], leg: _Backend) -> Guards:
    losses = (missing_guards(it, leg.guards) for it in rivals)
    return min(losses, key=lambda it: (len(it), str(it)), default=())


def _rewrite_bypasses(rule: _Rule, site: _RuleTable, port: int, host: str, place: str) -> Iterator[Finding]:
    """Finds the guards that a client would meet if it asked for the rewritten URL itself."""
    if rule.inner == rule.match and not rule.host_rewrite:
        return
    asked = copy(rule.match)
    if rule.inner != rule.match:
        asked.MergeFrom(rule.inner)  # replaces the path, and keeps the other conditions
    for rules in site.rules_for_host(port, rule.host_rewrite or host):
        for other in (it for it in rules if _matches_path(it.match, asked)):
            shared = {it.destination for it in other.legs if _matches_path(other.inner, asked)}
            for leg in (it for it in rule.legs if it.destination in shared and not has_denial(it.guards)):
                subject = f"{place}{_match_path(rule.match)} → {leg.destination}"
                for it in missing_guards(other.guards, leg.guards):
                    yield Finding(Level.WARNING, f"this bypasses {it} at", subject)
            if _covers(other.match, asked):
                break


def _matches_path(match: pb.HttpMatch, asked: pb.HttpMatch) -> bool:
    """Whether `match` takes the path of `asked`, or as a pattern, a plain name below it."""
    if not _may_overlap(match, asked):
        return False
    if asked.path_regex:
        prefix = pb.HttpMatch(path_prefix=_literal_prefix(asked))
        return _covers_path(match, prefix) or _covers_path(match, asked)
    if match.path_regex:
        paths = [asked.path_exact] if asked.path_exact else [asked.path_prefix + it for it in ("", "a")]
        return any(compile_pattern(match.path_regex).matches_fully(it) for it in paths)
    return _covers_path(match, pb.HttpMatch(path_exact=_match_path(asked)))


def _prefix_bypasses(rule: _Rule, rules: list[_Rule], site: _RuleTable, place: str) -> Iterator[Finding]:
    """Finds the paths of a new rule's backends that are guarded under another host or prefix."""
    for leg in rule.legs if rule.match.path_prefix else ():
        for other, _ in site.guards_of[leg.destination]:
            lost = missing_guards(other.guards, leg.guards)
            if not lost or not _covers_path(rule.inner, other.inner):
                continue
            rest = _match_path(other.inner).removeprefix(rule.inner.path_prefix).lstrip("/")
            path = pb.HttpMatch(path_exact=f"{rule.match.path_prefix.rstrip('/')}/{rest}")
            covering = (it for it in rules if _covers_path(it.match, path))
            if rest and not other.inner.path_regex and next(covering, None) is rule:
                subject = f"{place}{path.path_exact} → {leg.destination}"
                yield from (Finding(Level.WARNING, f"this bypasses {it} at", subject) for it in lost)


def _shadowed_guards(rules: Sequence[_Rule], place: str) -> Iterator[Finding]:
    """Finds guards that an earlier identical or regex match shadows. A longer prefix is deliberate."""
    first, patterns = dict[bytes, _Rule](), list[tuple[_Rule, pb.HttpMatch]]()
    for rule in rules:
        earlier = [it for it, start in patterns if rule.guards and _covers_path(start, rule.match)]
        for other in first.setdefault(rule.key, rule), *earlier:
            for it in missing_guards(rule.guards, other.guards) if other.legs else ():
                text = f"the earlier rule for {_match_path(other.match)} lets requests bypass {it} of"
                yield Finding(Level.WARNING, text, place + _match_path(rule.match))
        if rule.match.path_regex:
            patterns.append((rule, pb.HttpMatch(path_prefix=_literal_prefix(rule.match))))


def _literal_prefix(pattern: pb.HttpMatch) -> str:
    return re.split(r"[^\w/-]", pattern.path_regex.removeprefix("^"))[0]


def _match_path(match: pb.HttpMatch) -> str:
    return match.path_exact or match.path_prefix or match.path_regex


def _covers(wide: pb.HttpMatch, narrow: pb.HttpMatch) -> bool:
    """Whether `wide` surely matches all that `narrow` does."""
    parts = "methods", "headers", "query"
    asks_less = all(it in getattr(narrow, part) for part in parts for it in getattr(wide, part))
    return asks_less and _covers_path(wide, narrow)


def _covers_path(wide: pb.HttpMatch, narrow: pb.HttpMatch) -> bool:
    if wide.path_exact or wide.path_regex:
        return (wide.path_exact, wide.path_regex) == (narrow.path_exact, narrow.path_regex)
    return (narrow.path_exact or narrow.path_prefix or "/").startswith(wide.path_prefix)


def _may_overlap(one: pb.HttpMatch, other: pb.HttpMatch) -> bool:
    if one.methods and other.methods and one.methods != other.methods:
        return False
    return bool(one.path_regex or other.path_regex) or _covers_path(one, other) or _covers_path(other, one)
