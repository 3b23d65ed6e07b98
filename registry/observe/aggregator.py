"""Aggregates measurements: sidecars report to their server, and each server reports to the leader.

A failed report is never retried, because it might count twice. The next report counts the lost calls.
`measurements/reporter.py` decides which of a sidecar's measurements count.
The graph and the history count a report when it was made, and whatever judges counts it when it arrives.
"""

import asyncio
import math
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

import grpc
import structlog

from weft.kernel.errors import WeftError
from weft.pb.server.v1.server_pb2 import ReportRequest

from ..catalog.state import State
from ..cluster.forward import LeaderClient
from ..identity.server_proof import ServerProof
from ..measurements.coverage import Coverage
from ..measurements.gauges import Sample
from ..measurements.graph import routed_service, service_and_subset
from ..measurements.lateness import Gap, Gaps, ReportDates
from ..measurements.meter import Meter
from ..measurements.past_rules import PastRules
from ..measurements.report_interval import PERIODS_S, period_s
from ..measurements.reporter import CatalogCache, Report, grace_s
from ..measurements.tally import INSTANCE, METHOD, Edge, Part, Row, Tally
from ..measurements.window import SPAN_S, Window
from ..measurements.wire import (
    NOT_ALLOWED,
    Counted,
    encode_report,
    parse_server_calls,
    parse_server_methods,
    parse_server_parts,
    parse_server_samples,
)
from .comeback import Comeback
from .traffic import CachedTraffic, TrafficStore

log = structlog.get_logger(__name__)

REPORT_S = 1.0
REPORT_EDGES = 1000  # edges per message: 10 ms of work, and under gRPC's 4 MiB with the longest names
UNSENT_MAX = 50_000  # the most edges that a follower buffers for its next report to the leader
CONNECTED_S = 3.0  # how long another server's report of a connected sidecar stays valid
ELECTION_S = 5.0  # a new leader ignores reported losses for this long, because the election caused them
RECONNECT_S = 10.0  # the sidecars report to a new leader within this time, which is their longest back-off
STALL_S = 15.0  # a leader that has stood still for this long has missed reports, like a new one
LATE_S = 2.0  # reports wait for a server whose event loop has been blocked for this long
LOSS_S = 4.0  # after this long, sidecars may give up their streams and the reports in them

Listener = Callable[[Sequence[tuple[Edge, Tally]]], None]


class _ReportChunk(NamedTuple):
    calls: dict[Edge, Tally]
    parts: list[tuple[Part, Tally]]
    samples: list[Sample]
    methods: list[tuple[Edge, Tally]]


def _split_report(
    calls: Mapping[Edge, Tally],
    parts: Mapping[Part, Tally],
    samples: Iterable[Sample],
    methods: Mapping[Edge, Tally],
) -> Iterator[_ReportChunk]:
    """Splits a report into messages. Samples come last, as in a sidecar's message, and are never split."""
    portion = _ReportChunk({}, [], [], [])
    size = 0
    items: list[Edge | tuple[Edge, Tally] | Part | Sample] = [*calls, *methods.items(), *parts, *samples]
    for item in items:
        weight = max(1, len(item.gauges)) if isinstance(item, Sample) else 1
        if size and size + weight > REPORT_EDGES:
            yield portion
            portion = _ReportChunk({}, [], [], [])
            size = 0
        size += weight
        if isinstance(item, Edge):
            portion.calls[item] = calls[item]
        elif isinstance(item, Part):
            portion.parts.append((item, parts[item]))
        elif isinstance(item, Sample):
            portion.samples.append(item)
        else:
            portion.methods.append(item)
    if size:
        yield portion


def _buffer(buffered: dict[Edge, Tally], tallies: Iterable[tuple[Edge, Tally]]) -> list[tuple[Edge, Tally]]:
    """Adds tallies to `buffered`, the next report to the leader. Returns the tallies that do not fit."""
    lost = []
    for edge, tally in tallies:
        unsent = buffered.get(edge)
        if unsent is None:
            if len(buffered) >= UNSENT_MAX:
                lost.append((edge, tally))
                continue
            unsent = buffered[edge] = Tally()
        unsent.add(tally)
        if edge.reporter:  # overwrite, not add: a sidecar repeats its open calls in each report
            unsent.open = tally.open
            unsent.waiting = tally.waiting
    return lost


