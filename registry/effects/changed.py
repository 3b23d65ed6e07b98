"""Finds the rows in which two states differ, in a time that grows only with the difference."""

from collections.abc import Iterable, Iterator
from typing import Any

from weft.kernel.steps import Steps

from ..catalog.rows import same_content
from ..catalog.state import State
from ..catalog.table import Table
from ..changes.access.finding import States


def changed_rows[R](states: States, table: Table[R]) -> Iterator[tuple[R | None, R | None]]:
    """Yields the old and the new version of each row that is not one object in both states."""
    old, new = states.before[table], states.after[table]
    if old is new:
        return
    for key in old.changed_keys(new):
        yield old.get(key), new.get(key)


def share_equal_rows(states: States, tables: Iterable[Table[Any]]) -> Steps[State]:
    """Returns the later state with the earlier one's objects for equal rows, which a snapshot lacks."""
    before, after = states
    slots = dict(after.slots)
    for table in tables:
        shared = before[table]
        for key, _ in before[table].items():
            if key not in after[table]:
                shared = shared.without(key)
            yield
        for key, row in after[table].items():
            if not _is_equal(table, row, shared.get(key)):
                shared = shared.put(key, row)
            yield
        slots[table] = shared
    return after.replace(slots=slots)


def has_changed_rows(states: States) -> bool:
    """Whether any row differs in more than its indexes."""
    tables = (table for table in states.after.slots if isinstance(table, Table))
    pairs = ((table, old, new) for table in tables for old, new in changed_rows(states, table))
    return any(old is None or not _is_equal(table, old, new) for table, old, new in pairs)


def _is_equal[R](table: Table[R], row: R, other: R | None) -> bool:
    return same_content(row, other) if table.has_indexes else row == other
