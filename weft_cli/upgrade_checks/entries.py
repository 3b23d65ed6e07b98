"""Finds the config entries, folders and registrations whose next write this release treats differently."""

from collections.abc import Iterator

import orjson

from weft.answers import Json
from weft.answers.config import Change

from ..client.api import ApiClient
from .finding import Finding
from .registrations import proxy_rows

CHANGES_MAX = 2000  # all that a history keeps


def check_entries(api: ApiClient) -> Iterator[Finding]:
    """These are notes, because a stored entry stays, and may be written again."""
    from registry.changes.offline import find_stored_flaws

    entries: list[Json] = api.get("/v1/mesh/entries")
    bodies = list(map(orjson.dumps, entries))
    for row in find_stored_flaws(bodies, api.get("/v1/mesh/ignored")) if bodies else ():
        name = f"{row['Kind']}/{row['Name']}"
        text = f"{name}: {row['Text']} (the entry stays, but a write that adds this may be refused)"
        yield Finding("entry", name, text, blocks=False)
    for entry in entries:
        if (
            entry["Kind"] == "service-splitter"
            and sum(bool(row.get("Weight")) for row in entry["Splits"]) > 1
        ):
            name = f"service-splitter/{entry['Name']}"
            text = f"{name} will divide TCP connections too, if the service gets any"
            yield Finding("entry", name, text, blocks=False)


def check_folders(api: ApiClient) -> Iterator[Finding]:
    """Names the entries that were applied, and then changed by a single write, an undo or a canary."""
    changes: list[Change] = api.get("/v1/mesh/changes", limit=str(CHANGES_MAX))
    rolled_back = {row["Number"] for row in changes if row["Watch"] and row["Watch"]["Outcome"] == "undone"}
    applied = set[str]()
    drifts = dict[str, int]()
    for change in reversed(changes):
        if rolled_back & {change["Number"], change["Undoes"]}:
            continue
        is_whole = change["Count"] == len(change["Entries"])
        entries = (change if is_whole else api.get(f"/v1/mesh/change/{change['Number']}"))["Entries"]
        for entry in entries:
            name = f"{entry['Kind']}/{entry['Name']}"
            if change["Cause"] == "apply":
                applied.add(name)
                drifts.pop(name, None)
            elif name in applied:
                drifts[name] = change["Number"]
    for name, number in sorted(drifts.items()):
        text = f"change {number} has altered {name} since its last apply"
        remedy = "`weft apply` will refuse a folder that lacks this change; see: weft plan"
        yield Finding("folder", name, f"{text}, and {remedy}", blocks=False)


def check_registrations(api: ApiClient) -> Iterator[Finding]:
    """Such an instance stays, but no new one with its definition could register."""
    from registry.local_services.ineffective import ineffective_in_json

    for row in proxy_rows(api):
        name = f"{row['Node']}/{row['ServiceID']}"
        for text in ineffective_in_json(row["ServiceProxy"]):
            yield Finding("registration", name, f"a new registration like {name} will be refused: {text}")
