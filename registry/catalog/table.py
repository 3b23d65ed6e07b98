"""The declarations that a file in `tables/` can make. `schema` collects them."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from operator import attrgetter
from typing import Any

from .columns import Layout
from .rows import tuple_getter
from .state import Slot, State, WatchKey
from .tree import Tree


class Index[R](Slot[Tree[R]]):
    """The rows of a table, sorted by a unique combination of fields.

    With `where`, the index holds only the rows in which that attribute is true.
    """

    def __init__(self, names: tuple[str, ...], where: str = "") -> None:
        super().__init__(Tree())
        self.names = names
        self.key = tuple_getter(names)
        self.predicate: Callable[[R], object] | None = attrgetter(where) if where else None


class Table[R](Index[R]):
    """A table's rows, sorted by their primary key.

    `place` is the table's position in a snapshot; a new table takes an unused number. `watches` returns the
    watch keys whose index advances when a given row changes.
    """

    def __init__(
        self,
        layout: Layout[R],
        *,
        place: int,
        key: tuple[str, ...],
        watches: Callable[[R], Iterable[WatchKey]] = lambda _: (),
    ) -> None:
        super().__init__(key)
        self.layout = layout
        self.place = place
        self.watches = watches
        self.has_indexes = "indexes" in layout.names
        self.secondary: list[Index[R]] = []

    def index(self, *names: str, where: str = "") -> Index[R]:
        """Adds a secondary index. Drafts keep it current, and a restore builds it again."""
        self.secondary.append(Index(names, where))
        return self.secondary[-1]

    def rows(self, state: State) -> Iterable[R]:
        return state[self].values()


class Single[R](Slot[R]):
    """A table with a single row. Snapshots omit the row while it equals the default."""

    def __init__(self, layout: Layout[Any], *, place: int, default: R) -> None:
        super().__init__(default)
        self.layout = layout
        self.place = place

    def rows(self, state: State) -> Iterable[R]:
        return [] if state[self] == self.default else [state[self]]


@dataclass(frozen=True, slots=True)
class Watch:
    """A factory for watch keys of the form (`word`, name), such as one key per service.

    `rows` decides whether a name still has rows. It is a function, or an index whose keys begin with the
    name. A watch key without rows becomes a tombstone, which expires. To watch a whole table, use a constant
    key.
    """

    word: str
    rows: Index[Any] | Callable[[State, str], object]

    def __call__(self, name: str) -> WatchKey:
        return self.word, name

    def has_rows(self, state: State, name: str) -> bool:
        if isinstance(self.rows, Index):
            return state[self.rows].has_prefix((name,))
        return bool(self.rows(state, name))


@dataclass(frozen=True, slots=True)
class Expiry:
    """Declares that a row of `table` expires `after_ms` after the time that begins its key in `index`."""

    table: Table[Any]
    index: Index[Any]
    after_ms: int = 0
    is_batched: bool = True  # if False, the table is small and one command deletes all its expired rows
    # If True, rows expire by `LogTime.certificates` instead of `LogTime.tokens`.
    of_certificates: bool = False
