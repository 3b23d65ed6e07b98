"""The conditions of a command: the rows that its writer has read, among them those that gave it the right.

`apply` refuses a command whose rows have changed since. `replica/attempts.py` collects them, and tries again.
"""

from collections.abc import Iterable
from typing import Any

from weft.pb.catalog.v1.command_pb2 import Condition

from ..errors import Outdated
from .schema import TABLES
from .state import State
from .table import Single, Table

AnyTable = Table[Any] | Single[Any]

_TABLES_BY_NAME = {table.layout.table: table for table in TABLES}


def row_index(state: State, table: AnyTable, *key: str) -> int:
    """Returns the row's modify index, or 0 if there is no such row. It is 1 in a table without indexes."""
    row = state[table].get(key) if isinstance(table, Table) else state[table]
    if row is None:
        return 0
    return int(row.indexes.modify) if hasattr(row, "indexes") else 1


def unchanged(state: State, table: AnyTable, *key: str) -> Condition:
    """Returns the condition that the row stays as it is in `state`, or stays absent."""
    return Condition(table=table.layout.table, key=key, index=row_index(state, table, *key))


def check_conditions(state: State, conditions: Iterable[Condition]) -> None:
    """Raises Outdated unless all conditions hold."""
    for condition in conditions:
        table = _TABLES_BY_NAME.get(condition.table)
        if table is None or row_index(state, table, *condition.key) != condition.index:
            raise Outdated(condition.table)
