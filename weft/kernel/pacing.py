"""Keeps the turns of an event loop short, and measures how late it runs."""

import asyncio
import time
from collections import deque
from collections.abc import Iterable
from typing import Any

SLICE_S = 0.003
BATCH = 16  # the most tasks of one kind that proceed in a turn; their work may go on in the next

# The `turns_per_ms` of each kind of work.
PUSHES = 2
READS = 4
FIGURES = 12

REST_TURNS_MAX = 500
TURN_S = 0.0005  # a longer turn counts as several, so that work without a pacer starves nothing
TICK_S = 0.1
JITTER_S = 0.02  # a timer that is no later than this was on time
STALL_S = 1.0  # clients begin to time out at twice this
PEAK_WINDOW_S = 30.0
STEP_S = 0.25


class Pacer:
    """Spreads one kind of work over iterations (turns) of the event loop, in the order of arrival.

    The work gets a time slice in a turn. While it has a backlog, it skips `turns_per_ms` turns for each
    millisecond that it has used. An empty turn takes microseconds. So work without a pacer comes first, even
    if it needs many turns, as a new gRPC call does. Pacers share the remaining time in inverse proportion to
    their `turns_per_ms`.
    """

    def __init__(self, turns_per_ms: int) -> None:
        self._turns_per_s = 1000 * turns_per_ms
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._late: list[asyncio.Future[None]] = []  # woken, but the slice was over
        self._began = 0.0
        self._admitted = 0
        self._is_ticking = False

    async def wait_turn(self) -> None:
        """Waits until the caller may do its work.

        It returns at once, unless others are waiting or the current time slice is used up.
        """
        loop = asyncio.get_running_loop()
        is_first = True
        if not self._is_ticking:
            self._is_ticking = True
            loop.call_soon(self._end_slice)
        while (is_first and self._waiting) or not self._admit():
            (self._waiting if is_first else self._late).append(woken := loop.create_future())
            is_first = False
            await woken

    def _admit(self) -> bool:
        if not self._admitted:
            self._began = time.monotonic()
        self._admitted += 1
        return self._admitted == 1 or (self._admitted <= BATCH and time.monotonic() - self._began < SLICE_S)

    def _end_slice(self) -> None:
        self._waiting.extendleft(reversed(self._late))
        self._late.clear()
        used_s = time.monotonic() - self._began if self._admitted else 0.0
        self._admitted = 0
        self._is_ticking = bool(self._waiting)
        if self._waiting:
            turns = min(REST_TURNS_MAX, int(used_s * self._turns_per_s))
            self._skip_turns(turns, time.monotonic() + turns * TURN_S)

    def _skip_turns(self, turns: int, until: float) -> None:
        call_soon = asyncio.get_running_loop().call_soon
        if turns and time.monotonic() < until:
            call_soon(self._skip_turns, turns - 1, until)
            return
        for _ in range(min(BATCH, len(self._waiting))):
            if not (woken := self._waiting.popleft()).done():
                woken.set_result(None)
        call_soon(self._end_slice)


def in_step(pause_s: float) -> float:
    """Returns `pause_s`, changed by up to half of STEP_S so that the pause ends on a multiple of STEP_S.

    The periodic messages of many streams then come in groups. A group wakes the loop and gRPC's threads once,
    and finds the processor's caches warm.
    """
    now = time.monotonic()
    return round((now + pause_s) / STEP_S) * STEP_S - now


async def collect_in_slices[T](items: Iterable[T]) -> list[T]:
    result = []
    ends = time.monotonic() + SLICE_S
    for item in items:
        result.append(item)
        if time.monotonic() >= ends:
            await asyncio.sleep(0)
            ends = time.monotonic() + SLICE_S
    return result


class Peak:
    """The largest value of the last 30 to 60 seconds."""

    def __init__(self) -> None:
        self._by_window: dict[float, float] = {}

    def add(self, value: float) -> None:
        window = time.monotonic() // PEAK_WINDOW_S
        if value > self._by_window.get(window, 0.0):
            self._by_window = {window - 1: self._by_window.get(window - 1, 0.0), window: value}

    def value(self) -> float:
        window = time.monotonic() // PEAK_WINDOW_S
        return max(self._by_window.get(window, 0.0), self._by_window.get(window - 1, 0.0))


class LoopLag:
    """Adds up the time for which the event loop was blocked. A heartbeat may have waited unread meanwhile,
    so that time must not count towards a peer's time-out."""

    def __init__(self) -> None:
        self.peak = Peak()
        self._lost_s = 0.0
        self._due = float("inf")
        self._stalled_at = float("-inf")

    async def run(self) -> None:
        try:
            while True:
                self._due = time.monotonic() + TICK_S
                await asyncio.sleep(TICK_S)
                late_s = time.monotonic() - self._due
                self._lost_s = self.total_lag_s()
                self.peak.add(late_s)
                if late_s >= STALL_S:
                    self._stalled_at = time.monotonic()
        finally:
            self._due = float("inf")

    def total_lag_s(self) -> float:
        return self._lost_s + max(0.0, time.monotonic() - self._due - JITTER_S)

    def responsive_time_s(self) -> float:
        """A monotonic clock that stands still while the loop is late."""
        return time.monotonic() - self.total_lag_s()

    def has_stalled(self, within_s: float) -> bool:
        return time.monotonic() - self._stalled_at < within_s

    def timeout(self, seconds: float) -> _Timeout:
        """Like `asyncio.timeout`, but on the clock `responsive_time_s`."""
        return _Timeout(self, self.responsive_time_s() + seconds)


class _Timeout:
    def __init__(self, lag: LoopLag, ends: float) -> None:
        self._lag = lag
        self._ends = ends
        self._timeout = asyncio.timeout(None)
        self._timer: asyncio.TimerHandle | None = None

    async def __aenter__(self) -> None:
        await self._timeout.__aenter__()
        self._check()

    def _check(self) -> None:
        if (left_s := self._ends - self._lag.responsive_time_s()) > 0.001:
            self._timer = asyncio.get_running_loop().call_later(left_s, self._check)
        else:
            self._timeout.reschedule(0)

    async def __aexit__(self, *error: Any) -> None:
        if self._timer:
            self._timer.cancel()
        await self._timeout.__aexit__(*error)
