"""Lists changes, steps of canaries and experiments as the traffic history's `Marks`, for the UI's slider."""

from collections.abc import Iterator

from weft.answers import traffic as answers
from weft.answers.config import Change
from weft.kernel.steps import Steps
from weft.kernel.timestamps import rfc3339_ms

from ...catalog.state import State
from ...catalog.tables.changes import Cause, Revision
from ...catalog.tables.config_entries import read_config_entries
from ...catalog.tables.experiments import EXPERIMENTS
from ...catalog.tables.intentions import WILDCARD
from ...config_entries.canary import ServiceCanary
from ...config_entries.inbound import parse_time_ms
from ...config_entries.service_intentions import INTENTION_KINDS
from ...measurements.history import HOUR_S
from ..http import can_read
from ..http.handling import Call
from .history import recent_changes

MARKS_MAX = 200  # of changes, and of other events


def timeline_marks(call: Call, service: str) -> Steps[list[answers.Mark]]:
    def is_relevant(revision: Revision) -> bool:
        is_of_service = revision.kind.startswith("service-") or revision.kind in INTENTION_KINDS
        return revision.kind != ServiceCanary.KIND and (
            not (service and is_of_service) or revision.name in (service, WILDCARD)
        )

    since_ms = call.parts.writer.now_ms() - HOUR_S * 1000
    changes = yield from recent_changes(call, MARKS_MAX, is_relevant, since_ms)
    events = sorted(
        (at_ms, kind, name, text)
        for at_ms, kind, name, text in _canary_and_chaos_events(call.parts.log.view())
        if at_ms >= since_ms and service in ("", name) and can_read.service_name(call.caller.may, name)
    )
    return [
        *(_change_mark(change) for change in reversed(changes) if change["Cause"] != Cause.CANARY),
        *(
            answers.Mark(Time=rfc3339_ms(at_ms), Kind=kind, Service=name, Text=text)
            for at_ms, kind, name, text in events[-MARKS_MAX:]
        ),
    ]


def _change_mark(change: Change) -> answers.Mark:
    first = change["Entries"][0]
    more = f" and {change['Count'] - 1:,} more" if change["Count"] > 1 else ""
    text = f"Change {change['Number']}: {first['Kind']}/{first['Name']}{more}"
    return {"Time": change["Time"], "Kind": "change", "Number": change["Number"], "Text": text}


def _canary_and_chaos_events(state: State) -> Iterator[tuple[int, str, str, str]]:
    for row in read_config_entries(state, ServiceCanary.KIND).rows:
        if not isinstance(row.entry, ServiceCanary):
            continue
        for step in row.entry.state.history:
            step_ms = parse_time_ms(step.at, "Time")
            yield step_ms, "canary", row.name, f"Canary of {row.name}: {step.event}, {step.weight:g} %"
    for run in state[EXPERIMENTS].values():
        for at_ms, verb in (run.started_ms, "began"), (run.ended_ms, "ended"):
            yield at_ms, "experiment", run.service, f"Experiment {run.name} on {run.service} {verb}"
