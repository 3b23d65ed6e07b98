"""Finds the canaries and applied changes whose automatic rollback is stuck, and needs a person. Sans-IO."""

from collections.abc import Iterable, Iterator

from weft.answers.config import Change
from weft.answers.traffic import CanaryEntry
from weft.protocol.automatic_steps import LEADER, STUCK


def is_stuck(canary: CanaryEntry) -> bool:
    status = canary.get("Status", {})
    events = [event["Event"] for event in status.get("History", ())]
    return status.get("Phase") == "paused" and events[-1:] == [STUCK]


def stuck_changes(changes: Iterable[Change]) -> Iterator[Change]:
    """Yields the stuck changes whose entries nobody has touched since. `changes` has the newest first."""
    touched = set[tuple[str, str]]()
    for change in changes:
        keys = {(entry["Kind"], entry["Name"]) for entry in change["Entries"]}
        if change["Watch"] and change["Watch"]["Outcome"] == "stuck" and touched.isdisjoint(keys):
            yield change
        if change["Actor"] != LEADER:
            touched |= keys


def candidate_of(canary: CanaryEntry) -> str:
    """The new version, as its user has named it."""
    return canary.get("Version") or canary.get("ServiceSubset", "")
