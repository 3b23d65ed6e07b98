"""Batches work: polls the Raft core and writes to the sockets only at the end of a turn.

A turn is the handling of one event: received bytes, a finished write, or a tick. It ends without another
iteration of the event loop. Work that is requested outside a turn waits for the next iteration.
"""

import asyncio
from collections.abc import Callable
from typing import Protocol


class Sender(Protocol):
    def flush(self) -> None: ...


class Flusher:
    """After each event, calls `take_plans` if requested, and flushes the connections. The driver sets
    `take_plans` to a function that polls the Raft core."""

    def __init__(self) -> None:
        self.take_plans: Callable[[], None] = _nothing
        self._loop = asyncio.get_running_loop()
        self._plans_due = False
        self._senders: list[Sender] = []
        self._inside = self._scheduled = False

    def run(self, work: Callable[[], None]) -> None:
        """Runs `work`, and then the `take_plans` call and the flushes that it requested."""
        if self._inside:
            work()
            return
        self._inside = True
        try:
            work()
        finally:
            self._end()

    def plan(self) -> None:
        """Requests a call of `take_plans`, once the current event is handled."""
        self._plans_due = True
        if not (self._inside or self._scheduled):
            self._schedule()

    def send(self, sender: Sender) -> None:
        """Requests a flush of `sender`, once the current event is handled."""
        self._senders.append(sender)
        if not (self._inside or self._scheduled):
            self._schedule()

    def flush(self) -> None:
        senders, self._senders = self._senders, []
        for sender in senders:
            sender.flush()

    def _schedule(self) -> None:
        self._scheduled = True
        self._loop.call_soon(self._next)

    def _next(self) -> None:
        self._scheduled = False
        if not self._inside:
            self._inside = True
            self._end()

    def _end(self) -> None:
        try:
            while self._plans_due:
                self._plans_due = False
                self.take_plans()
        finally:
            self._inside = False
            self.flush()


def _nothing() -> None:
    """The default for `take_plans`."""
