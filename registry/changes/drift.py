"""Finds where `weft apply` of a folder would overwrite what others have changed since its last apply."""

from collections.abc import Iterable
from typing import NamedTuple

from weft.kernel.steps import Steps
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
    Applied,
    Cause,
    Change,
    Revision,
    digest_of,
)
from ..catalog.tables.config_entries import CONFIG_ENTRIES
from ..config_entries.service_intentions import AUDIT, DefaultIntention
from ..discovery_chain.chain import EntryKey
from .access.compare import entry_gains, has_guards
from .access.finding import States
from .plan import Plan
from .rewind import Version, rewind


class Drift(NamedTuple):
    """A config entry that was changed since its owner last applied it.

    `change` is the entry's newest change, or None if the history has dropped it.
    """

    key: EntryKey
    change: Change | None


class Overwrites(NamedTuple):
    drifts: list[Drift]
    unrecorded: list[EntryKey]  # the owner has not applied the stored version, so it may not know its guards


def find_overwrites(plan: Plan, owner: str) -> Steps[Overwrites]:
    """Returns the entries in which the plan would overwrite somebody else's change, or might."""
    state = plan.before
    found = Overwrites([], [])
    for edit in plan.edits:
        own = state[APPLIED].get((owner, *edit.key))
        applied = own or (state[APPLIED].get((edit.owner_before, *edit.key)) if edit.owner_before else None)
        revisions = list(state[REVISIONS_BY_ENTRY].prefix(edit.key))
        change = _last_effective_change(state, revisions)
        if applied:
            has_drifted = applied.digest != digest_of(edit.before)
        else:
            has_drifted = _is_foreign(state, edit, owner, change)
        if applied and _is_fix_after_undo(applied, edit, change):
            found.unrecorded.append(edit.key)
        elif has_drifted:
            found.drifts.append(Drift(edit.key, change))
        elif removal := (yield from _reverted_removal(plan, edit, applied, revisions)):
            found.drifts.append(Drift(edit.key, removal))
        elif edit.before and not own:
            found.unrecorded.append(edit.key)
        yield
    return found


def _is_fix_after_undo(applied: Applied, edit: Revision, change: Change | None) -> bool:
    """Whether the folder's last apply was undone by hand, and the folder has changed since."""
    is_undone = change is not None and change.undoes == applied.number != 0
    return is_undone and applied.digest != digest_of(edit.after)


def _is_foreign(state: State, edit: Revision, owner: str, change: Change | None) -> bool:
    """Whether a folder that is in use meets an entry that somebody else has written or deleted.

    A new folder is exempt, because it usually begins as an export that is then edited.
    """
    is_in_use = state[APPLIED].has_prefix((owner,)) or edit.owner_before == owner != ""
    is_by_hand = change is not None and change.cause != Cause.APPLY
    is_unowned = bool(edit.before) and not edit.owner_before
    return is_in_use and (is_by_hand or is_unowned) and not _is_audit_mode(state, edit.key)


def _reverted_removal(
    plan: Plan, edit: Revision, applied: Applied | None, revisions: list[Revision]
) -> Steps[Change | None]:
    """Returns the change that took away what `edit` grants, if no folder has applied the entry since."""
    state = plan.before
    if not has_guards(edit.kind) or (applied and not applied.number):
        return None  # an apply that only records a version has no number, so it may be newer than any removal
    last_applied = max((row.number for row in state[APPLIED_BY_ENTRY].prefix(edit.key)), default=0)
    added = None
    for revision in reversed(revisions):
        if change := _last_effective_change(state, [revision]):
            is_prune = change.cause == Cause.APPLY and not revision.after  # it leaves no record of the apply
            if is_prune or change.number <= last_applied:
                break
            if revision.before:
                if added is None:
                    added = yield from _grants(state, plan.after, edit.key)
                if not added:
                    break
                earlier = yield from rewind(state, [Version(edit.key, revision.before, revision.source)])
                if earlier and added & (yield from _grants(state, earlier, edit.key)):
                    return change
        yield
    return None


def _grants(before: State, after: State, key: EntryKey) -> Steps[set[str]]:
    """An allow counts even while the default allows too."""
    findings = yield from entry_gains(States(before, after), [key], default_allow=False)
    return {finding.subject for finding in findings if finding.opposite}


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
