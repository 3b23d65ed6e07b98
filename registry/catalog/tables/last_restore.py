"""When the state was last replaced by a snapshot. Agents tell a restored cluster from an empty one by it."""

from dataclasses import dataclass

from ..columns import Layout
from ..command import Level
from ..draft import Draft
from ..table import Single

LAST_RESTORE_LEVEL = Level(25)


@dataclass(frozen=True, slots=True)
class LastRestore:
    """`index` is the restore's own, in this log."""

    index: int


LAST_RESTORE: Single[LastRestore | None] = Single(Layout("last_restore", LastRestore), place=61, default=None)


def note_restore(draft: Draft) -> None:
    if draft.has_level(LAST_RESTORE_LEVEL):
        draft.put_single(LAST_RESTORE, LastRestore(draft.index))
