"""One timer for all requests of the process. When it fires, it scans them all.

A request stores only `Exchange.due`, so one that ends in time costs nothing. `Outbox.due` is a lower bound of
all due times, and is exact after each scan. SCAN_CPU_SHARE limits the CPU time of the scans.
"""

import asyncio
import time
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

import structlog

from ..h2.outbox import NEVER, Outbox

if TYPE_CHECKING:
    from .exchange import Exchange

log = structlog.get_logger(__name__)

TICK_S = 0.002  # the best resolution of a time-out
LONGEST_S = 3600.0  # longest timer delay; a deadline may be centuries away, too far for the event loop
SCAN_CPU_SHARE = 1 / 32  # scans take at most this share of one core


class Timers:
    """One timer for all open requests of the process. When it fires, it scans those that `running` yields.

    It calls `expired` on each one that is due, to reschedule or end it.
    """

    def __init__(
        self,
        outbox: Outbox,
        running: Callable[[], Iterable[Exchange]],
        expired: Callable[[Exchange, float], None],
    ) -> None:
        self._outbox = outbox
        self._running = running
        self._expired = expired
        self._loop = asyncio.get_running_loop()
        self._handle: asyncio.TimerHandle | None = None
        self._next_scan_at = 0.0
        outbox.arm_timer = self.arm

    def arm(self, due: float) -> None:
        self._outbox.due = due
        self.close()
        now = self._outbox.clock()
        delay = min(max(due - now, self._next_scan_at - now, TICK_S), LONGEST_S)
        self._handle = self._loop.call_later(delay, self._fire_due)

    def close(self) -> None:
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def _fire_due(self) -> None:
        self._handle = None
        outbox = self._outbox
        begun = outbox.now = outbox.clock()
        outbox.due = NEVER
        earliest = NEVER
        ended = []
        cpu_before_s = time.thread_time()  # a stall of the machine must not lengthen the rest
        for exchange in self._running():
            due = exchange.due
            if due <= begun:
                ended.append(exchange)
            elif due < earliest:
                earliest = due
        self._next_scan_at = outbox.clock() + (time.thread_time() - cpu_before_s) / SCAN_CPU_SHARE
        for exchange in ended:
            due = exchange.due
            try:
                self._expired(exchange, begun)  # may call `arm`
            except Exception:  # or each scan would end at this request, and no later one would time out
                log.exception("failed to time out a request")
            if exchange.due == due:
                exchange.due = NEVER
        outbox.schedule_timer(earliest)
        outbox.flush()
