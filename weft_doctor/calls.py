"""The findings of `weft doctor` about failing calls, and about stuck automatic rollbacks. Sans-IO."""

from collections.abc import Collection, Iterable, Iterator
from datetime import datetime, timedelta
from shlex import quote

from weft.answers.config import Change
from weft.answers.traffic import CanaryEntry, Graph
from weft_cli.client.wording import format_names
from weft_cli.views.automatic_steps import is_stuck, stuck_changes
from weft_cli.views.figures import failure_rate, format_failing_since, format_operation, unusual_waits

from .finding import DoctorFinding, note, problem
from .remedies import Remedies

# A person may decide to keep a stuck change, which leaves no trace. A watch lasts for up to one hour.
STUCK_CHANGE_AGE = timedelta(hours=2)
BAD_CALLS_MIN = 5
LATEST_WINDOW = "5s"


def has_outage(graph: Graph) -> bool:
    """Whether calls to some service hang or block, or fail in numbers."""
    return any(
        unusual_waits(row)
        or (
            row["State"] in ("failing", "down")
            and (row["Errors"] + row["GivenUp"] >= BAD_CALLS_MIN or row["Waiting"])
        )
        for row in graph["Services"]
        if row["FailingSince"]
    )


def check_failing_services(
    graph: Graph, latest: Graph | None, explained: Collection[str], remedies: Remedies
) -> Iterator[DoctorFinding]:
    """Reports the services at which failures begin. `explained` are those that another finding covers.

    `latest` is the graph of the last few seconds. An outage that goes on there is a problem. Other failures
    get a note, and so do injected ones. If their origin is hidden, they are named where they show.
    """
    services = graph["Services"]
    sick = [row for row in services if row["FailingSince"]]
    origins = [row for row in services if row["Origin"]]
    is_failing = latest and any(row["FailingSince"] for row in latest["Services"])
    for row in sorted(origins or sick, key=lambda row: -failure_rate(row)):
        if row["Name"] not in explained:
            where = f"failures begin at {row['Name']}" if origins else f"calls to {row['Name']} fail"
            parts = where, format_operation(row), format_failing_since(row, graph)
            text = f"{', '.join(filter(None, parts))}: {row['Why']}"
            names = [f"{instance['ID']} on {instance['Node']}" for instance in row["SickInstances"]]
            if names and row["Healthy"]:
                text += f"; its other instances do better than {format_names(names)}"
            is_injected = 2 * row["Reasons"].get("fault", 0) > row["Errors"]
            report = problem if is_failing and not is_injected else note
            yield report(text, remedies.run_weft(f"top {quote(row['Name'])}"))


def check_stuck_steps(
    canaries: Iterable[CanaryEntry], changes: Iterable[Change], now: datetime, remedies: Remedies
) -> Iterator[DoctorFinding]:
    """Reports each rollback or undo that the leader could not carry out."""
    for canary in filter(is_stuck, canaries):
        reason = canary["Status"]["History"][-1]["Reason"]
        step = remedies.run_weft(f"canary status {quote(canary['Name'])}")
        yield problem(f"the canary of {canary['Name']} is stuck: {reason}", step)
    for change in stuck_changes(changes):
        if change["Watch"] and now - datetime.fromisoformat(change["Time"]) < STUCK_CHANGE_AGE:
            text = f"change {change['Number']} is harmful, and stays: {change['Watch']['Reason']}"
            yield problem(text, remedies.run_weft("config history"))
