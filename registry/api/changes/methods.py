"""Compares the rules in a planned config change with the gRPC methods that callers were seen to use."""

from collections import defaultdict
from collections.abc import Iterable
from functools import partial

from weft.answers import config as answers
from weft.kernel.steps import Steps
from weft.kernel.timestamps import rfc3339_ms
from weft.protocol.changes import Risk

from ...acl.authorizer import Authorizer
from ...catalog.state import State
from ...changes.methods.denials import new_denials
from ...changes.methods.evidence import Evidence
from ...changes.methods.matches import RuleMatches, match_calls
from ...changes.methods.warnings import method_warnings, new_rules
from ...changes.plan import Plan, stored_entry
from ...changes.warnings import PlanWarning
from ...config_entries.entry import Entry
from ...discovery_chain.chain import EntryKey
from ...measurements.preview import Effect
from ..http import can_read, parameters
from ..http.handling import Call
from .views import caller_name, visible_source

UNMATCHED = parameters.flag(
    "unmatched",
    "Count it as the risk `unmatched` if a new deny permission matches no gRPC method that was seen.",
)

RULES_SHOWN = 100
CALLS_SHOWN = 100  # for each rule
NAMES_IN_TEXT = 5


def visible_evidence(call: Call, before: State, after: State) -> Evidence:
    return Evidence(before, after, partial(can_read.mesh_service, call.caller.may))


def rule_warnings(
    call: Call, states: tuple[State, State], entries: Iterable[Entry]
) -> Steps[list[answers.Finding]]:
    """Returns warnings about rules in `entries` that have no effect on the recorded gRPC calls.

    A new deny rule that matches no method also gets a `Risk`, but only with `?unmatched`, by which a
    client says that it knows this risk.
    """
    evidence = visible_evidence(call, *states)
    rows = list[answers.Finding]()
    has_risk = UNMATCHED.of(call.query)
    for entry in entries:
        key = entry.kind, entry.name
        for warning in (yield from method_warnings(evidence, stored_entry(evidence.before, key), entry)):
            rows.append(PlanWarning(key, warning.place, warning.text).document)
            if has_risk and warning.fails_open:
                rows[-1]["Risk"] = Risk.UNMATCHED
        yield
    return rows


def denial_warnings(call: Call, states: tuple[State, State], services: set[str]) -> Steps[list[str]]:
    texts = []
    for denial in (yield from new_denials(*states, services, call.parts.default_allow)):
        if source := visible_source(call.caller.may, Effect(denial.source, denial.destination, 0, "deny", 0)):
            calls = f"calls of {denial.method}" if denial.method else "calls without a known gRPC method"
            verb = "would" if denial.is_sure else "may"
            day = rfc3339_ms(denial.last_ms)[:10]
            texts.append(f"{source} → {denial.destination}: {calls} {verb} be denied; the last was on {day}")
        yield
    return list(dict.fromkeys(texts))


def render_matches(call: Call, plan: Plan) -> Steps[tuple[list[answers.RuleCalls], list[str]]]:
    """Returns the plan's `Matches`, the recorded gRPC calls that each new rule matches, and notes on gaps."""
    evidence = visible_evidence(call, plan.before, plan.after)
    rows = list[answers.RuleCalls]()
    total = 0
    unchecked = set[str]()
    for entry in plan.edited_entries:
        key = entry.kind, entry.name
        old = plan.old_entry(key)
        matches = yield from match_calls(evidence, old, entry)
        total += len(matches)
        for match in matches[: RULES_SHOWN - len(rows)]:
            rows.append(_render_match(call.caller.may, key, match))
            yield
        if any(
            rule.is_grpc and not evidence.seen_by(rule).calls for rule in (yield from new_rules(old, entry))
        ):
            unchecked.add(entry.name)
        yield
    notes = []
    if unchecked:
        notes.append(
            f"No gRPC method was seen at {_some_of(unchecked)}, so the names in rules are unchecked."
        )
    if total > len(rows):
        notes.append(f"The methods that {total - len(rows):,} more rules match are left out.")
    return rows, notes


def _render_match(may: Authorizer, key: EntryKey, matches: RuleMatches) -> answers.RuleCalls:
    callers = defaultdict[str, set[str]](set)
    for seen_call in matches.calls:
        if source := caller_name(may, seen_call.source, seen_call.destination):
            callers[seen_call.method].add(source)
    named = _some_of(f"{method} ({_some_of(sources)})" for method, sources in callers.items())
    verb = "may match" if matches.rule.is_conditional and callers else "matches"
    calls = sorted((method, source) for method, sources in callers.items() for source in sources)
    return {
        "Kind": key[0],
        "Name": key[1],
        "Field": matches.rule.place,
        "Text": PlanWarning(key, matches.rule.place, f"{verb} {named or 'none'}").document["Text"],
        "Calls": [{"Source": source, "Method": method} for method, source in calls[:CALLS_SHOWN]],
    }


def _some_of(names: Iterable[str]) -> str:
    ordered = sorted(names)
    more = len(ordered) - NAMES_IN_TEXT
    return ", ".join(ordered[:NAMES_IN_TEXT]) + (f" and {more:,} more" if more > 0 else "")
