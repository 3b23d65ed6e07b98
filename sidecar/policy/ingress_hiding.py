"""Keeps a path that an ingress rule hides from the requests that another service routes there. Sans-IO.

A 4xx fixed answer hides its paths from the services of the rules after it. Operators write the rules, but
each team writes its service's routes, so those must not lead around it.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence

from weft.guards.kinds import Denial
from weft.proxy_rules.matches import TextKind

from ..config.admission import PathPolicy
from ..config.ingress import IngressPort, IngressRule, Inherited
from ..config.traffic import HttpMatch
from ..h2.block import Head
from ..h2.fields import request_head
from .header_edits import with_path
from .ingress_guards import hides_path, loose_matchers
from .match import Matcher, matcher_inputs
from .normalize import normalize_head, path_variants
from .routing import RouteRule

_Matches = Callable[[Matcher, Head], bool]
HIDDEN = Denial("the fixed answer that hides this path of another service")


class _Entrance:
    """A rule that publishes a service, and the `earlier` rules of its host that hide or publish its paths."""

    def __init__(self, rule: IngressRule, earlier: Sequence[IngressRule]) -> None:
        match = rule.route.match or HttpMatch()
        self._takes = loose_matchers(HttpMatch(path_kind=match.path_kind, path=match.path))
        is_rewritten = rule.route.prefix_rewrite and match.path_kind is not TextKind.REGEX
        self._prefixes = (rule.route.prefix_rewrite.encode(), match.path.encode()) if is_rewritten else None
        self.earlier = [
            (True, loose_matchers(other.route.match or HttpMatch()))
            if hides_path(other)
            else (False, [Matcher(other.route.match)])
            for other in earlier
            if hides_path(other) or not other.backends.isdisjoint(rule.backends)
        ]

    def hides(self, head: Head, matches: _Matches) -> bool:
        """Whether a client gets the fixed answer, if it asks here for what the backend gets as `head`."""
        if self._prefixes:
            new, old = (prefix.removesuffix(b"/") for prefix in self._prefixes)
            if not head.path.lower().startswith(new.lower()):
                return False
            head = request_head(
                with_path(head.fields, b"/" + (old + head.path[len(new) :]).removeprefix(b"/"))
            )
        if not any(matcher.matches(head) for matcher in self._takes):
            return False
        for is_hiding, matchers in self.earlier:
            if any(matches(matcher, head) for matcher in matchers):
                return is_hiding
        return False


class HiddenPaths:
    """Judges the requests of one ingress port. If `is_needed`, their heads must hold the whole path."""

    def __init__(self, port: IngressPort, inherited: Mapping[str, Inherited], paths: PathPolicy) -> None:
        self._paths = paths
        own = {split.target for site in port.listeners for rule in site.rules for split in rule.route.splits}
        self._routes = {
            name: [(RouteRule(route), others) for route, others in upstream.into_hidden]
            for name, upstream in inherited.items()
            if upstream.into_hidden and name in own and not port.is_tcp
        }
        self.is_needed = bool(self._routes)
        self._entrances: dict[str, list[_Entrance]] = {}  # by upstream
        self.reads = matcher_inputs(route.matcher for routes in self._routes.values() for route, _ in routes)
        if not self.is_needed:
            return
        for rule, earlier in _behind_hiding_rules(port):
            entrance = _Entrance(rule, earlier)
            self.reads |= matcher_inputs(matcher for _, matchers in entrance.earlier for matcher in matchers)
            for split in rule.route.splits:
                self._entrances.setdefault(split.target, []).append(entrance)

    def is_hidden(self, upstream: str, head: Head, matches: _Matches) -> bool:
        """Whether the upstream's routes take the request to a hidden path. Raises AmbiguousPath."""
        for route, others in self._routes.get(upstream, ()):
            if not matches(route.matcher, head):
                continue
            entrances = [entrance for name in others for entrance in self._entrances.get(name, ())]
            if not entrances:
                return False
            read = normalize_head(request_head(route.rewrite_prefix(head)), self._paths, strict=True)
            return any(own.hides(variant, matches) for own in entrances for variant in path_variants(read))
        return False


def _behind_hiding_rules(port: IngressPort) -> Iterator[tuple[IngressRule, list[IngressRule]]]:
    """Yields each rule with backends at a host that hides a path, and the rules before it."""
    for listeners in (port.listeners, *(listeners for _, listeners in port.neighbours)):
        for listener in listeners:
            for host in {host for rule in listener.rules if hides_path(rule) for host in rule.hosts}:
                rules = [rule for rule in listener.rules if host in rule.hosts]
                yield from ((rule, rules[:at]) for at, rule in enumerate(rules) if rule.backends)
