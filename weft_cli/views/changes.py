"""Plans, diffs and the history of config entries as text."""

from collections import Counter
from collections.abc import Iterable, Iterator

import orjson

from weft.answers.config import (
    Change,
    ChangeWatch,
    EntryChange,
    FieldChange,
    Finding,
    Plan,
    PlanError,
    RuleCalls,
)

HISTORY_COLUMNS = ("Change", "Time", "By", "How", "Entries", "Note")
_SIGNS = {"create": "+", "update": "~", "delete": "-"}
_VERDICTS = {
    "watching": "is being watched",
    "good": "stays",
    "unjudged": "stays unjudged",
    "in-doubt": "stays, but may be harmful; the metrics are inconclusive",
    "undone": "was undone",
    "stuck": "is harmful, but its old entries cannot be restored",
    "superseded": "is no longer watched",
}


def plan_lines(plan: Plan) -> Iterator[str]:
    if not plan["Entries"]:
        yield f"No change: the registry has {format_entry_count(plan['Unchanged'])} as the files do."
        yield from section("Warnings", map(format_finding, plan["Warnings"]))
        yield from section("Notes", plan["Notes"])
        return
    yield from diff_lines(plan["Entries"])
    yield from section("Warnings", map(format_finding, plan["Warnings"]))
    traffic = [effect["Text"] for effect in plan["Traffic"]] or ["none is affected"]
    yield from section("Calls of the last hour", traffic)
    yield from section("gRPC calls of the last month", map(format_finding, plan.get("Matches", ())))
    yield from section("Notes", plan["Notes"])
    counts = Counter[str](entry["Action"] for entry in plan["Entries"])
    actions = ", ".join(f"{counts[action]:,} to {action}" for action in _SIGNS)
    yield f"Plan: {actions}, {plan['Unchanged']:,} unchanged."


def format_entry_count(entries: int) -> str:
    return "1 entry" if entries == 1 else f"{entries:,} entries"


def section(title: str, lines: Iterable[str]) -> list[str]:
    body = [f"  {line}" for line in lines]
    return [f"{title}:", *body, ""] if body else []


def format_finding(row: Finding | PlanError | RuleCalls) -> str:
    place = (
        f"{row['File']}:{row['Line']}: " if "File" in row else f"{name_of(row)}: " if "Kind" in row else ""
    )
    return f"{place}{row['Text']}" + (f" [{risk}]" if (risk := row.get("Risk")) else "")


def name_of(entry: EntryChange | Finding | RuleCalls) -> str:
    return f"{entry['Kind']}/{entry['Name']}"


def diff_lines(entries: Iterable[EntryChange]) -> Iterator[str]:
    for entry in entries:
        remark = "" if "Fields" in entry else " (fields left out)"
        yield f"{_SIGNS[entry['Action']]} {name_of(entry)}" + remark
        owner = [FieldChange(Path="(owner)", **entry["Owner"])] if "Owner" in entry else []
        for change in entry.get("Fields", []) + owner:
            sides = change["Before"], change["After"]
            values = [orjson.dumps(side).decode() for side in sides if side is not None]
            sign = "+" if change["Before"] is None else "-" if change["After"] is None else "~"
            yield f"    {sign} {change['Path']}: {' → '.join(values)}"
    yield ""


def format_verdict(number: int, watch: ChangeWatch) -> str:
    outcome = watch["Outcome"]
    reason = watch["Reason"]
    return f"Change {number} {_VERDICTS.get(outcome, outcome)}{': ' if reason else ''}{reason}."


def history_row(change: Change) -> tuple[object, ...]:
    first = change["Entries"][0]
    more = change["Count"] - 1
    entries = f"{_SIGNS[first['Action']]} {name_of(first)}" + (f" and {more:,} more" if more else "")
    how = _cause(change) + (f", {change['Watch']['Outcome']}" if change["Watch"] else "")
    who = change["Actor"] or change["AccessorID"] or "-"
    return change["Number"], f"{change['Time'][:19]}Z", who, how, entries, change["Note"]


def change_lines(change: Change) -> Iterator[str]:
    who = ", ".join(filter(None, (change["Actor"], change["AccessorID"] and f"token {change['AccessorID']}")))
    by = f" by {who}" if who else ""
    yield f"Change {change['Number']} ({_cause(change)}) at {change['Time'][:19]}Z" + by
    if change["Note"]:
        yield f"Note: {change['Note']}"
    if change["Watch"]:
        yield format_verdict(change["Number"], change["Watch"])
    yield ""
    yield from list(diff_lines(change["Entries"]))[:-1]


def _cause(change: Change) -> str:
    return f"undo of {change['Undoes']}" if change["Undoes"] else change["Cause"]
