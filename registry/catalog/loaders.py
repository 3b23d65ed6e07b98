"""Builds the tables' trees from the records of a snapshot, in linear time and with frequent yields."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import islice
from operator import itemgetter, lt
from typing import Any

from weft.kernel.steps import Steps

from ..errors import LogCorrupt
from .columns import Interner, Run
from .state import Slot, WatchIndex
from .table import Index, Single, Table
from .tree import Key, Loader

STEP_GROUPS = 64
"""How many key groups of a secondary index are sorted between two yields: less than a millisecond of work."""

RETIRED_TABLES = frozenset(("peering_mark", "port_mark", "instance_mark"))
"""Tables in the snapshots of 0.5.0 and before that hold no data of their own."""


class TablesLoader:
    def __init__(self, tables: Sequence[Table[Any] | Single[Any]], shared: Interner) -> None:
        self._tables = {table.layout.table: table for table in tables}
        self._shared = shared
        self._slots: dict[Slot[Any], Any] = {}
        self._primary: defaultdict[Table[Any], _SortedLoader] = defaultdict(_SortedLoader)
        self._secondary: defaultdict[Index[Any], _SortingLoader] = defaultdict(_SortingLoader)

    def add(self, run: Run) -> None:
        """Loads one snapshot record. Raises LogCorrupt if it is damaged or its table is unknown."""
        if run.table in RETIRED_TABLES:
            return
        if (table := self._tables.get(run.table)) is None:
            raise LogCorrupt(
                f"the snapshot holds a table {run.table[:64]!r} that this Weft does not know; "
                "start one at least as new as its writer"
            )
        columns = table.layout.decode_columns(run, self._shared)
        rows = list(map(table.layout.make, *columns, strict=False))
        if isinstance(table, Single):
            self._slots[table] = rows[-1]
            return
        by_name = dict(zip(table.layout.names, columns, strict=True))
        self._primary[table].add(run.table, *_keys_and_rows(table, rows, by_name))
        for index in table.secondary:
            self._secondary[index].add(*_keys_and_rows(index, rows, by_name))

    def finish(self) -> Steps[dict[Slot[Any], Any]]:
        """Builds the trees for `State.slots`. Call this after the last `add`."""
        for table, primary in self._primary.items():
            self._slots[table] = primary.build()
            yield
        for index, secondary in self._secondary.items():
            self._slots[index] = yield from secondary.build()
        return self._slots


def _keys_and_rows(
    index: Index[Any], rows: list[Any], columns: dict[str, list[Any]]
) -> tuple[list[Key], list[Any]]:
    """Returns the keys and rows of an index. Zipping whole columns is the fastest way to build keys."""
    if index.predicate is None and all(name in columns for name in index.names):
        return list(zip(*(columns[name] for name in index.names), strict=True)), rows
    indexed = list(filter(index.predicate, rows))
    return list(map(index.key, indexed)), indexed


class WatchLoader:
    def __init__(self, shared: Interner) -> None:
        self.watch_indexes = _SortedLoader()
        self.tombstones: list[Key] = []
        self._shared = shared
        self._interned: dict[tuple[int, int], WatchIndex] = {}

    def add(
        self, words: list[str], names: list[Any], indexes: list[int], times: list[int], gone: list[bool]
    ) -> None:
        if words[0] not in ("instance", "credential"):  # these names are unique, so interning saves nothing
            names = self._shared.intern(str, names)
        keys = [(word,) if name is None else (word, name) for word, name in zip(words, names, strict=True)]
        interned = self._interned
        when = zip(indexes, times, strict=True)
        rows = [
            interned.get(index_and_time) or interned.setdefault(index_and_time, WatchIndex(*index_and_time))
            for index_and_time in when
        ]
        self.watch_indexes.add("watch_index", keys, rows)
        if any(gone):
            self.tombstones += [
                (time, *key) for key, time, is_gone in zip(keys, times, gone, strict=True) if is_gone
            ]


class _SortedLoader(Loader[Any]):
    """Builds a tree from rows that must arrive sorted by key."""

    _last: Key = ()

    def add(self, table: str, keys: list[Key], rows: list[Any]) -> None:
        if keys[0] <= self._last or not _is_ascending(keys):
            raise LogCorrupt(f"the snapshot holds rows of {table} out of order, at {str(keys[0])[:200]}")
        self._last = keys[-1]
        self.extend(keys, rows)


class _SortingLoader:
    """Builds a tree from rows that arrive in any order.

    Rows are grouped by the first element of their key, and each group is sorted alone. Sorting 100,000 rows
    at once would be one call of 150 ms that nothing can interrupt.
    """

    def __init__(self) -> None:
        self._groups: defaultdict[Any, tuple[list[Key], list[Any]]] = defaultdict(lambda: ([], []))

    def add(self, keys: Iterable[Key], rows: Iterable[Any]) -> None:
        groups = self._groups
        for key, row in zip(keys, rows, strict=True):
            group_keys, group_rows = groups[key[0]]
            group_keys.append(key)
            group_rows.append(row)

    def build(self) -> Steps[Any]:
        loader = Loader[Any]()
        for count, first in enumerate(sorted(self._groups), 1):
            keys, rows = self._groups.pop(first)
            if not _is_ascending(keys):
                pairs = sorted(zip(keys, rows, strict=True), key=itemgetter(0))
                keys = [key for key, _ in pairs]
                rows = [row for _, row in pairs]
            loader.extend(keys, rows)
            if not count % STEP_GROUPS or len(keys) > STEP_GROUPS:
                yield
        return loader.build()


def _is_ascending(keys: list[Key]) -> bool:
    return all(map(lt, keys, islice(keys, 1, None), strict=False))
