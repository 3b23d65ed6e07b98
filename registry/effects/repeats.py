"""Finds the access that the last write of a config entry took away, for a client that repeats that write.

The repeat changes nothing, but asks for the same confirmations that the proxies enforce the loss.
"""

from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import NamedTuple

from weft.kernel.steps import Steps

from ..catalog.cross_table.entry_versions import encode_version
from ..catalog.state import State
from ..catalog.tables.changes import CHANGES, REVISIONS_BY_ENTRY, Revision
from ..catalog.tables.config_entries import watch_config_entry
from ..catalog.tables.intentions import INTENTIONS, SERVICE_INTENTIONS
from ..catalog.tables.last_restore import LAST_RESTORE
from ..catalog.tables.losses import ANY, Loss
from ..changes.access.compare import has_guards
from ..changes.access.finding import States
from ..changes.rewind import Version, rewind, source_in
from ..discovery_chain.chain import EntryKey
from .effect import Defaults, entry_losses


class LastWrite(NamedTuple):
    losses: Sequence[Loss] = ()
    is_deletion: bool = False


def last_write_of_entries(
    state: State, keys: Collection[EntryKey], defaults: Defaults, source: str = ""
) -> Steps[LastWrite]:
    """Looks at each entry's last write as a whole, and at the writes of single intentions since then.

    An entry without a history counts as new. Entries that one command has written are judged together.
    With `source`, only that intention of the first entry counts.
    """
    if source and keys:
        return (yield from _last_write_of_intention(state, source, next(iter(keys))[1], defaults))
    whole = defaultdict[int, list[Version]](list)  # by the index of the entry's last change
    single = defaultdict[int, list[Version]](list)
    is_deletion = False
    for key in keys:
        edits = _edits(state, key)
        is_deletion = bool(edits) and not edits[0].after
        if has_guards(key[0]):
            index = state.index_of(watch_config_entry(*key))
            by_source = dict[str, Version]()
            for edit in edits:
                by_source.setdefault(edit.source, Version(key, edit.before, edit.source))
                if not edit.source:
                    break
            whole[index].append(by_source.pop("", Version(key, b"")))
            single[index] += by_source.values()
        yield
    losses = []
    for index, versions in (*whole.items(), *single.items()):
        if versions and not (loss := (yield from _loss_since(state, versions, index, defaults))).is_empty:
            losses.append(loss)
    return LastWrite(losses, is_deletion)


def _last_write_of_intention(
    state: State, source: str, destination: str, defaults: Defaults
) -> Steps[LastWrite]:
    key = SERVICE_INTENTIONS, destination
    earlier = b""
    for edit in _edits(state, key):
        if edit.source in ("", source) and _rule_in(edit.before, source) != _rule_in(edit.after, source):
            earlier = edit.before
            break
        yield
    index = state.index_of(watch_config_entry(*key))
    if row := state[INTENTIONS].get((destination, source)):
        restore = state[LAST_RESTORE]  # a restored row may bear an index of another log
        index = min(index, max(row.indexes.modify, restore.index if restore else 0))
    loss = yield from _loss_since(state, [Version(key, earlier, source)], index, defaults)
    return LastWrite([] if loss.is_empty else [loss], is_deletion=bool(earlier) and not row)


def _rule_in(body: bytes, source: str) -> tuple[object, object] | None:
    row = source_in(body, source)
    return (row.get("Action"), row.get("Permissions")) if row else None


def _edits(state: State, key: EntryKey) -> list[Revision]:
    """The newest first, without those that have changed only the owner."""
    return [row for row in reversed(list(state[REVISIONS_BY_ENTRY].prefix(key))) if row.before != row.after]


def _loss_since(state: State, versions: Sequence[Version], index: int, defaults: Defaults) -> Steps[Loss]:
    earlier = yield from rewind(state, versions)
    if earlier is None:
        return Loss(services=frozenset([ANY]), at_index=index)
    keys = list(dict.fromkeys(version.key for version in versions))
    losses = yield from entry_losses(States(earlier, state), keys, defaults)
    return Loss(services=frozenset(finding.enforcer for finding in losses), at_index=index)


def stored_version(state: State, key: EntryKey) -> int:
    """Changes with each write of the entry. For a deleted one, that holds while the history has it."""
    if encode_version(state, key):
        return state.index_of(watch_config_entry(*key))
    return -max((row.number for row in state[REVISIONS_BY_ENTRY].prefix(key)), default=0)


def has_written_last(state: State, key: EntryKey, accessor_id: str, version: bytes) -> bool:
    """Whether a token that writes this version of an entry knows the stored one.

    It does if there is none, or if that is its own last write of the whole entry. But a version that was
    stored before is probably an old file, which a script writes again.
    """
    if not encode_version(state, key):
        return True
    edits = _edits(state, key)
    change = state[CHANGES].get((edits[0].number,)) if edits and not edits[0].source else None
    is_old_file = bool(version) and any(version in (edit.before, edit.after) for edit in edits)
    return change is not None and change.accessor_id == accessor_id and not is_old_file


def reverts_another(state: State, key: EntryKey, accessor_id: str, version: bytes) -> bool:
    """Whether this version brings back what another token has changed since this token's last write."""
    if not version:
        return False
    for edit in _edits(state, key):
        change = state[CHANGES].get((edit.number,))
        if change and change.accessor_id == accessor_id:
            break
        earlier = edit.source and _rule_in(edit.before, edit.source)
        if edit.before == version or (earlier and earlier == _rule_in(version, edit.source)):
            return True
    return False
