"""Produces Raft's ticks, and measures stalls of the event loop, which can cause elections."""

import asyncio
from collections.abc import Callable

# The most ticks that a follower gets at once after its process was paused. The cap lets it read the
# heartbeats that wait in its socket before its election timeout expires.
FOLLOWER_TICKS_MAX = 2
TIMER_MIN_S = 0.001  # the shortest timer delay; uvloop fires a shorter one at once, and the loop would spin


class Ticker:
    """Calls `tick` with the number of `tick_s` intervals that have passed since the previous call.

    Calls `on_timer` once per interval too, but does not make up for calls that a late event loop has missed.
    """

    def __init__(
        self,
        tick_s: float,
        tick: Callable[[int], None],
        leads: Callable[[], bool],
        on_timer: Callable[[], None] = lambda: None,
    ) -> None:
        self._on_timer = on_timer
        self._tick_s = tick_s
        self._tick = tick
        self._is_leader = leads
        self._loop = asyncio.get_running_loop()
        self._delivered_until = self._loop.time()
        self._alarm = self._loop.call_later(tick_s, self._run, self._delivered_until + tick_s)
        self.longest_stall_s = 0.0

    def pending_ticks(self) -> int:
        """Returns the ticks that have passed but are not delivered yet. A lease read must count them."""
        return int((self._loop.time() - self._delivered_until) / self._tick_s)

    def deliver_ticks(self) -> None:
        """Passes the elapsed ticks to Raft. Call it before passing on a message, to keep their order."""
        if due := self.pending_ticks():
            self._delivered_until += due * self._tick_s
            # A leader gets every tick, because its lease may have run out meanwhile.
            self._tick(due if self._is_leader() else min(due, FOLLOWER_TICKS_MAX))

    def _run(self, expected: float) -> None:
        self.longest_stall_s = max(self.longest_stall_s, self._loop.time() - expected)
        self.deliver_ticks()
        self._on_timer()
        after = max(self._delivered_until + self._tick_s, self._loop.time() + TIMER_MIN_S)
        self._alarm = self._loop.call_at(after, self._run, after)

    def close(self) -> None:
        self._alarm.cancel()
