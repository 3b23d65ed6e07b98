"""Helpers for the rows of all tables.

A row is a frozen dataclass. `indexes`, if the row has it, is the last field: the proposer leaves it zero and
the draft sets it. Times are Unix milliseconds. A field that ends in `_json` holds canonical JSON.
"""

from collections.abc import Callable, Sequence
from functools import cache
from operator import attrgetter
from typing import Any, NamedTuple

from weft.pb.catalog.v1 import state_pb2

from ..errors import Conflict


class Indexes(NamedTuple):
    """Log indexes of the commands that created and last changed a row."""

    create: int = 0
    modify: int = 0


NO_INDEXES = Indexes()


def indexes_to_pb(row: Indexes) -> state_pb2.Indexes | None:
    return state_pb2.Indexes(create=row.create, modify=row.modify) if row.modify else None


def indexes_from_pb(row: state_pb2.Indexes) -> Indexes:
    return Indexes(row.create, row.modify)


@cache
def _content_fields(kind: Any) -> tuple[tuple[str, ...], Callable[[Any], tuple[Any, ...]]]:
    """Returns the field names except `indexes`, and a getter for their values. Copying a row with them is ten
    times faster than `dataclasses.replace`."""
    names = tuple(name for name in kind.__dataclass_fields__ if name != "indexes")
    return names, tuple_getter(names)


def tuple_getter(names: Sequence[str]) -> Callable[[Any], tuple[Any, ...]]:
    """Like `attrgetter`, but one name gives a tuple too."""
    get = attrgetter(*names)
    return get if len(names) > 1 else lambda row: (get(row),)


def same_content[R](row: R, other: R | None) -> bool:
    """Whether two rows of a table are equal, ignoring their indexes."""
    kind: Any = type(row)
    _, values = _content_fields(kind)
    return other is not None and values(row) == values(other)


def with_indexes[R](row: R, indexes: Indexes) -> R:
    kind: Callable[..., R] = type(row)
    _, values = _content_fields(kind)
    return kind(*values(row), indexes)


def with_values[R](row: R, **changes: Any) -> R:
    """A fast `dataclasses.replace`. It leaves `indexes` zero, for `Draft.put` to set."""
    kind: Callable[..., R] = type(row)
    names, values = _content_fields(kind)
    return kind(**(dict(zip(names, values(row), strict=True)) | changes))


def expect_modify_index(indexes: Indexes, expected: int) -> None:
    if expected and indexes.modify != expected:
        raise Conflict(f"changed at index {indexes.modify}, after {expected}; read it again")
