"""Finds the observed gRPC calls that each rule of a config entry would match."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import replace
from itertools import groupby
from operator import attrgetter
from typing import NamedTuple

from weft.kernel.steps import Steps

from ...catalog.state import State
from ...catalog.tables.seen_calls import SeenMethod
from ...config_entries.entry import Entry
from ...config_entries.ingress_routes import HttpRoute
from ...config_entries.service_intentions import Permission, ServiceIntentions
from ...intentions.match import action_for
from .decisions import Decider, Denied
from .evidence import Evidence
from .record import HEALTH, methods_at
from .rules import Rule, rules_of


class RuleMatches(NamedTuple):
    rule: Rule
    calls: list[SeenMethod]


def match_calls(evidence: Evidence, old: Entry | None, new: Entry) -> Steps[list[RuleMatches]]:
    """Returns each rule of `new` with the observed calls that it would match.

    It leaves out the permissions of unchanged intentions, the rules that rewrite the path, and the rules at
    which no method was observed.
    """
    by_intention: Mapping[str, list[SeenMethod]] = {}
    changed: Mapping[str, tuple[Permission, ...]] = {}
    if isinstance(new, ServiceIntentions):
        kept = set(old.sources) if isinstance(old, ServiceIntentions) else set()
        changed = {source.key: source.permissions for source in new.sources if source not in kept}
        by_intention = yield from _calls_by_intention(evidence.after, new.name, set(changed))
    results = []
    taken = set[SeenMethod]()
    for rule in _rules_with_callers(new):
        calls = evidence.seen_by(rule).calls
        if calls and rule.intention:
            calls = by_intention.get(rule.intention, [])
        if calls and not rule.rewrites:
            offered = (call for call in calls if call.source in (rule.callers or (call.source,)))
            matching = [call for call in offered if rule.matches(call.method) and call not in taken]
            if rule.action == "deny" and any(
                call.method in HEALTH for call in matching
            ):  # may be allowed anyway
                decider = Decider(evidence.after, new.name, changed[rule.intention])
                matching = [call for call in matching if decider.denies(call.method) is not Denied.NEVER]
            if rule.is_exclusive and not rule.is_conditional:
                taken.update(matching)
            results.append(RuleMatches(rule, matching))
        yield
    return results


def _rules_with_callers(entry: Entry) -> Iterable[Rule]:
    if isinstance(entry, HttpRoute):
        gateways = tuple(parent.name for parent in entry.parents)
        return (replace(rule, callers=gateways) for rule in rules_of(entry))
    return rules_of(entry)


def _calls_by_intention(state: State, service: str, keys: set[str]) -> Steps[Mapping[str, list[SeenMethod]]]:
    calls = defaultdict[str, list[SeenMethod]](list)
    for source, rows in groupby(methods_at(state, (service,)), attrgetter("source")):
        _, deciding = action_for(state, source, service, False)
        if deciding and deciding.destination == service and deciding.source in keys:
            calls[deciding.source] += rows
        yield
    return calls
