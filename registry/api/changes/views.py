"""Changes and their diffs as JSON."""

from collections.abc import Iterable, Sequence

from weft.answers import config as answers
from weft.kernel.durations import format_duration
from weft.kernel.outcomes import OUTSIDE
from weft.kernel.steps import Steps
from weft.kernel.timestamps import rfc3339_ms
from weft.protocol.findings import RolloutFinding, grounds
from weft.protocol.placeholder_names import HIDDEN_CALLERS

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...catalog.state import State
from ...catalog.tables.change_watches import CHANGE_WATCHES, ChangeWatch, Outcome
from ...catalog.tables.changes import Change, Revision
from ...changes.diff import field_changes
from ...measurements.preview import Effect
from ...rollouts.judge.sentences import describe_all
from ..http import can_read

FIELDS_MAX = 30_000  # later entries of a diff have no fields, so that a follower can pass the response on
ENTRIES_NAMED = 5
BLIND_NAMED = 20


def render_diffs(revisions: Iterable[Revision]) -> Steps[list[answers.EntryChange]]:
    rows = []
    room = FIELDS_MAX
    for revision in revisions:
        rows.append(row := render_entry(revision))
        if revision.after and revision.owner_before != revision.owner_after:
            row["Owner"] = {"Before": revision.owner_before or None, "After": revision.owner_after or None}
        if room > 0:
            row["Fields"] = [
                {"Path": path, "Before": old, "After": new} for path, old, new in field_changes(revision)
            ]
            room -= len(row["Fields"])
        yield
    return rows


def render_entry(revision: Revision) -> answers.EntryChange:
    return {
        "Kind": revision.kind,
        "Name": revision.name,
        "Action": "delete" if not revision.after else "update" if revision.before else "create",
    }


def render_summary(
    state: State, may: Authorizer, change: Change, readable: Sequence[Revision]
) -> answers.Change:
    watch = state[CHANGE_WATCHES].get((change.number,))
    return {
        "Number": change.number,
        "Time": rfc3339_ms(change.time_ms),
        "Cause": change.cause,
        "AccessorID": change.accessor_id,
        "Actor": change.actor,
        "Note": change.note,
        "Undoes": change.undoes,
        "Count": len(readable),
        "Entries": list(map(render_entry, readable[:ENTRIES_NAMED])),
        "Watch": _render_watch(may, watch) if watch else None,
    }


def _render_watch(may: Authorizer, watch: ChangeWatch) -> answers.ChangeWatch:
    outcome, reason, source, destination = watch.verdict
    findings = grounds(watch.findings)
    if findings:
        reason = describe_all(findings, is_undone=outcome == Outcome.UNDONE)
    rows = list(map(_render_finding, findings))
    if source and (caller := caller_name(may, source, destination)):
        reason = f"{caller} → {destination}: {reason}"
        rows = [row | {"Source": caller, "Destination": destination} for row in rows]
    elif source:
        reason = "calls that the token may not read have failed"
        rows = []
    shown: answers.ChangeWatch = {
        "Duration": format_duration(watch.duration_ms / 1000),
        "Outcome": outcome,
        "Reason": "; ".join(filter(None, (unmeasured_warning(may, watch.blind), reason))),
    }
    return shown | {"Findings": rows} if rows else shown


def _render_finding(finding: RolloutFinding) -> answers.WatchFinding:
    return {
        "Kind": finding.kind,
        "Doubt": finding.doubt,
        "Operation": finding.operation,
        "Bad": finding.bad,
        "Calls": finding.calls,
        "OldBad": finding.old_bad,
        "OldCalls": finding.old_calls,
    }


def unmeasured_warning(may: Authorizer, services: Sequence[str]) -> str:
    names = [service for service in services if can_read.mesh_service(may, service)][:BLIND_NAMED]
    if more := len(services) - len(names):
        names.append(f"{more:,} other service{'s' * (more > 1)}")
    return f"a watch is blind at {', '.join(names)}, where Envoy or gRPC reports no calls" if names else ""


def caller_name(may: Authorizer, source: str, destination: str) -> str:
    """Returns the name to show for `source` as a caller of `destination`, or "" to hide these calls.

    If the token may not read `source` but may write `destination`, the name is "(hidden callers)". So a
    service's own team sees all of its calls, even if not who makes them.
    """
    if not can_read.mesh_service(may, destination):
        return ""
    if source == OUTSIDE or can_read.mesh_service(may, source):
        return source
    return HIDDEN_CALLERS if may.allows("service", destination, Access.WRITE) else ""


def visible_source(may: Authorizer, effect: Effect) -> str:
    may_know = effect.action == "touched" or may.allows_intention(effect.destination, Access.READ)
    return caller_name(may, effect.source, effect.destination) if may_know else ""


def visible_effects(may: Authorizer, effects: Iterable[Effect]) -> Steps[list[Effect]]:
    """Returns the effects on calls that the token may see, summed by source, destination and action.

    Callers that the token may not read are merged under one placeholder name, or left out.
    """
    rows: dict[tuple[str, ...], Effect] = {}
    for effect in effects:
        if source := visible_source(may, effect):
            key = source, effect.destination, effect.action
            had = rows.get(key) or Effect(source, effect.destination, 0, effect.action, 0)
            rows[key] = had._replace(requests=had.requests + effect.requests, open=had.open + effect.open)
        yield
    return list(rows.values())