class Aggregator:
    """Collects the measurements of this server's sidecars in `store`. The leader has those of all sidecars.

    `to_leader` is None if this is the only server. `now` is a monotonic clock in seconds.
    `default_allow` applies to calls that no intention matches. `view` returns the catalog.
    `lag_s` returns the total time for which the event loop has been blocked.
    """

    def __init__(
        self,
        now: Callable[[], float],
        to_leader: LeaderClient | None,
        proof: ServerProof,
        default_allow: bool,
        view: Callable[[], State],
        lag_s: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self.rules = CatalogCache(default_allow)
        self._past_rules = PastRules(default_allow)
        self.meters: tuple[Meter, ...] = ()  # separate counters for canaries, whose steps outlast the window
        self.on_own: Listener = lambda _: None  # gets the calls that this server's sidecars report
        self.on_any: Listener = lambda _: None  # also gets those that followers forward
        # Gets this server's sample of the calls by caller and gRPC method: see `Report.methods`.
        self.on_own_methods: Callable[[Sequence[tuple[Part, Tally]]], None] = lambda _: None
        self.on_judged_methods: Listener = lambda _: (
            None
        )  # gets all servers' `Report.methods` with a reporter
        self.on_own_unnamed: Callable[[Sequence[Edge]], None] = lambda _: None  # gets `Report.unnamed`
        self.on_parts: Callable[[Sequence[tuple[Part, Tally]]], None] = lambda _: None  # also forwarded ones
        self.comeback = Comeback(now)
        self._now = now
        self._to_leader = to_leader
        self._proof = proof
        self._view = view
        self._lag_s = lag_s
        self._seen_lag_s = lag_s()
        self._reset(leads=to_leader is None)

    def _reset(self, *, leads: bool) -> None:
        """Resets all measurements for a new role. A follower's partial data must not mix with a leader's."""
        self.leads = leads
        self._started_s = self._active_s = self._now()
        self.complete_since_s = self._started_s + RECONNECT_S  # all sidecars report from this time on
        self.store = TrafficStore(self._started_s, self._past_rules.with_causes)
        self._reconnected_s = self.complete_since_s
        self._gaps = Gaps()
        self._resumed_s = -math.inf
        self._was_crowded = False
        self._dates = ReportDates()
        self._told_s = self._started_s  # the leader has this follower's reports up to here
        self._answers = Window[Edge]()  # per answering instance, for the stop conditions of experiments
        self._unsent: dict[Edge, Tally] = {}
        self._unsent_methods: dict[Edge, Tally] = {}
        self._unsent_parts: dict[Part, Tally] = {}
        self._unsent_samples: dict[int, Sample] = {}  # by stream
        self._unsent_losses = 0
        self._incomplete: dict[str, float] = {}  # when reports about each monitored service were last lost
        # When another server last reported a connected sidecar, for each service in a stop condition.
        self._connected: dict[str, float] = {}

    def now(self) -> float:
        """Returns the monotonic time. Also drops all measurements if this server's role has changed."""
        if self._to_leader is not None and self._to_leader.is_elsewhere == self.leads:
            self._reset(leads=not self.leads)
        last_s, self._active_s = self._active_s, self._now()
        if self._active_s - last_s > STALL_S:
            self._reconnected_s = self.reconnected_s
            self.complete_since_s = self._active_s + RECONNECT_S
        self._notice_stall(self._active_s)
        return self._active_s

    def _notice_stall(self, now: float) -> None:
        seen_s = self._seen_lag_s
        self._seen_lag_s = self._lag_s()
        if (stalled_s := self._seen_lag_s - seen_s) >= LATE_S:
            self._dates.on_stall(now - stalled_s, now)
            if stalled_s >= LOSS_S or not self.leads:  # a follower forwards its late reports without dates
                self._resumed_s = now + RECONNECT_S
                self._gaps.add(now - stalled_s, self._resumed_s)

    def resumed_s(self) -> float:
        """When all sidecars report again after this server's last long stall. No earlier time counts towards
        a verdict of "good", because the failures of a stall may be unread or lost."""
        self.now()
        return self._resumed_s

    def _notice_comeback(self, now: float) -> None:
        """The figures are incomplete until the proxies are back, and all report at their usual pace.

        `complete_since_s` moves only twice, because the watches begin again each time.
        """
        is_crowded = self.comeback.is_crowded
        if is_crowded or self._was_crowded:
            self._gaps.add(self._started_s, now + RECONNECT_S)
        if is_crowded != self._was_crowded:
            self.complete_since_s = (self.comeback.deadline_s if is_crowded else now) + RECONNECT_S
        self._was_crowded = is_crowded

    def gaps(self, since_s: float, until_s: float) -> list[Gap]:
        """Returns the parts of the span in which this server may have missed reports after it began."""
        return self._gaps.within(max(since_s, self._started_s), until_s)

    @property
    def reconnected_s(self) -> float:
        """When all sidecars had found this leader."""
        return max(self._started_s, min(self._reconnected_s, self.complete_since_s))

    def is_awaiting_proxies(self) -> bool:
        """Whether this server has begun so lately that a healthy proxy may not have found it yet."""
        return self.now() < self.reconnected_s

    @property
    def window(self) -> Window[Edge]:
        return self.store.window

    @property
    def collecting_since_s(self) -> float:
        return self._started_s

    async def recent_traffic(self, span_s: float, period: int, *, is_dated: bool = False) -> CachedTraffic:
        """Returns the traffic of the last `span_s` seconds. `period` is the sidecars' report interval."""
        now = self.now()
        return await self.store.query_recent(now, span_s, now - self._started_s, period, is_dated=is_dated)

    def instance_tallies(self, service: str, span_s: float) -> tuple[Tally, ...]:
        """Returns one tally per instance: the calls that it reported answering in the last `span_s` seconds.

        `stalled` counts the calls that hang at the instance now.
        """
        tallies = self._answers.edges(self.now(), span_s, lambda edge: edge.destination == service)
        if any(tally.waiting for tally in tallies.values()):
            _, levels = self.store.gauges.open_counts()
            for edge, tally in tallies.items():
                _, _, tally.stalled = levels.get(Part(INSTANCE, service, edge.reporter), (0, 0, 0))
        return tuple(tallies.values())

    def calls_to(self, services: Collection[str], span_s: float) -> dict[Edge, Tally]:
        """Returns both sides' reports of the calls that were routed to `services` in the last `span_s`.

        `stalled` counts the calls that hang now.
        """
        tallies = self.window.edges(self.now(), span_s, lambda edge: routed_service(edge) in services)
        if any(tally.waiting for tally in tallies.values()):
            levels, _ = self.store.gauges.open_counts()
            for edge, tally in tallies.items():
                _, _, tally.stalled = levels.get(edge, (0, 0, 0))
        return tallies

    def coverage(self, service: str, span_s: float) -> Coverage:
        now = self.now()
        sent = self.window.edges(
            now, span_s, lambda edge: not edge.inbound and routed_service(edge) == service
        )
        is_elsewhere = now - self._connected.get(service, -math.inf) < CONNECTED_S
        return Coverage(
            is_connected=is_elsewhere or service in self.rules.watched.values(),
            has_losses=self.has_losses(service, now - span_s),
            sent=sum(tally.ended - tally.refused for tally in sent.values()),
            answered=sum(tally.ended for tally in self.instance_tallies(service, span_s)),
        )

    def has_losses(self, service: str, since_s: float) -> bool:
        return self._incomplete.get(service, -math.inf) > since_s

    def add_calls(self, counted: Counted) -> None:
        """Counts a connected sidecar's calls. Counts nothing if `counted` raises InvalidMeasurement."""
        self._add_calls(self.now(), list(counted))

    def _add_calls(self, now: float, tallies: list[tuple[Edge, Tally]], late_s: float = 0.0) -> None:
        self._record_calls(now, tallies, late_s)
        if not self.leads and (lost := _buffer(self._unsent, tallies)):
            self._count_lost(lost)
            self._add_gap_for_drop(now)

    def on_sidecar_report(self, message: Report, sample: Sample) -> None:
        now = self.now()
        late_s = now - self._dates.date(now, sample.stream, sample.period_s)
        self.on_own(message.calls)
        self.on_own_unnamed(message.unnamed)
        calls = [pair for pair in message.calls if pair[1].has_activity or pair[0].reporter]
        self._add_calls(now, calls, late_s)
        if message.methods:
            self._add_methods(now, message.methods)
        parts = [pair for pair in message.parts if pair[1].has_activity]
        self._record_parts(now, parts, (sample,), late_s)
        if self.leads:
            return
        self._unsent_samples[sample.stream] = sample
        for part, tally in parts:
            if part in self._unsent_parts or len(self._unsent_parts) < UNSENT_MAX:
                self._unsent_parts.setdefault(part, Tally()).add(tally)
            else:
                self._add_gap_for_drop(now)

    def _add_methods(self, now: float, tallies: Sequence[tuple[Edge, Tally]]) -> None:
        self.on_own_methods(
            [(Part(METHOD, edge.destination, edge.route, edge.source), calls) for edge, calls in tallies]
        )
        judged = [pair for pair in tallies if pair[0].reporter]
        if self.leads:
            self._record_methods(now, judged)
        else:
            self._mark_incomplete(_buffer(self._unsent_methods, judged))

    def _record_methods(self, now: float, tallies: Sequence[tuple[Edge, Tally]]) -> None:
        for meter in self.meters:
            for edge, tally in tallies:
                if meter.target == edge.target:
                    meter.add_method(now, edge, tally)
        if tallies:
            self.on_judged_methods(tallies)

    def on_follower_report(self, request: ReportRequest) -> None:
        """Counts the report that a follower sends to its leader. Raises InvalidMeasurement."""
        parts = list(parse_server_parts(request))
        samples = list(parse_server_samples(request))
        methods = list(parse_server_methods(request))
        calls = list(parse_server_calls(request))
        now = self.now()
        self._record_calls(now, calls)
        self._record_methods(now, methods)
        self._record_parts(now, parts, samples)
        self._connected |= dict.fromkeys(request.connected, now)
        self.store.count_dropped(now, not_allowed=request.not_allowed)
        if now - self._started_s >= ELECTION_S:
            self.store.count_dropped(now, lost=request.left_out)
            if request.gap_ms:
                self._gaps.add(now - request.gap_ms / 1000, now)
            self._incomplete |= dict.fromkeys(request.incomplete, now)
            for meter in self.meters:
                meter.has_losses |= service_and_subset(meter.target)[0] in request.incomplete

    def _record_calls(self, now: float, tallies: list[tuple[Edge, Tally]], late_s: float = 0.0) -> None:
        state = self._view()
        watched = self.rules.monitored(state).watched
        usual: list[tuple[Edge, Row]] = []
        judged: list[tuple[Edge, Row]] = []
        for edge, tally in tallies:
            if edge is NOT_ALLOWED:
                self.store.count_dropped(now, not_allowed=tally.ended)
                continue
            if has_news := tally.has_activity:
                is_judged = edge.reporter or (watched and routed_service(edge) in watched)
                (judged if is_judged else usual).append((edge.without_reporter, tally.row))
            if edge.reporter or (has_news and self.meters):
                self._record_monitored(now, edge, tally)
        for rows, step_s in (judged, PERIODS_S[0]), (usual, period_s(state)):
            if rows and (dropped := self.window.add_rows(now, rows, step_s, late_s)):
                self.store.count_dropped(now, lost=Tally.from_rows(dropped).ended)
                self._add_gap_for_drop(now, late_s)
        self.store.gauges.record_responses(now, tallies)
        self.on_any(tallies)

    def _record_parts(
        self, now: float, parts: list[tuple[Part, Tally]], samples: Iterable[Sample], late_s: float = 0.0
    ) -> None:
        if parts:
            rows = [(part, tally.row) for part, tally in parts]
            if self.store.parts.add_rows(now, rows, period_s(self._view()), late_s):
                self._add_gap_for_drop(now, late_s)
            self.store.gauges.record_responses(now, parts)
            self.on_parts(parts)
        for sample in samples:
            self.store.gauges.put(now, sample)

    def _add_gap_for_drop(self, now: float, late_s: float = 0.0) -> None:
        """The calls of a dropped report are those of the period before it was made."""
        self._gaps.add(now - late_s - period_s(self._view()), now)

    def _record_monitored(self, now: float, edge: Edge, tally: Tally) -> None:
        """Counts calls for canaries and experiments separately, so other traffic cannot crowd them out."""
        if edge.inbound and edge.reporter:
            instance = Edge(True, "", edge.destination, reporter=edge.reporter)
            if not self._answers.add(now, instance, tally):
                self._incomplete[edge.destination] = now
        for meter in self.meters:
            if meter.target == edge.target:
                meter.add(now, edge, tally)

    async def run(self) -> None:
        """Once a second, the leader records the history and a follower reports to the leader."""
        self.comeback.on_ready()
        while True:
            await asyncio.sleep(REPORT_S - self._now() % REPORT_S)  # aligned, so the ticks do not drift
            await self.tick()

    async def tick(self) -> None:
        now = self.now()
        self._notice_comeback(now)
        self.store.expire(now)
        self._answers.expire(now)
        self._dates.expire(now)
        self._past_rules.observe(now, self._view())
        self.rules.recent_states = self._past_rules.states_since(now - grace_s(self._view()))
        self.rules.method_callers.expire(now)
        self._connected = {name: at for name, at in self._connected.items() if now - at < SPAN_S}
        if self._to_leader is not None and not self.leads:
            await self._report_to_leader(self._to_leader)
        else:
            self._incomplete = {name: at for name, at in self._incomplete.items() if now - at < SPAN_S}
            await self.store.record(self._dates.settled_s(now))

    async def flush(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(REPORT_S):
                if self._to_leader is not None and self._unsent:
                    await self._report_to_leader(self._to_leader)

    async def _report_to_leader(self, to_leader: LeaderClient) -> None:
        unsent, self._unsent = self._unsent, {}
        methods, self._unsent_methods = self._unsent_methods, {}
        parts, self._unsent_parts = self._unsent_parts, {}
        samples, self._unsent_samples = self._unsent_samples, {}
        losses, self._unsent_losses = self._unsent_losses, 0
        incomplete, self._incomplete = self._incomplete, {}
        now = self.now()
        told_s = self._told_s
        self._told_s = now
        gaps = self._gaps.within(told_s, now)
        request = ReportRequest(
            gap_ms=round((now - gaps[0].since_s) * 1000) if gaps else 0,
            left_out=losses,
            not_allowed=unsent.pop(NOT_ALLOWED, Tally()).ended,
            incomplete=list(incomplete),
            connected=set(self.rules.watched.values()),
        )
        rest = _split_report(unsent, parts, samples.values(), methods)
        while (portion := next(rest, None)) or request.ByteSize():
            portion = portion or _ReportChunk({}, [], [], [])
            request.MergeFrom(encode_report(*portion))
            try:
                await to_leader.report(request, (self._proof.metadata(),))
            except (grpc.aio.AioRpcError, WeftError) as error:
                log.debug("failed to send measurements to the leader", error=str(error))
                if not self.leads:
                    self._told_s = gaps[0].since_s if gaps else told_s
                    self._gaps.add(self._told_s, now)
                    self._unsent_losses += request.left_out
                    self._incomplete |= incomplete
                    for lost in portion, *rest:
                        self._count_lost(lost.calls.items())
                        self._mark_incomplete(lost.methods)
                return
            request = ReportRequest()

    def _count_lost(self, tallies: Collection[tuple[Edge, Tally]]) -> None:
        self._unsent_losses += sum(tally.ended for _, tally in tallies)
        self._mark_incomplete(tallies)

    def _mark_incomplete(self, lost: Iterable[tuple[Edge, Tally]]) -> None:
        for edge, _ in lost:
            if edge.reporter:
                self._incomplete[routed_service(edge)] = self._now()
