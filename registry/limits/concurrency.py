"""Limits the number of concurrent connections, calls or blocking queries. Sans-IO."""

from .refusals import Limit


class ConcurrencyLimit:
    """Limits concurrent operations, in total and per holder, such as a token or a source address.

    Each operation takes one slot. Holders without a slot use no memory.
    """

    def __init__(self, total: int, limit: Limit) -> None:
        self._total_max = total
        self._limit = limit
        self._kinds: list[tuple[int, Limit, dict[str, int]]] = []
        self.total = 0

    def per_holder(self, maximum: int, limit: Limit) -> ConcurrencyLimit:
        """Adds a per-holder limit. `acquire` takes one holder for each limit, in the order of these calls."""
        self._kinds.append((maximum, limit, {}))
        return self

    def acquire(self, *holders: str) -> Limit | None:
        """Takes a slot and returns None, or returns the limit that prevents it."""
        if self.total >= self._total_max:
            return self._limit
        for at, (maximum, limit, slots) in enumerate(self._kinds):
            if holders[at] and slots.get(holders[at], 0) >= maximum:
                return limit
        for at, (_, _, slots) in enumerate(self._kinds):
            slots[holders[at]] = slots.get(holders[at], 0) + 1
        self.total += 1
        return None

    def release(self, *holders: str) -> None:
        self.total -= 1
        for at, (_, _, slots) in enumerate(self._kinds):
            if left := slots.pop(holders[at]) - 1:
                slots[holders[at]] = left
