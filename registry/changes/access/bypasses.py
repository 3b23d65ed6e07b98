"""Finds the rules of an ingress gateway that let requests bypass another rule's guards (access checks).

In each function, `place` is the `host:port` with which the findings name the rules.
"""

from collections.abc import Iterator, Sequence
from copy import copy

from weft.guards.kinds import missing_guards
from weft.pb.mesh.v1.mesh_pb2 import HttpMatch
from weft.proxy_rules.matches import covers, covers_path, matches_path, path_of

from .finding import Finding, Level
from .gateway_rules import Rule, RuleTable, Site
from .matches import literal_start, takes_path


def rewrite_bypasses(rule: Rule, table: RuleTable, site: Site, place: str) -> Iterator[Finding]:
    """Yields a warning for each guard that `rule` bypasses by rewriting the path or the host.

    Those are the guards that a client would have to pass if it requested the rewritten URL directly.
    """
    rewrites_path = rule.rewritten != rule.match
    if not rewrites_path and not rule.host_rewrite:
        return
    asked = copy(rule.match)
    if rewrites_path:
        asked.MergeFrom(rule.rewritten)  # replaces the path, and keeps the other conditions
    for rules in table.rules_for_host(Site(site.port, rule.host_rewrite or site.host)):
        for direct in _rules_taking(asked, rules):
            if not takes_path(direct.rewritten, asked):
                continue
            shared = {backend.destination for backend in direct.backends}
            for backend in rule.reachable_backends:
                if backend.destination in shared:
                    subject = f"{place}{path_of(rule.match)} → {backend.destination}"
                    for guard in missing_guards(direct.guards, backend.guards):
                        yield Finding(Level.WARNING, f"this bypasses {guard} at", subject)


def _rules_taking(asked: HttpMatch, rules: Sequence[Rule]) -> Iterator[Rule]:
    """Yields the rules that match some of the requests `asked`, up to the first that matches all of them."""
    for rule in rules:
        if takes_path(rule.match, asked):
            yield rule
            if covers(rule.match, asked):
                return


def prefix_bypasses(rule: Rule, rules: Sequence[Rule], table: RuleTable, place: str) -> Iterator[Finding]:
    """Warns of backend paths that a new prefix rule exposes without the guards that other rules give them."""
    if not rule.match.path_prefix:
        return
    for backend in rule.backends:
        for guarded, _ in table.ways_to[backend.destination]:
            lost = missing_guards(guarded.guards, backend.guards)
            if lost and (path := _path_through(rule, guarded, rules)):
                for guard in lost:
                    subject = f"{place}{path} → {backend.destination}"
                    yield Finding(Level.WARNING, f"this bypasses {guard} at", subject)


def _path_through(rule: Rule, guarded: Rule, rules: Sequence[Rule]) -> str:
    """Returns the request path at which `rule` reaches the same backend path as `guarded`.

    Returns "" if there is none, or if an earlier one of `rules` matches that path without a regex.
    """
    if guarded.rewritten.path_regex or not covers_path(rule.rewritten, guarded.rewritten):
        return ""
    rest = path_of(guarded.rewritten).removeprefix(rule.rewritten.path_prefix).lstrip("/")
    path = f"{rule.match.path_prefix.rstrip('/')}/{rest}"
    literal = (other for other in rules if not other.match.path_regex)
    taker = next((other for other in literal if matches_path(other.match, path)), None)
    return path if rest and taker is rule else ""


def shadowed_guards(rules: Sequence[Rule], place: str) -> Iterator[Finding]:
    """Warns of guards that requests skip, because an earlier rule with the same or a regex match wins.

    An earlier rule with a longer prefix is taken to be deliberate.
    """
    first_by_match: dict[bytes, Rule] = {}
    patterns: list[tuple[Rule, HttpMatch]] = []
    for rule in rules:
        identical = first_by_match.setdefault(rule.key, rule)
        if rule.guards:
            wider = [pattern for pattern, start in patterns if covers_path(start, rule.match)]
            for earlier in identical, *wider:
                yield from _bypasses_by(earlier, rule, place)
        if rule.match.path_regex:
            patterns.append((rule, literal_start(rule.match)))


def _bypasses_by(earlier: Rule, rule: Rule, place: str) -> Iterator[Finding]:
    if not earlier.backends:
        return
    for guard in missing_guards(rule.guards, earlier.guards):
        text = f"the earlier rule for {path_of(earlier.match)} lets requests bypass {guard} of"
        yield Finding(Level.WARNING, text, place + path_of(rule.match))
