"""Stores the traffic since this server started or changed its role, as a recent window and a history."""

import asyncio
import math
from collections import Counter
from collections.abc import Awaitable, Callable, Hashable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from weft.kernel.steps import Steps

from ..measurements.flows import (
    Figures,
    Flow,
    LeftOut,
    Pair,
    Reports,
    Traffic,
    sum_forbidden,
    sum_parts,
    sum_reports,
)
from ..measurements.gauges import Gauges
from ..measurements.graph import routed_service
from ..measurements.history import STEP_S, Block, History, Totals, sum_block
from ..measurements.last_calls import LastCalls
from ..measurements.onsets import Onsets, first_bad_reports
from ..measurements.tally import Edge, Part
from ..measurements.usual_latency import UsualLatency
from ..measurements.waits import UsualWaits, sum_waits
from ..measurements.window import SPAN_S, Window
from ..replica.slicing import run_in_slices

SLICE_S = 0.005
READINGS_MAX = 6  # the most cached query results; each takes about 1 kB per pair of services
CHEAP_TALLIES_MAX = 500  # up to this many tallies, any change invalidates the cache: summing takes 1 to 2 ms
FLOWS_PER_S = 500  # a result is cached for (its flows / this) seconds, but at most one report interval
LONG_FLOWS_PER_S = 100  # like FLOWS_PER_S, for queries of the history; cached for at most STEP_S
SERIES_MAX = 32  # cached one-hour series; each takes about 150 kB


def compute_in_slices[T](steps: Steps[T]) -> Awaitable[T]:
    return run_in_slices(steps, SLICE_S, lasting=False)


@dataclass(slots=True)
class CachedTraffic:
    """A cached traffic query result. The API caches its responses in `answers`, so both expire together."""

    traffic: Traffic | None  # None if the requested time is not in the history
    expires_s: float
    cheap_at: int | None  # the store's change count when cached; None if too costly to redo on each change
    answers: dict[Hashable, Any] = field(default_factory=dict)
    answering: asyncio.Lock = field(default_factory=asyncio.Lock)


