"""Caches the encoded answers of reads, so that repeated reads and woken blocking queries share one encoding.

A cache key holds every input of the answer: the path, the query and the caller's rights. Otherwise one caller
could get another's results. A cached answer is valid until the index of one of its watch keys changes.
"""

from dataclasses import dataclass

from msgspec import Struct
from msgspec.structs import replace

from weft.kernel.lru import LruCache

from ...acl.authorizer import Authorizer
from ...catalog.state import State
from .compression import CompressibleBody
from .handling import ReadResult
from .query import Query
from .respond import json_bytes

BYTES_MAX = 32 * 1024 * 1024
"""The total size of the uncompressed bodies. Above it, the cache evicts the least recently used entries."""

ENTRIES_MAX = 8192
ENTRY_BYTES_MAX = 1024 * 1024
"""A larger answer is not cached, because a few of them would evict all others."""

_NOT_IN_KEY = frozenset(("index", "wait", "stale", "consistent", "max_stale", "cached", "leader", "token"))
"""Query parameters that the cache key omits. They do not change the body; `Key.may` stands for the token."""


class Key(Struct, frozen=True):
    """A cache key. `may` identifies the caller's rights: equal sets of policies share one `Authorizer`."""

    path: str  # the route's pattern
    name: str
    query: tuple[tuple[str, str], ...]
    may: Authorizer


@dataclass(frozen=True, slots=True)
class CachedAnswer:
    """An encoded answer. `left_out` is true if ACLs filtered out some results."""

    answer: ReadResult
    left_out: bool


def cache_key(path: str, name: str, query: Query, may: Authorizer) -> Key:
    return Key(path, name, tuple([pair for pair in query.pairs() if pair[0] not in _NOT_IN_KEY]), may)


class ReadCache:
    def __init__(self) -> None:
        self.entries = LruCache[Key, CachedAnswer](BYTES_MAX, ENTRIES_MAX)

    def get(self, key: Key, state: State) -> CachedAnswer | None:
        entry = self.entries.get(key)
        if entry and max(map(state.index_of, entry.answer.keys)) != entry.answer.index:
            self.entries.drop(key)
            return None
        return entry

    def put(self, key: Key, answer: ReadResult, *, left_out: bool, pretty: bool) -> ReadResult:
        body = json_bytes(answer.body, pretty=pretty)
        encoded = replace(answer, body=CompressibleBody(body))
        if len(body) <= ENTRY_BYTES_MAX:
            self.entries.store(key, CachedAnswer(encoded, left_out), len(body))
        return encoded
