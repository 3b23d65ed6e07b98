"""A cache with two bounds: its bytes and its entries. Sans-IO."""

from collections import OrderedDict


class LruCache[K, V]:
    """Evicts the least recently used entries above either bound."""

    def __init__(self, bytes_max: int, entries_max: int) -> None:
        self._bytes_max = bytes_max
        self._entries_max = entries_max
        self._entries: OrderedDict[K, tuple[V, int]] = OrderedDict()
        self.size_bytes = 0

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, key: K) -> V | None:
        if (entry := self._entries.get(key)) is None:
            return None
        self._entries.move_to_end(key)
        return entry[0]

    def store(self, key: K, value: V, size_bytes: int) -> None:
        """Replaces the key's entry. A value that is larger than the whole cache only removes it."""
        self.drop(key)
        if size_bytes > self._bytes_max:
            return
        self._entries[key] = (value, size_bytes)
        self.size_bytes += size_bytes
        while self.size_bytes > self._bytes_max or len(self._entries) > self._entries_max:
            self.drop(next(iter(self._entries)))

    def drop(self, key: K) -> None:
        if entry := self._entries.pop(key, None):
            self.size_bytes -= entry[1]
