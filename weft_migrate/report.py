"""The report of a migration: a document for programs, and its text for people."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from weft_cli.views.output import say, show

if TYPE_CHECKING:
    from weft.answers import Json

    from .translators.plan import Key, Plan

NAMES_MAX = 20  # the most names per kind in the text report; the JSON report lists all
_HEADINGS = {
    "wider": "Wider access than before",
    "dropped": "Not carried over",
    "changed": "Works differently",
    "todo": "Left for you to do",
}


def build_report(plan: Plan, stored: Mapping[Key, Json]) -> Json:
    """Compares `plan` with the items `stored` in Weft. Returns a report without secrets or KV values."""
    from .translators.compare import diff_items, summarize_kinds

    return {
        "Read": [
            {
                "Kind": kind,
                "Read": counts.total(),
                "Whole": counts["whole"],
                "Partial": counts["partial"],
                "LeftOut": counts["left out"],
            }
            for kind, counts in plan.count_outcomes().items()
        ],
        "Notes": [
            dict(zip(("Level", "Resource", "Field", "Text"), note, strict=True)) for note in plan.notes
        ],
        "Changes": [
            {
                "Action": "replace" if fields else "create",
                "Kind": key.kind,
                "Name": key.name,
                "Fields": fields,
            }
            for key, fields in diff_items(plan.items, stored)
        ],
        "Balances": [
            dict(zip(("Kind", "Planned", "Stored", "PlannedHash", "StoredHash"), summary, strict=True))
            for summary in summarize_kinds(plan.items, stored)
        ],
        "OnlyInWeft": [
            {"Kind": key.kind, "Name": key.name} for key in sorted(stored.keys() - plan.items.keys())
        ],
        "Definitions": sorted(plan.definitions),
        "Aliases": dict(sorted(plan.aliases.items())),
    }


def show_plan(summary: Json) -> None:
    _show_input_counts(summary)
    for level, heading in _HEADINGS.items():
        places = defaultdict(list)
        for note in (note for note in summary["Notes"] if note["Level"] == level):
            places[note["Text"]].append(f"{note['Resource']} {note['Field']}".strip())
        if places:
            say("", f"{heading}:")
        for text, names in places.items():
            say(f"  {text}", *(f"      {name}" for name in names if name))
    _show_changes(summary, "To create", "To replace")


def show_check(summary: Json, *, with_read: bool) -> None:
    if with_read:
        _show_input_counts(summary)
    say("")
    columns = ("Kind", "Planned", "In Weft", "Planned hash", "Hash in Weft")
    show("text", None, columns, [list(balance.values()) for balance in summary["Balances"]])
    _show_changes(summary, "Missing in Weft", "Different in Weft")
    _show_names("Only in Weft", summary["OnlyInWeft"])


def _show_input_counts(summary: Json) -> None:
    columns = ("Kind", "Read", "Whole", "Partial", "Left out")
    show("text", None, columns, [list(counts.values()) for counts in summary["Read"]])


def _show_changes(summary: Json, new: str, different: str) -> None:
    for action, heading in (("create", new), ("replace", different)):
        _show_names(heading, [change for change in summary["Changes"] if change["Action"] == action])


def _show_names(heading: str, items: Sequence[Json]) -> None:
    kinds = defaultdict(list)
    for row in items:
        kinds[row["Kind"]].append(
            row["Name"] + (f" ({', '.join(row['Fields'])})" if row.get("Fields") else "")
        )
    if kinds:
        say("", f"{heading}:")
    for kind, names in kinds.items():
        say(*(f"  {kind}/{name}" for name in names[:NAMES_MAX]))
        if names[NAMES_MAX:]:
            say(f"  and {len(names) - NAMES_MAX} more of kind {kind}; --format json lists all")
