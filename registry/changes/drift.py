"""Finds what has happened to a folder's entries since its owner's last apply."""

from collections.abc import Iterable
from typing import NamedTuple

from weft.protocol.automatic_steps import LEADER

from ..catalog.cross_table.entry_versions import encode_version
from ..catalog.state import State
from ..catalog.tables.change_watches import CHANGE_WATCHES, Outcome
from ..catalog.tables.changes import (
    APPLIED,
    APPLIED_BY_ENTRY,
    CHANGES,
    REVISIONS,
    REVISIONS_BY_ENTRY,
    Cause,
    Change,
    Revision,
    digest_of,
)
from ..catalog.tables.config_entries import CONFIG_ENTRIES
from ..catalog.tables.intentions import INTENTIONS
from ..config_entries.service_intentions import AUDIT, DefaultIntention, ServiceIntentions
from ..discovery_chain.chain import EntryKey
from ..measurements.flows import Steps
from .losses import grants_of
from .plan import Plan


class Drift(NamedTuple):
    """A config entry that was changed since its owner last applied it.

    `change` is the entry's newest change, or None if the history has dropped it.
    """

    key: EntryKey
    change: Change | None


class Overwrites(NamedTuple):
    drifts: list[Drift]
    unrecorded: list[EntryKey]  # no apply is on record, so the difference may be the folder's own edit


def find_overwrites(plan: Plan, owner: str) -> Steps[Overwrites]:
    """Returns the entries in which the plan would overwrite somebody else's change, or might."""
    state = plan.before
    found = Overwrites([], [])
    for edit in plan.edits:
        applied = state[APPLIED].get((owner, *edit.key))
        if not applied and edit.owner_before:
            applied = state[APPLIED].get((edit.owner_before, *edit.key))
        revisions = list(state[REVISIONS_BY_ENTRY].prefix(edit.key))
        change = _last_effective_change(state, revisions)
        if applied:
            has_drifted = applied.digest != digest_of(edit.before)
        else:
            has_drifted = _is_foreign(state, edit, owner, change) or _drops_deny(plan, edit.key)
        # An apply that only records a version has no number, so it may be newer than any removal.
        is_adopted = applied is not None and not applied.number
        if has_drifted:
            found.drifts.append(Drift(edit.key, change))
        elif not is_adopted and (removal := (yield from _reverted_removal(state, edit, revisions))):
            found.drifts.append(Drift(edit.key, removal))
        elif edit.before and not applied:
            found.unrecorded.append(edit.key)
        yield
    return found


def _is_foreign(state: State, edit: Revision, owner: str, change: Change | None) -> bool:
    """Whether a folder that is in use meets an entry that somebody else has written or deleted.

    A new folder is exempt, because it usually begins as an export that is then edited.
    """
    is_in_use = state[APPLIED].has_prefix((owner,)) or edit.owner_before == owner != ""
    is_by_hand = change is not None and change.cause != Cause.APPLY
    is_unowned = bool(edit.before) and not edit.owner_before
    return is_in_use and (is_by_hand or is_unowned) and not _is_audit_mode(state, edit.key)


def _reverted_removal(state: State, edit: Revision, revisions: list[Revision]) -> Steps[Change | None]:
    """Returns the change that took away what `edit` grants, if no folder has applied the entry since."""
    added = grants_of(edit.kind, edit.after) - grants_of(edit.kind, edit.before)
    last_applied = max((row.number for row in state[APPLIED_BY_ENTRY].prefix(edit.key)), default=0)
    for revision in reversed(revisions) if added else ():
        if change := _last_effective_change(state, [revision]):
            is_prune = change.cause == Cause.APPLY and not revision.after  # it leaves no record of the apply
            if is_prune or change.number <= last_applied:
                break
            if added & grants_of(edit.kind, revision.before):
                return change
        yield
    return None


def _drops_deny(plan: Plan, key: EntryKey) -> bool:
    """Whether an intention that denies goes. That counts even where the default would deny too."""
    return key[0] == ServiceIntentions.KIND and bool(
        _denied_sources(plan.before, key[1]) - _denied_sources(plan.after, key[1])
    )


def _denied_sources(state: State, destination: str) -> set[str]:
    rows = state[INTENTIONS].prefix((destination,))
    own = f"@{state.datacenter.lower()}"  # an apply translates a source of this peer into a local one
    return {row.source.removesuffix(own) for row in rows if not (row.allow or row.permissions_json)}


def _is_audit_mode(state: State, key: EntryKey) -> bool:
    """Audit mode is turned on by hand, so that a folder of learnt intentions can end it."""
    row = state[CONFIG_ENTRIES].get(key)
    return row is not None and isinstance(row.entry, DefaultIntention) and row.entry.action == AUDIT


def _last_effective_change(state: State, revisions: list[Revision]) -> Change | None:
    """Returns the newest change in `revisions`, skipping automatic rollbacks and the changes they undid."""
    for revision in reversed(revisions):
        change = state[CHANGES].get((revision.number,))
        watch = change and state[CHANGE_WATCHES].get((change.undoes or change.number,))
        if not (watch and watch.verdict.outcome == Outcome.UNDONE):
            return change
    return None


def adopts_entries(plan: Plan, owner: str) -> Steps[bool]:
    """Whether the plan has an entry whose stored version is not recorded as applied by `owner`.

    Then the apply has something to record, even if it changes no entry.
    """
    for key in plan.writes:
        applied = plan.before[APPLIED].get((owner, *key))
        if applied is None or applied.digest != digest_of(encode_version(plan.before, key)):
            return True
        yield
    return False


def last_change(state: State, keys: Iterable[EntryKey], owner: str) -> Steps[int]:
    """Returns the number of the newest change that touched `keys` or deleted an entry of `owner`, or 0.

    If the leader has put that change back after its undo, the entries are again those of the first change.
    """
    wanted = set(keys)
    last = 0
    for revision in state[REVISIONS].values():
        if revision.key in wanted or (not revision.after and revision.owner_before == owner != ""):
            last = revision.number
        yield
    change = state[CHANGES].get((last,))
    undo = state[CHANGES].get((change.undoes,)) if change and change.actor == LEADER else None
    return undo.undoes if undo and undo.undoes else last