class TrafficStore:
    """Holds recent reports and the hour's history. Times are monotonic seconds.

    `with_causes` adds to a flow the rules behind it, because they may have changed when it is read.
    """

    def __init__(self, now_s: float, with_causes: Callable[[Flow], Flow]) -> None:
        self.window = Window[Edge](now_s)  # its steps follow those of the history, which so takes whole rows
        self.parts = Window[Part](now_s)
        self.gauges = Gauges()
        self.history = History()
        self.last_calls = LastCalls()
        self._with_causes = with_causes
        self._onsets = Onsets(), Onsets()  # one for flows, one for instances
        self._usual_latency = UsualLatency()
        self._usual_waits = UsualWaits()
        self._recorded_s = now_s  # the history ends here
        self._left_out: dict[int, LeftOut] = {}  # by second
        self._readings: dict[Hashable, CachedTraffic] = {}  # oldest first
        self._series: dict[Hashable, dict[Hashable, Figures]] = {}  # oldest first
        self._lock = asyncio.Lock()  # lets concurrent queries share one computed result
        self._series_lock = asyncio.Lock()

    def count_dropped(self, now_s: float, *, lost: int = 0, not_allowed: int = 0) -> None:
        before = self._left_out.get(int(now_s), LeftOut())
        self._left_out[int(now_s)] = LeftOut(before.lost + lost, before.not_allowed + not_allowed)

    def expire(self, now_s: float) -> None:
        self.window.expire(now_s)
        self.parts.expire(now_s)
        self.gauges.expire(now_s)
        self._left_out = {at: left_out for at, left_out in self._left_out.items() if at >= now_s - SPAN_S - 1}
        self._readings = {
            key: reading for key, reading in self._readings.items() if reading.expires_s > now_s
        }

    @property
    def _complete_since_s(self) -> float:
        return max(self.window.complete_since_s, self.parts.complete_since_s)

    @property
    def _change_count(self) -> int:
        return self.window.changes + self.parts.changes + self.gauges.changes

    async def record(self, now_s: float) -> None:
        async with self._lock:
            if (known_since_s := max(self._complete_since_s, now_s - SPAN_S)) > self._recorded_s:
                self._recorded_s = known_since_s
                self.window.origin_s = known_since_s
                self.parts.origin_s = known_since_s
            while (until_s := self._recorded_s + STEP_S) <= now_s:
                await compute_in_slices(self._record(until_s))
                self._recorded_s = until_s

    def _record(self, until_s: float) -> Steps[None]:
        step = yield from self._sum_span(self._recorded_s, until_s, STEP_S)
        began = yield from self._first_bad_reports(step)
        yield from self._onsets[0].record(step.flows, step.since_s, began)
        yield from self._onsets[1].record(step.instances, step.since_s, began, step.ejected)
        yield from self._usual_latency.record(step.flows, until_s)
        yield from self._usual_waits.record(step.blocked, until_s)
        explained = []
        for flow in step.flows:
            explained.append(self._with_causes(flow))
            if flow.figures.reasons:
                yield
        step = replace(step, flows=explained)
        yield from self.history.record(self._with_onsets(step, began))
        span = step.since_s, until_s
        yield from self.last_calls.record(self.window.span(*span), self.parts.span(*span), until_s)

    def _first_bad_reports(self, traffic: Traffic) -> Steps[dict[Pair, float]]:
        """Dates the failures of flows and instances by the reports that the history has not recorded yet."""
        span = max(traffic.since_s, self._recorded_s), traffic.until_s
        slow_above_s = self._usual_latency.slow_above_s
        calls = self.window.span(*span, is_dated=True)
        parts = self.parts.span(*span, is_dated=True)
        of_flows = yield from first_bad_reports(traffic.flows, calls, slow_above_s)
        of_instances = yield from first_bad_reports(traffic.instances, parts, slow_above_s)
        return of_flows | of_instances

    def _with_onsets(self, traffic: Traffic, began: Mapping[Pair, float]) -> Traffic:
        times = traffic.since_s, self._recorded_s
        flows = self._onsets[0].with_onsets(traffic.flows, *times, began)
        instances = self._onsets[1].with_onsets(traffic.instances, *times, began, traffic.ejected)
        return replace(traffic, flows=flows, instances=instances)

    async def query_recent(
        self, now_s: float, wanted_s: float, known_s: float, period_s: int, *, is_dated: bool
    ) -> CachedTraffic:
        """Returns the traffic of the last `wanted_s` seconds, or of as many as were measured.

        A short span is rounded to a multiple of the sidecars' report period, or the rates would be wrong.
        Its reports count when they were made if `is_dated`, and otherwise when they arrived.
        """
        if min(wanted_s, known_s) > SPAN_S:
            steps = self._sum_with_history(now_s, wanted_s)
            return await self._cached_query(wanted_s, now_s, STEP_S, steps, is_long=True)
        span_s = min(wanted_s, known_s, now_s - self._complete_since_s)
        span_s = max(period_s, span_s // period_s * period_s if period_s > 1 else span_s)
        summing = self._sum_window(now_s, span_s, is_dated)
        return await self._cached_query((wanted_s, is_dated), now_s, period_s, summing)

    def _sum_window(self, now_s: float, span_s: float, is_dated: bool) -> Steps[Traffic]:
        traffic = yield from self._sum_span(now_s - span_s, now_s, span_s, with_links=True, is_dated=is_dated)
        return self._with_onsets(traffic, (yield from self._first_bad_reports(traffic)))

    def _sum_with_history(self, now_s: float, wanted_s: float) -> Steps[Traffic]:
        rest = yield from self._unrecorded_traffic(now_s)
        steps = math.ceil(round((wanted_s - rest.span_s) / STEP_S, 3))
        traffic = yield from self.history.sum_recent(rest, steps)
        return self._with_onsets(traffic, (yield from self._first_bad_reports(traffic)))

    def _unrecorded_traffic(self, now_s: float) -> Steps[Traffic]:
        since_s = max(self._recorded_s, self._complete_since_s)
        return self._sum_span(since_s, max(since_s, now_s), max(0.0, now_s - since_s))

    async def query_past(self, now_s: float, at_s: float, wanted_s: float) -> CachedTraffic:
        """Returns `wanted_s` seconds of history, ending with the 10 s interval that contains `at_s`."""
        last = self.history.step_at(at_s)
        steps = math.ceil(wanted_s / STEP_S)
        key = "at", last.number if last else None, steps
        return await self._cached_query(key, now_s, STEP_S, self._sum_history(last, steps), is_long=steps > 1)

    def _sum_history(self, last: Block | None, steps: int) -> Steps[Traffic | None]:
        if last is None or last not in self.history.steps:
            return None
        return (yield from self.history.sum_until(last, steps))

    async def totals(self, now_s: float) -> tuple[Totals, Traffic]:
        """Returns the totals of all known traffic, and the span that they cover."""
        async with self._lock:
            rest = await compute_in_slices(self._unrecorded_traffic(now_s))
            totals = self.history.totals_with(rest.flows)
            steps = self.history.steps
            since_s = steps[0].since_s if steps else rest.since_s
            left_out = LeftOut.combine([rest.left_out, *(step.left_out for step in steps)])
            return totals, Traffic(since_s, now_s, now_s - since_s, left_out)

    def open_calls(self) -> Counter[Pair]:
        """Counts open calls per pair of services. Takes the higher side's count, as one may not report."""
        sides = Counter[Pair](), Counter[Pair]()
        for edge, (open_calls, _, _) in self.gauges.open_counts()[0].items():
            sides[edge.inbound][edge.source, routed_service(edge)] += open_calls
        return sides[0] | sides[1]

    async def series(
        self, key: Hashable, blocks: list[Block], service: str, may_read: Callable[[str], bool]
    ) -> list[Figures]:
        """Sums each history block's calls. The cache `key` must identify `service` and `may_read`."""
        async with self._series_lock:
            cached = self._series.pop(key, {})

            def add_blocks() -> Steps[dict[Hashable, Figures]]:
                totals: dict[Hashable, Figures] = {}
                for block in blocks:
                    version = block.number, block.steps, len(block.repeated)
                    totals[version] = cached.get(version) or (yield from sum_block(block, service, may_read))
                return totals

            totals = self._series[key] = await compute_in_slices(add_blocks())
            if len(self._series) > SERIES_MAX:
                del self._series[next(iter(self._series))]
            return list(totals.values())

    async def _cached_query(
        self,
        key: Hashable,
        now_s: float,
        keep_max_s: float,
        make: Steps[Traffic | None],
        *,
        is_long: bool = False,
    ) -> CachedTraffic:
        async with self._lock:
            reading = self._readings.pop(key, None)
            changes = self._change_count
            if reading is None or reading.expires_s <= now_s or reading.cheap_at not in (None, changes):
                traffic = await compute_in_slices(make)
                keep_s = len(traffic.flows) / (LONG_FLOWS_PER_S if is_long else FLOWS_PER_S) if traffic else 0
                is_cheap = self.window.held <= CHEAP_TALLIES_MAX and keep_s <= 1
                expires_s = now_s + min(keep_max_s, max(1.0, keep_s))
                reading = CachedTraffic(traffic, expires_s, changes if is_cheap else None)
            self._readings[key] = reading
            if len(self._readings) > READINGS_MAX:
                del self._readings[next(iter(self._readings))]
            return reading

    def _sum_span(
        self,
        since_s: float,
        until_s: float,
        span_s: float,
        *,
        with_links: bool = False,
        is_dated: bool = True,
    ) -> Steps[Traffic]:
        first_s = math.floor(since_s)
        left_out = LeftOut.combine(
            omitted for at, omitted in self._left_out.items() if first_s < at <= until_s
        )
        reports = Reports(
            self.window.span(since_s, until_s, is_dated=is_dated),
            self.parts.span(since_s, until_s, is_dated=is_dated),
            *self.gauges.open_counts(),
        )
        flows, links = yield from sum_reports(
            reports, self._usual_latency.slow_above_s, with_links=with_links
        )
        waits = yield from sum_waits(reports, span_s)
        flows = yield from self._usual_waits.add_to(flows, waits)
        blocked = {pair: own.blocked for pair, own in waits.items()}
        parts = yield from sum_parts(reports)
        forbidden = yield from sum_forbidden(reports)
        kept_reports = reports if with_links else None
        return Traffic(
            since_s, until_s, span_s, left_out, flows, *parts, links, kept_reports, forbidden, blocked
        )
