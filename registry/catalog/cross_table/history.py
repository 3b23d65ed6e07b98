"""Records how a command has changed config entries, whatever its kind, and keeps the history bounded."""

from collections.abc import Collection, Generator
from dataclasses import replace

from weft.kernel.steps import Steps
from weft.pb.catalog.v1.change_pb2 import ApplyEntries, Author
from weft.pb.catalog.v1.command_pb2 import Command
from weft.protocol.peers import format_source

from ...errors import InvalidCommand
from .. import rules
from ..draft import Draft
from ..state import State
from ..tables.change_watches import (
    CHANGE_WATCHES,
    RUNNING_WATCHES,
    Outcome,
    Verdict,
    store_verdict,
    watch_from_pb,
)
from ..tables.changes import (
    APPLIED,
    APPLIED_BY_ENTRY,
    CHANGES,
    HISTORY_HEAD,
    OWNERSHIPS,
    REVISIONS,
    Applied,
    Cause,
    Change,
    HistoryHead,
    Revision,
    digest_of,
)
from ..tables.retired_keys import restore_orders, retire_key
from .entry_versions import build_revision, encode_version, touched_entries

# Servers replay the log with these limits, so `old_logs.py` must keep a value that changes.
CHANGES_MAX = 2000
REVISIONS_MAX = 30_000
BYTES_MAX = 16 * 1024 * 1024
WATCHES_MAX = 64
NOTE_CHARS_MAX = 512

_CAUSES = {
    **dict.fromkeys(
        ("set_config_entry", "delete_config_entry", "set_intention", "delete_intention"), Cause.WRITE
    ),
    "apply_entries": Cause.APPLY,
    "move_canary": Cause.CANARY,
}


def is_entry_command(command: Command) -> bool:
    return command.WhichOneof("body") in _CAUSES


def add_author(command: Command, author: Author) -> None:
    """Adds `author` to the command, so that the change history records it. Raises InvalidCommand."""
    rules.check_length("Note", author.note, NOTE_CHARS_MAX)
    command.author.CopyFrom(author)


def record_change(draft: Draft, before: State, command: Command) -> Steps[str]:
    """Adds the draft's changes to the history. Returns the change's number, or "" if no entry differs."""
    revisions = yield from add_revisions(draft, before, command)
    for revision in revisions:
        retire_key(draft, before, revision)
        yield
    restore_orders(draft, command.apply_entries.undoes)
    yield from _record_applied(
        draft, command.apply_entries, before[HISTORY_HEAD].last + 1 if revisions else 0
    )
    return (yield from add_change(draft, before, command, revisions))


def add_revisions(draft: Draft, before: State, command: Command) -> Steps[list[Revision]]:
    """Stores a revision for each entry that the command has changed, and returns them."""
    one = command.set_intention.intention
    source = command.delete_intention.source or format_source(one.source, one.source_peer, one.source_group)
    revisions = []
    for key in touched_entries(draft.touched):
        if revision := build_revision(before, draft.state, key, source):
            _add_revision(draft, revision)
            revisions.append(revision)
        yield
    return revisions


def add_change(draft: Draft, before: State, command: Command, revisions: Collection[Revision]) -> Steps[str]:
    """Stores the change that consists of `revisions`, and its watch. Returns its number, or "" if empty."""
    size = sum(revision.size for revision in revisions)
    if not size:
        return ""
    head = before[HISTORY_HEAD]
    who = command.author
    applied = command.apply_entries
    number = head.last + 1
    cause = Cause.UNDO if applied.undoes else _CAUSES.get(str(command.WhichOneof("body")), Cause.WRITE)
    author = who.accessor_id, who.actor, who.note
    draft.put(CHANGES, Change(number, draft.now_ms, cause.value, *author, applied.undoes, size))
    draft.put_single(HISTORY_HEAD, replace(head, last=number, size=head.size + size))
    if applied.HasField("watch"):
        draft.put(CHANGE_WATCHES, watch_from_pb(number, applied.watch))
    yield from _trim_history(draft)
    if applied.HasField("watch") and (
        len(draft.state[RUNNING_WATCHES]) > WATCHES_MAX or _is_full(draft.state)
    ):
        raise InvalidCommand("too many changes are being watched; wait until one watch has ended")
    return str(number)


def _record_applied(draft: Draft, command: ApplyEntries, number: int) -> Generator[None]:
    """Records each entry's last applied version. An automatic rollback restores the previous record."""
    for write in command.writes:
        key = write.kind, write.name
        if command.HasField("verdict"):
            for row in draft.state[APPLIED_BY_ENTRY].prefix(key):
                if row.number == command.undoes:
                    _put_applied(draft, replace(row, digest=row.previous))
        elif command.HasField("folder_of"):
            old = draft.state[APPLIED].get((command.folder_of, *key))
            version = encode_version(draft.state, key)
            previous = old.digest if old else b""
            digest = version and digest_of(version)
            if digest != previous:
                _put_applied(draft, Applied(command.folder_of, *key, digest, previous, number))
        yield


def _put_applied(draft: Draft, row: Applied) -> None:
    if row.digest:
        draft.put(APPLIED, row)
    else:
        draft.delete_key(APPLIED, row.owner, row.kind, row.name)


def _add_revision(draft: Draft, revision: Revision) -> None:
    """Stores a config entry's revision in the history, and stops monitoring earlier changes of that entry.

    The automatic rollback of such a change would overwrite this revision.
    """
    draft.put(REVISIONS, revision)
    if not revision.after:
        draft.delete_key(OWNERSHIPS, *revision.key)
    for watch in draft.state[RUNNING_WATCHES].values():
        if (watch.number, *revision.key) in draft.state[REVISIONS]:
            reason = f"change {revision.number} has touched one of its entries"
            store_verdict(draft, watch, Verdict(Outcome.SUPERSEDED.value, reason))


def _is_full(state: State) -> bool:
    is_long = len(state[CHANGES]) > CHANGES_MAX or len(state[REVISIONS]) > REVISIONS_MAX
    return is_long or state[HISTORY_HEAD].size > BYTES_MAX


def _trim_history(draft: Draft) -> Generator[None]:
    """Deletes the oldest changes with their revisions, while the history is over its size limits.

    The newest change stays, and so do those that are still monitored and may be rolled back.
    """
    for change in draft.state[CHANGES].values():
        head = draft.state[HISTORY_HEAD]
        key = (change.number,)
        if change.number == head.last or not _is_full(draft.state):
            return
        if key in draft.state[RUNNING_WATCHES]:
            continue
        for revision in draft.state[REVISIONS].prefix(key):
            draft.delete(REVISIONS, revision)
            yield
        draft.delete(CHANGES, change)
        forgotten = max(head.forgotten, change.number)
        draft.put_single(HISTORY_HEAD, HistoryHead(head.last, forgotten, head.size - change.size))
