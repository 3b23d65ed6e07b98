"""Finds the rules of an ingress gateway that let requests bypass another rule's guards (access checks).

In each function, `place` is the `host:port` with which the findings name the rules.
"""

from collections.abc import Iterator, Sequence

from weft.guards.kinds import missing_guards
from weft.pb.mesh.v1.mesh_pb2 import HttpMatch
from weft.proxy_rules.matches import covers_path, matches_path, path_of

from .finding import AccessFinding, Level
from .gateway_rules import Rule, RuleTable, Site
from .matches import literal_start, may_overlap


def unguarded_rewrites(old: RuleTable, new: RuleTable, site: Site, place: str) -> Iterator[AccessFinding]:
    """Warns of the guards that a rule's rewritten requests met at another rule, which has lost them."""
    was = old.rules(site)
    for rule in new.rules(site):
        if rule.rewritten == rule.match or rule not in was:
            continue
        for backend in rule.reachable_backends:
            left = [other for other, _ in new.ways_to[backend.destination]]
            for guarded, _ in old.ways_to[backend.destination]:
                is_met = guarded in was or path_of(guarded.rewritten) != "/"
                if is_met and guarded not in left and may_overlap(guarded.rewritten, rule.rewritten):
                    same = (other for other in left if other.rewritten == guarded.rewritten)
                    kept = (*backend.guards, *(guard for other in same for guard in other.guards))
                    for guard in missing_guards(guarded.guards, kept):
                        subject = f"{place}{path_of(rule.match)} → {backend.destination}"
                        yield AccessFinding(
                            Level.WARNING, f"rewritten requests no longer meet {guard} at", subject
                        )


def prefix_bypasses(
    rule: Rule, rules: Sequence[Rule], table: RuleTable, place: str
) -> Iterator[AccessFinding]:
    """Warns of backend paths that a new prefix rule exposes without the guards that other rules give them."""
    if not rule.match.path_prefix or rule.rewritten != rule.match:  # a rewritten request meets those guards
        return
    for backend in rule.backends:
        for guarded, _ in table.ways_to[backend.destination]:
            lost = missing_guards(guarded.guards, backend.guards)
            if lost and (path := _path_through(rule, guarded, rules)):
                for guard in lost:
                    subject = f"{place}{path} → {backend.destination}"
                    yield AccessFinding(Level.WARNING, f"this bypasses {guard} at", subject)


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


def shadowed_guards(rules: Sequence[Rule], place: str) -> Iterator[AccessFinding]:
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


def _bypasses_by(earlier: Rule, rule: Rule, place: str) -> Iterator[AccessFinding]:
    if not earlier.backends:
        return
    for guard in missing_guards(rule.guards, earlier.guards):
        text = f"the earlier rule for {path_of(earlier.match)} lets requests bypass {guard} of"
        yield AccessFinding(Level.WARNING, text, place + path_of(rule.match))
