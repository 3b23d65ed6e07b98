"""A time limit for connections that have yet to send their first bytes, or to finish a handshake."""

import asyncio
from typing import Protocol


class Waiter(Protocol):
    def on_timeout(self) -> None: ...


class Waiting[AnyWaiter: Waiter](dict[AnyWaiter, float]):
    """Maps waiting connections to their deadlines, oldest first. One that is done pops itself.

    All wait equally long, so one timer for the oldest serves them all. Most waits end within a millisecond,
    and a timer for each would cost more than detecting its protocol.
    """

    def __init__(self, limit_s: float) -> None:
        self.limit_s = limit_s
        self._loop = asyncio.get_running_loop()
        self._is_armed = False

    def add(self, waiter: AnyWaiter) -> None:
        self[waiter] = self._loop.time() + self.limit_s
        if not self._is_armed:
            self._arm()

    def _arm(self) -> None:
        self._is_armed = bool(self)
        if self._is_armed:
            due = next(iter(self.values()))
            self._loop.call_at(due, self._expire, due)

    def _expire(self, due: float) -> None:
        now = max(due, self._loop.time())  # a timer may fire early by the clock's resolution
        try:
            while self and self[oldest := next(iter(self))] <= now:
                del self[oldest]
                oldest.on_timeout()
        finally:  # a bug on one connection must not lift the limit of the others
            self._arm()
