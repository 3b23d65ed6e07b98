"""The order in which proxies get their pushes. Each proxy waits at most once. Sans-IO."""

import heapq
import itertools
from collections.abc import Hashable, Iterator
from typing import NamedTuple

SLACK_S = 0.002  # for each proxy that a change concerns; so a small change overtakes a mesh-wide one
ORDINARY_EVERY = 8  # urgent pushes leave one place in this many to the others


class Ticket(NamedTuple):
    """The priority of a queued push. The smaller goes first: urgent before ordinary, then by due time."""

    is_ordinary: bool
    due: float
    since: float


def new_ticket(now: float, proxies: int, *, is_urgent: bool) -> Ticket:
    return Ticket(not is_urgent, now + proxies * SLACK_S, now)


class PushQueue[T: Hashable]:
    def __init__(self) -> None:
        self._tickets: dict[T, Ticket] = {}  # in the order of arrival
        self._heaps: tuple[list[tuple[Ticket, int, T]], ...] = ([], [])  # they also hold replaced tickets
        self._numbers = itertools.count()
        self._turns = itertools.cycle(range(1, ORDINARY_EVERY + 1))

    def __len__(self) -> int:
        return len(self._tickets)

    def __iter__(self) -> Iterator[T]:
        return iter(self._tickets)

    def longest_wait_s(self, now: float) -> float:
        return now - min((ticket.since for ticket in self._tickets.values()), default=now)

    def put(self, proxy: T, new: Ticket) -> None:
        """Queues a push for the proxy. If one is already queued, it keeps the higher priority."""
        if old := self._tickets.get(proxy):
            if old <= new:
                return
            new = Ticket(new.is_ordinary, new.due, old.since)
        self._tickets[proxy] = new
        heapq.heappush(self._heaps[new.is_ordinary], (new, next(self._numbers), proxy))

    def discard(self, proxy: T) -> None:
        self._tickets.pop(proxy, None)

    def pop(self) -> tuple[T, Ticket] | None:
        for heap in self._heaps[:: -1 if next(self._turns) == ORDINARY_EVERY else 1]:
            while heap:
                first, _, proxy = heapq.heappop(heap)
                if self._tickets.get(proxy) is first:
                    return proxy, self._tickets.pop(proxy)
        return None
