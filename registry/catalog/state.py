"""The catalog at one log index: an immutable value. `state[NODES]` is the tree of a table.

A read returns a `Read`: rows in a stable order, their index, and their watch keys. A blocking query waits
until the index of one of those keys is above the client's index.

Values that every command creates are Structs, because a frozen dataclass is slower to build.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from msgspec import Struct, field
from msgspec.structs import replace

from .request_dedup import ResultCache
from .tree import Tree

type WatchKey = tuple[str, ...]
"""Names a set of rows that a reader can wait for. Its index advances when they change or are deleted."""

WATCH_EVERYTHING: WatchKey = ("*",)
"""A restore touches this key to wake all readers."""


class Read[T](Struct, frozen=True):
    """The result of a query. `index` is at least 1, and advances when `rows` may have changed."""

    rows: T
    index: int
    keys: tuple[WatchKey, ...]


class WatchIndex(Struct, frozen=True):
    """When the rows of a watch key last changed."""

    index: int
    time_ms: int


@dataclass(frozen=True, slots=True)
class Cluster:
    """The cluster's identity. It is set once."""

    id: str
    datacenter: str
    trust_domain: str


class Slot[T]:
    """Names one value of a state: a table, an index or a single row."""

    def __init__(self, default: T) -> None:
        self.default = default


class State(Struct, frozen=True):
    index: int = 0  # the log index of the last applied command
    time_ms: int = 0  # the latest time of any command; only SettleTime sets it back
    floor: int = 1  # the index of watch keys that are not in `moved`; rises when tombstones expire
    roots_epoch: int = 0  # counts changes of the CA's roots
    addressing: bool = False  # whether virtual addresses are enabled
    cluster: Cluster | None = None
    moved: Tree[WatchIndex] = field(default_factory=Tree)  # the last change of each watch key
    tombstones: Tree[None] = field(default_factory=Tree)  # watch keys without rows, by time_ms and key
    answers: ResultCache = field(default_factory=ResultCache)
    # Holds the tables and indexes. A draft writes only to its own copy of this dict.
    slots: dict[Slot[Any], Any] = field(default_factory=dict)

    def __getitem__[T](self, slot: Slot[T]) -> T:
        value: T = self.slots.get(slot, slot.default)
        return value

    @property
    def datacenter(self) -> str:
        return self.cluster.datacenter if self.cluster else ""

    def replace(self, **changes: Any) -> State:
        return replace(self, **changes)

    def mutable_copy(self) -> State:
        return replace(self, slots=self.slots.copy())

    def tree_leaves(self) -> list[object]:
        """Returns the leaf nodes of the state's trees, so that the caller can free a large state in steps."""
        values = (*self.slots.values(), self.moved, self.tombstones)
        return [leaf for value in values if isinstance(value, Tree) for leaf in value.leaves()]

    def index_of(self, key: WatchKey) -> int:
        """Returns the index at which the key's rows last changed or were deleted. It is at least 1."""
        change = self.moved.get(key)
        return change.index if change else self.floor

    def has_changed(self, keys: Iterable[WatchKey], after_index: int) -> bool:
        if max(self.index, self.floor) <= after_index:
            return False
        return any(map(after_index.__lt__, map(self.index_of, keys)))

    def read[T](self, rows: T, *keys: WatchKey) -> Read[T]:
        return Read(rows, max(map(self.index_of, keys)), keys)
