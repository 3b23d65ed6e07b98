"""The next state while one command is applied.

A draft keeps secondary indexes current, runs triggers and collects the watch keys of changed rows. If a
command is refused, `apply` discards its draft, so no command is applied in part.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

from msgspec.structs import force_setattr

from weft.kernel.steps import Steps

from .rows import Indexes, same_content, with_indexes
from .state import WATCH_EVERYTHING, State, WatchIndex, WatchKey
from .table import Index, Single, Table, Watch
from .tree import Tree

TOUCHED_PER_STEP = 64
"""How many watch keys `Draft.finish` updates between two yields: less than a millisecond of work."""

TOUCHED_SORTED_MAX = 1024
"""`Draft.finish` sorts the touched watch keys only if there are at most this many. Sorted keys are faster to
insert, but sorting 20,000 would block for 23 ms. The result is the same."""


@dataclass(frozen=True, slots=True)
class Trigger:
    """A function that runs when a row of a table changes. It must not depend on the order of triggers."""

    table: Table[Any]
    event: Literal["put", "delete"]
    run: Callable[..., None]


def on_put[R](table: Table[R]) -> Callable[[Callable[[Draft, R | None, R], None]], Trigger]:
    """Declares a trigger that runs after each write to `table`, with the old row (or None) and the new."""
    return partial(Trigger, table, "put")


def on_delete[R](table: Table[R]) -> Callable[[Callable[[Draft, R], None]], Trigger]:
    """Declares a trigger that runs after each deletion from `table`, with the deleted row."""
    return partial(Trigger, table, "delete")


class Relations:
    def __init__(self, triggers: Iterable[Trigger], watches: Iterable[Watch]) -> None:
        self.on_put: dict[Table[Any], list[Callable[..., None]]] = {}
        self.on_delete: dict[Table[Any], list[Callable[..., None]]] = {}
        self._watches: dict[str, list[Watch]] = {}
        for trigger in triggers:
            (self.on_put if trigger.event == "put" else self.on_delete).setdefault(trigger.table, []).append(
                trigger.run
            )
        for watch in watches:
            self._watches.setdefault(watch.word, []).append(watch)

    def is_tombstone(self, state: State, key: WatchKey) -> bool:
        """Whether all rows under the watch key are gone. Always False for a whole table's key."""
        watches = self._watches.get(key[0])
        return watches is not None and not any(watch.has_rows(state, key[1]) for watch in watches)


class Draft:
    """Collects one command's changes in `state`. `index` and `now_ms` are its log index and time."""

    __slots__ = ("_created", "_relations", "_removes", "index", "now_ms", "state", "touched")

    def __init__(self, relations: Relations, state: State, index: int, now_ms: int) -> None:
        self.state = state.mutable_copy()
        self.index = index
        self.now_ms = now_ms
        self.touched: set[WatchKey] = set()
        self._relations = relations
        self._created = Indexes(index, index)  # shared by all new rows
        self._removes = False  # a row left an index, so a watch key may have lost its rows

    def put[R](self, table: Table[R], row: R, *, force: bool = False) -> R:
        """Inserts or replaces a row, and returns it as stored. Skips an equal row unless `force` is set."""
        slots = self.state.slots
        key = table.key(row)
        tree: Tree[R] = slots.get(table, table.default)
        old = tree.get(key)
        if old is not None:
            if not force and same_content(row, old):
                return old
            self.touched.update(table.watches(old))
        if table.has_indexes:
            row = self.with_log_indexes(row, old)
        slots[table] = tree.put(key, row)
        for index in table.secondary:
            self._reindex(index, old, row)
        self.touched.update(table.watches(row))
        for run in self._relations.on_put.get(table, ()):
            run(self, old, row)
        return row

    def amend[R](self, table: Table[R], row: R) -> None:
        """Replaces a stored row as it is: no trigger runs, no reader wakes, and no log index changes."""
        old = self.state[table].get(table.key(row))
        for index in (table, *table.secondary):
            self._reindex(index, old, row)

    def _reindex[R](self, index: Index[R], old: R | None, row: R | None) -> None:
        slots = self.state.slots
        holds = index.predicate
        was = index.key(old) if old is not None and (holds is None or holds(old)) else None
        key = index.key(row) if row is not None and (holds is None or holds(row)) else None
        if was and was != key:
            self._removes = True
            slots[index] = slots[index].without(was)
        if key:
            slots[index] = slots.get(index, index.default).put(key, row)

    def delete[R](self, table: Table[R], *rows: R) -> None:
        for row in rows:
            for index in (table, *table.secondary):
                self._reindex(index, row, None)
            self.touched.update(table.watches(row))
            for run in self._relations.on_delete.get(table, ()):
                run(self, row)

    def delete_key(self, table: Table[Any], *key: object) -> bool:
        """Deletes the row with this primary key. Returns whether the row existed."""
        row = self.state[table].get(key)
        if row is not None:
            self.delete(table, row)
        return row is not None

    def put_single[R](self, single: Single[R], row: R) -> None:
        self.state.slots[single] = row

    def with_log_indexes[R](self, row: R, old: Any) -> R:
        create = old.indexes.create if old else 0
        return with_indexes(row, Indexes(create, self.index) if create else self._created)

    def update(self, **fields: Any) -> None:
        """Changes the frozen state in place. This is safe because only the draft holds it before `finish`."""
        for name, value in fields.items():
            force_setattr(self.state, name, value)

    def replace_state(self, state: State) -> None:
        """Replaces the whole state, and wakes every reader."""
        self.state = state
        self.touched = {WATCH_EVERYTHING}

    def finish(self) -> Steps[State]:
        """Advances the index of every touched watch key, and returns the new state. Yields between steps."""
        moved = self.state.moved
        tombstones = self.state.tombstones
        now = WatchIndex(self.index, self.now_ms)
        few = len(self.touched) <= TOUCHED_SORTED_MAX
        keys = sorted(self.touched) if few else self.touched
        for count, key in enumerate(keys, 1):
            if tombstones and (old := moved.get(key)):
                tombstones = tombstones.without((old.time_ms, *key))
            if self._removes and self._relations.is_tombstone(self.state, key):
                tombstones = tombstones.put((self.now_ms, *key), None)
            moved = moved.put(key, now)
            if not count % TOUCHED_PER_STEP:
                yield
        self.update(index=self.index, time_ms=self.now_ms, moved=moved, tombstones=tombstones)
        return self.state
