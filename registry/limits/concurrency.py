"""Sans-IO. Limits the number of concurrent connections, calls or blocking queries."""

from collections import Counter

from .refusals import Limit


class ConcurrencyLimit:
    """Limits slots in total and per holder, such as a token. Holders without a slot use no memory."""

    def __init__(self, total: int, limit: Limit) -> None:
        self._total_max = total
        self._limit = limit
        self._kinds: list[tuple[int, Limit, Counter[str]]] = []
        self.total = 0

    def each(self, most: int, limit: Limit) -> "ConcurrencyLimit":
        """Adds a per-holder limit. `enter` takes one holder for each limit, in the order of these calls."""
        self._kinds.append((most, limit, Counter()))
        return self

    def enter(self, *holders: str) -> Limit | None:
        """Takes a slot and returns None, or returns the limit that prevents it."""
        if self.total >= self._total_max:
            return self._limit
        for (most, limit, slots), holder in zip(self._kinds, holders, strict=True):
            if holder and slots[holder] >= most:
                return limit
        for (_, _, slots), holder in zip(self._kinds, holders, strict=True):
            slots[holder] += 1
        self.total += 1
        return None

    def leave(self, *holders: str) -> None:
        self.total -= 1
        for (_, _, slots), holder in zip(self._kinds, holders, strict=True):
            slots[holder] -= 1
            if not slots[holder]:
                del slots[holder]
