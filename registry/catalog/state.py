"""The catalog at one log index: an immutable value. `state[NODES]` is the tree of a table.

A read answers a `Read`: rows in a stable order, the index of what it read, and its watch keys. A blocking
query waits until the index of one of those keys is above the index that the client has.

The values that every command makes are structs: a frozen dataclass is slower to build.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Generic, TypeAlias, TypeVar

from msgspec import Struct, field
from msgspec.structs import replace

from .answers import Answers
from .tree import Tree

T = TypeVar("T")

WatchKey: TypeAlias = tuple[str, ...]
"""The narrowest thing that a reader can wait for. Its index moves only when its rows change or go."""

WATCH_EVERYTHING: WatchKey = ("*",)
"""Moves when another state replaces this one."""


@dataclass(frozen=True, slots=True)
class Read(Generic[T]):
    """What a query found. `index` is at least 1 and moves when `rows` may have changed."""

    rows: T
    index: int
    keys: tuple[WatchKey, ...]


class WatchIndex(Struct, frozen=True):
    """When what a watch key covers last changed."""

    index: int
    time_ms: int


@dataclass(frozen=True, slots=True)
class Cluster:
    """Who this cluster is; set once."""

    id: str
    datacenter: str
    trust_domain: str


class Slot(Generic[T]):
    """Names one value of a state: a table, an index or a single row."""

    def __init__(self, default: T) -> None:
        self.default = default


class State(Struct, frozen=True):
    """The head of a snapshot, the records of `apply` itself, and the tables."""

    index: int = 0  # of the last applied command
    time_ms: int = 0  # the greatest time that a command brought, since SettleTime last set it back
    floor: int = 1  # index of watch keys without an entry; rises when old tombstones go
    roots_epoch: int = 0  # counts changes of the CA's roots
    addressing: bool = False  # services of the mesh have virtual addresses
    cluster: Cluster | None = None
    moved: Tree[WatchIndex] = field(default_factory=Tree)  # by watch key
    tombstones: Tree[None] = field(default_factory=Tree)  # watch keys without rows, by time_ms and key
    answers: Answers = field(default_factory=Answers)
    slots: dict[Slot[Any], Any] = field(default_factory=dict)  # only a draft writes, into its own branch

    def __getitem__(self, slot: Slot[T]) -> T:
        found: T = self.slots.get(slot, slot.default)
        return found

    def replace(self, **changes: Any) -> "State":
        return replace(self, **changes)

    def branch(self) -> "State":
        """A copy that nobody else holds."""
        return replace(self, slots=self.slots.copy())

    def nodes_of_rows(self) -> list[object]:
        """The leaves of all trees, so that a large state can be freed in steps."""
        values = (*self.slots.values(), self.moved, self.tombstones)
        return [leaf for it in values if isinstance(it, Tree) for leaf in it.leaves()]

    def index_of(self, key: WatchKey) -> int:
        """When the rows of the key last changed or went; at least 1."""
        found = self.moved.get(key)
        return found.index if found else self.floor

    def has_moved(self, keys: Iterable[WatchKey], after_index: int) -> bool:
        """Whether the index of one of the keys is above `after_index`."""
        if max(self.index, self.floor) <= after_index:
            return False
        return any(map(after_index.__lt__, map(self.index_of, keys)))

    def read(self, rows: T, *keys: WatchKey) -> Read[T]:
        """Rows that were read under these keys, with the index that the keys give."""
        return Read(rows, max(map(self.index_of, keys)), keys)
