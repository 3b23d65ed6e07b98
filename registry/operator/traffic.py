"""The traffic that one server knows of since it started or its role changed: the window and the history."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass, field
from typing import Any, TypeVar

from ..measurements.flows import LeftOut, Steps, Traffic, add_up
from ..measurements.history import STEP_S, History, Totals
from ..measurements.window import SPAN_S, Window
from ..replica.slicing import in_slices

T = TypeVar("T")

SLICE_S = 0.005
READINGS_MAX = 6  # spans and past steps that are kept; each takes some 1 kB for a pair
CHEAP_TALLIES_MAX = 500  # so few add up in a millisecond or two, so their readers always get the newest
FLOWS_PER_S = 500  # a reading is kept a second for each so many flows, up to a period


def sliced(steps: Steps[T]) -> Awaitable[T]:
    return in_slices(steps, SLICE_S, lasting=False)


@dataclass(slots=True)
class Reading:
    """Traffic that many readers share. The API keeps its `answers` here, so they expire together."""

    traffic: Traffic | None  # None: outside the history
    expires_s: float
    cheap_at: int | None  # `Window.added` when it was made; None if it is too dear to make anew
    answers: dict[Hashable, Any] = field(default_factory=dict)
    answering: asyncio.Lock = field(default_factory=asyncio.Lock)


class TrafficStore:
    """Times are seconds of a clock that does not go back."""

    def __init__(self, now_s: float) -> None:
        self.window = Window()
        self.history = History()
        self._recorded_s = now_s  # the history ends here
        self._left_out: dict[int, LeftOut] = {}  # by second
        self._readings: dict[Hashable, Reading] = {}  # oldest first
        self._lock = asyncio.Lock()  # readers that come together share one reading

    def leave_out(self, now_s: float, *, lost: int = 0, not_allowed: int = 0) -> None:
        before = self._left_out.get(int(now_s), LeftOut())
        self._left_out[int(now_s)] = LeftOut(before.lost + lost, before.not_allowed + not_allowed)

    def expire(self, now_s: float) -> None:
        self.window.expire(now_s)
        self._left_out = {at: it for at, it in self._left_out.items() if at >= now_s - SPAN_S - 1}
        self._readings = {key: it for key, it in self._readings.items() if it.expires_s > now_s}

    async def record(self, now_s: float) -> None:
        """Moves the steps that have ended into the history."""
        async with self._lock:
            self._recorded_s = max(self._recorded_s, self.window.whole_since_s, now_s - SPAN_S)
            while (until_s := self._recorded_s + STEP_S) <= now_s:
                await sliced(self.history.record(await self._traffic(self._recorded_s, until_s, STEP_S)))
                self._recorded_s = until_s

    async def live(self, now_s: float, wanted_s: float, known_s: float, period_s: int) -> Reading:
        """The last `wanted_s` seconds, as far as they are known.

        The span is a multiple of the sidecars' period. In any other span their rates would be wrong.
        """
        span_s = min(wanted_s, known_s, now_s - self.window.whole_since_s)
        span_s = max(period_s, span_s // period_s * period_s if period_s > 1 else span_s)
        return await self._shared(
            wanted_s, now_s, period_s, lambda: self._traffic(now_s - span_s, now_s, span_s, with_links=True)
        )

    async def past(self, now_s: float, at_s: float) -> Reading:
        """The step that holds `at_s`."""
        return await self._shared(("at", round(at_s)), now_s, STEP_S, lambda: sliced(self.history.at(at_s)))

    async def totals(self, now_s: float) -> tuple[Totals, Traffic]:
        """Of the history and the seconds after it, with the span that they cover."""
        async with self._lock:
            rest = await self._traffic(self._recorded_s, now_s, STEP_S)
            totals, steps = self.history.totals_with(rest.flows), self.history.steps
            since_s = steps[0].since_s if steps else rest.since_s
            left_out = _sum([rest.left_out, *(it.left_out for it in steps)])
            return totals, Traffic(since_s, now_s, now_s - since_s, left_out)

    async def _shared(
        self, key: Hashable, now_s: float, keep_max_s: float, make: Callable[[], Awaitable[Traffic | None]]
    ) -> Reading:
        async with self._lock:
            kept = self._readings.pop(key, None)
            if kept is None or kept.expires_s <= now_s or kept.cheap_at not in (None, self.window.added):
                cheap_at = self.window.added if self.window.held <= CHEAP_TALLIES_MAX else None
                traffic = await make()
                keep_s = min(keep_max_s, max(1.0, len(traffic.flows) / FLOWS_PER_S if traffic else 0))
                kept = Reading(traffic, now_s + keep_s, cheap_at)
            self._readings[key] = kept
            if len(self._readings) > READINGS_MAX:
                del self._readings[next(iter(self._readings))]
            return kept

    async def _traffic(
        self, since_s: float, until_s: float, span_s: float, *, with_links: bool = False
    ) -> Traffic:
        left_out = _sum([it for at, it in self._left_out.items() if math.floor(since_s) < at <= until_s])
        flows, links = await sliced(add_up(self.window.batches(since_s, until_s), with_links=with_links))
        return Traffic(since_s, until_s, span_s, left_out, flows, links)


def _sum(parts: list[LeftOut]) -> LeftOut:
    return LeftOut(sum(it.lost for it in parts), sum(it.not_allowed for it in parts))
