"""Shared code of the traffic endpoints: the time window, filtering by token, and cached answers."""

import math
from collections.abc import Callable, Iterable
from functools import cache, cached_property, partial
from operator import is_
from typing import NamedTuple

from weft.answers import traffic as answers
from weft.answers.intentions import Coverage
from weft.kernel.durations import InvalidDuration, parse_duration_s
from weft.kernel.steps import Steps
from weft.kernel.timestamps import rfc3339_ms
from weft.protocol.peers import split_qualified
from weft.protocol.placeholder_names import HIDDEN, HIDDEN_CALLERS, HIDDEN_UPSTREAMS

from ...acl.access import Access
from ...catalog.health import ServiceEntry
from ...catalog.state import State
from ...catalog.tables.experiments import EXPERIMENTS
from ...catalog.tables.services import SERVICES_BY_CONNECT
from ...config_entries.errors import InvalidEntry
from ...config_entries.inbound import parse_time_ms
from ...intentions.match import policy_tables
from ...measurements.failed_checks import FailedChecks
from ...measurements.flows import NO_FIGURES, Figures, Flow, LeftOut, Pair, Traffic
from ...measurements.history import HOUR_S, STEP_S
from ...measurements.lateness import Gap
from ...measurements.origin import failure_origins
from ...measurements.reasons import OVERLOADED
from ...measurements.report_interval import period_s
from ...measurements.verdict import Health, HealthEvaluator
from ...observe.aggregator import Aggregator
from ...observe.traffic import CachedTraffic, compute_in_slices
from ..http import can_read
from ..http.compression import CompressibleBody
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.read_cache import cache_key
from ..http.respond import JSON_TYPE, Reply, json_bytes
from .common_parameters import AT, WINDOW

WINDOW_S = 30.0  # the default of `?window=`

# Limits of the response cache of each time window.
ANSWERS_MAX = 64
ANSWER_BYTES_MAX = 16 * 1024 * 1024

_UNIX_DIGITS_MAX = 11
_MID_SECOND_S = 0.5  # a time keeps its second on the way to the monotonic clock and back
QUANTILES_NOTE = (
    "The history keeps no histograms: p99 is the highest p99 of any edge in any 10 s, "
    "and p50 is the geometric mean of their medians, weighted by calls."
)
PRESENT_NOTE = "The history keeps only calls. The registered instances and their checks are the present ones."


class TrafficView:
    """The traffic that one token may see. The window ends at `at_s`, or now if that is None."""

    def __init__(self, call: Call, traffic: Traffic | None, wanted_s: float, at_s: float | None) -> None:
        self.call = call
        self.state = call.parts.log.view()
        self._aggregator = call.parts.server.aggregator
        self._wanted_s = wanted_s
        self.is_live = at_s is None
        self.is_known = traffic is not None
        self.is_awaiting_proxies = self._aggregator.is_awaiting_proxies()
        until_s = self._aggregator.now() if at_s is None else at_s
        self.traffic = traffic or Traffic(until_s - wanted_s, until_s, wanted_s, LeftOut())
        span_ms = _unix_ms(call, self.traffic.since_s), _unix_ms(call, self.traffic.until_s)
        checks = FailedChecks(self.state, self.traffic.states)
        past_ms = None if self.is_live else span_ms
        self.judge = HealthEvaluator(self.state, self._aggregator.rules, checks, past_ms)
        self.may_read = cache(partial(can_read.mesh_service, call.caller.may))

    def flows(self, service: str = "") -> list[Flow]:
        """Returns the flows from or to a readable service. Show their names only by `shown_pair`."""
        flows = self.traffic.flows
        if forbidden := self.traffic.forbidden:
            only_forbidden = forbidden.keys() - {flow[:2] for flow in flows}
            flows = [*flows, *(Flow(*pair, NO_FIGURES) for pair in sorted(only_forbidden))]
        if service:
            flows = [flow for flow in flows if service in flow[:2]]
        readable = set(self.filter_readable({name for flow in flows for name in flow[:2]}))
        return [flow for flow in flows if flow.source in readable or flow.destination in readable]

    def shown_pair(self, flow: Flow) -> Pair:
        destination = flow.destination if self.may_read(flow.destination) else HIDDEN_UPSTREAMS
        return self.shown_caller(flow.source), destination

    def shown_caller(self, name: str) -> str:
        return name if self.may_read(name) else HIDDEN_CALLERS

    def forbidden(self, flow: Flow) -> int:
        return self.traffic.forbidden.get(flow[:2], 0)

    def health(self, flow: Flow) -> Health:
        health = self.judge.health(flow)
        return min(health, Health.FORBIDDEN) if self.forbidden(flow) else self.unless_missed(health)

    def unless_missed(self, health: Health) -> Health:
        """The few good calls that were reported during a gap say nothing of that time."""
        return Health.UNKNOWN if health is Health.OK and self._is_mostly_missed else health

    @cached_property
    def _is_mostly_missed(self) -> bool:
        """A live window's calls are news, unless some were dropped."""
        if self.is_live and not self.traffic.left_out.lost:
            return False
        gaps = self._aggregator.gaps(self.traffic.since_s, self.traffic.until_s)
        return 2 * sum(gap.until_s - gap.since_s for gap in gaps) > self.traffic.span_s

    @cached_property
    def without_calls(self) -> Health:
        """The state of whatever has had no call. It is unknown if most of the reports may be lost."""
        traffic = self.traffic
        missed_s = sum(
            gap.until_s - gap.since_s for gap in find_gaps(self._aggregator, traffic.since_s, traffic.until_s)
        )
        measured_s = traffic.until_s - max(traffic.since_s, self._aggregator.collecting_since_s)
        return Health.IDLE if self.is_known and 2 * missed_s < measured_s else Health.UNKNOWN

    def filter_readable(self, names: Iterable[str]) -> list[str]:
        return self.call.read_filter.filter(sorted({*names} - HIDDEN), lambda _, name: self.may_read(name))

    def mesh_services(self) -> set[str]:
        """Returns the names of all services in the mesh, including those that the token may not read."""
        return {row.connects_to for row in self.state[SERVICES_BY_CONNECT].values()}

    def readable_instances(self, name: str, entries: Iterable[ServiceEntry]) -> list[ServiceEntry]:
        readable = can_read.imported_entry if split_qualified(name)[1] else can_read.entry
        return self.call.read_filter.filter(entries, readable)

    @cached_property
    def failure_origins(self) -> set[str]:
        """The services where failures begin, computed from all flows, even those that the token may not read.
        Otherwise a readable service would get the blame for a hidden service's failures."""
        return failure_origins(self.traffic.flows)

    def format_time(self, at_s: float | None) -> str | None:
        return None if at_s is None else to_rfc3339(self.call, at_s)

    def rates(self, figures: Figures) -> answers.Figures:
        requests = figures.requests
        rates: answers.Figures = {
            "Requests": requests,
            "RequestsPerSecond": round(requests / self.traffic.span_s, 3),
            "Errors": figures.errors,
            "ErrorRate": round(figures.errors / (requests or 1), 6),
            "Refused": figures.refused,
            "RefusedRate": round(figures.refused / (requests or 1), 6),
            "Reasons": figures.reasons,
            "P50Ms": figures.p50_us / 1000,
            "P99Ms": figures.p99_us / 1000,
            "GivenUp": figures.given_up,
            "GivenUpRate": round(figures.given_up / (requests or 1), 6),
            "Open": figures.open,
            "Waiting": figures.waiting,
            "RequestBytes": figures.request_bytes,
            "ResponseBytes": figures.response_bytes,
            "Retries": figures.retries,
            "FailedMirrors": figures.failed_mirrors,
            "Ejections": figures.ejections,
            "Queued": figures.queued,
            "HandedBack": figures.handed_back,
            "Shed": figures.reasons.get(OVERLOADED, 0),
        }
        if figures.has_waits:
            rates["Waits"] = {
                "Answered": figures.waits,
                "P50Ms": figures.wait_p50_us / 1000,
                "P99Ms": figures.wait_p99_us / 1000,
                "Open": figures.open_waits,
                "LongestMs": figures.longest_wait_ms,
                "Unusual": figures.unusual_waits,
            }
        return rates

    def coverage(self) -> answers.Window:
        steps = self._aggregator.store.history.steps
        call = self.call
        gaps = find_gaps(self._aggregator, self.traffic.since_s, self.traffic.until_s)
        is_summed = self.is_known and self.traffic.reports is None and self.traffic.span_s > STEP_S
        notes = self._span_note(), QUANTILES_NOTE if is_summed else "", "" if self.is_live else PRESENT_NOTE
        return {
            "Window": f"{self._wanted_s:g}s",
            "Live": self.is_live,
            "Measured": self.without_calls is Health.IDLE,
            "Incomplete": self.traffic.left_out.lost > 0 or bool(gaps),
            "HistorySince": to_rfc3339(call, steps[0].since_s) if steps else None,
            "HistoryUntil": to_rfc3339(call, steps[-1].until_s) if steps else None,
            "ReportSeconds": period_s(self.state),
            **render_coverage(call, self.traffic, *notes),
        }

    def _span_note(self) -> str:
        traffic = self.traffic
        wanted_s = self._wanted_s
        if not self.is_known:
            return f"The history does not hold this time. {self._history_range()}"
        if not self.is_live and wanted_s <= STEP_S:
            return ""
        start_s = self._aggregator.collecting_since_s
        if traffic.until_s - start_s < wanted_s and round(traffic.since_s - start_s, 3) < STEP_S:
            return data_start_note(self.call)
        if traffic.span_s >= wanted_s - (STEP_S if traffic.reports is None else 0):
            return ""
        if traffic.reports is None:
            return f"The metrics cover {traffic.span_s:.0f} s, because the history holds no more."
        period = period_s(self.state)
        is_full = wanted_s - traffic.span_s >= period or period == 1
        cause = "the window is full" if is_full else f"sidecars report every {period} s"
        return f"The metrics cover {traffic.span_s:.0f} s, because {cause}."

    def _history_range(self) -> str:
        if steps := self._aggregator.store.history.steps:
            return f"It holds {self.format_time(steps[0].since_s)} to {self.format_time(steps[-1].until_s)}."
        return f"It is empty until {STEP_S} s after {self.format_time(self._aggregator.collecting_since_s)}."


def find_gaps(aggregator: Aggregator, since_s: float, until_s: float) -> list[Gap]:
    """Returns the parts of the span whose reports may be missing. The first is a new leader's start."""
    start = Gap(max(since_s, aggregator.collecting_since_s), min(until_s, aggregator.reconnected_s))
    later = aggregator.gaps(max(since_s, start.until_s), until_s)
    return [start, *later] if start.since_s < start.until_s else later


def data_start_note(call: Call) -> str:
    since = to_rfc3339(call, call.parts.server.aggregator.collecting_since_s)
    return f"The metrics begin at {since}, when this server started or the leader changed."


def render_coverage(call: Call, traffic: Traffic, *own_notes: str) -> Coverage:
    """Returns the period that the figures cover, with notes on calls that are missing from them. Only a token
    that may read all services gets the number of missing calls."""
    aggregator = call.parts.server.aggregator
    (lost, not_allowed) = traffic.left_out
    reads_all = call.caller.may.allows_all("service", Access.READ)
    notes = [note for note in own_notes if note]
    if not aggregator.leads:
        notes.append("This server is not the leader, so it sees only its own sidecars' calls.")
    if gaps := find_gaps(aggregator, traffic.since_s, traffic.until_s):
        times = f"{to_rfc3339(call, gaps[0].since_s)} and {to_rfc3339(call, gaps[-1].until_s)}"
        notes.append(
            f"Calls between {times} may be missing, because a server stalled, or was starting, full or "
            "cut off. So rates may be too low, and failures and whole services may not show."
        )
    if lost:
        some = f"Up to {lost:,}" if reads_all else "Some"
        notes.append(f"{some} calls are left out, because reports were lost or the window was full.")
    if not_allowed and reads_all:
        notes.append(
            f"Up to {not_allowed:,} calls in the whole mesh are left out: "
            "sidecars report them, but the intentions forbid them."
        )
    start_s = aggregator.collecting_since_s
    since_s = start_s if traffic.since_s < start_s <= traffic.until_s else traffic.since_s
    return {
        "Since": to_rfc3339(call, since_s),
        "Until": to_rfc3339(call, traffic.until_s),
        "LeftOut": lost + not_allowed if reads_all else 0,
        "Notes": notes,
    }


def _clock_offset_s(call: Call) -> float:
    return call.parts.clock.wall() - call.parts.clock.monotonic()


def _unix_ms(call: Call, at_s: float) -> int:
    return int((at_s + _clock_offset_s(call)) * 1000)


def to_rfc3339(call: Call, at_s: float) -> str:
    return rfc3339_ms(_unix_ms(call, at_s) // 1000 * 1000)


def require_readable(call: Call, service: str) -> None:
    if not can_read.mesh_service(call.caller.may, service):
        raise call.caller.denied_error("service:read", service)


class _CachedAnswer(NamedTuple):
    body: CompressibleBody
    is_filtered: bool
    state: State


async def cached_reply(call: Call, document: Callable[[TrafficView], Steps[answers.Window]]) -> Reply:
    """Builds the response, or reuses a cached one. The cache key includes the caller's rights, so that no
    caller gets a response that was filtered for other rights."""
    if not call.caller.may.allows_any("service", Access.READ):
        raise call.caller.denied_error("service:read")
    reading, wanted_s, at_s = await _load_traffic(call)
    key = cache_key(document.__module__, call.name, call.query, call.caller.may)
    answers = reading.answers
    async with reading.answering:
        cached: _CachedAnswer | None = answers.pop(key, None)
        if cached is None or not _is_valid(cached, reading, call.parts.log.view()):
            view = TrafficView(call, reading.traffic, wanted_s, at_s)
            body = json_bytes(await compute_in_slices(document(view)), pretty=call.query.flag("pretty"))
            cached = _CachedAnswer(CompressibleBody(body), call.read_filter.has_filtered, view.state)
        answers[key] = cached
        while (
            len(answers) > ANSWERS_MAX
            or sum(len(answer.body.plain) for answer in answers.values()) > ANSWER_BYTES_MAX
        ):
            del answers[next(iter(answers))]
    call.read_filter.has_filtered = cached.is_filtered
    return Reply(200, cached.body.plain, JSON_TYPE, encoded=cached.body)


def _is_valid(cached: _CachedAnswer, reading: CachedTraffic, state: State) -> bool:
    """Whether a cached answer is still valid. In a small mesh, any change of the state invalidates it. In a
    large mesh, only a change of chaos experiments or of the tables that authorise calls does."""
    if reading.cheap_at is not None:
        return cached.state is state
    has_same_rules = all(map(is_, policy_tables(cached.state), policy_tables(state), strict=False))
    return has_same_rules and cached.state[EXPERIMENTS] is state[EXPERIMENTS]


async def _load_traffic(call: Call) -> tuple[CachedTraffic, float, float | None]:
    aggregator = call.parts.server.aggregator
    at = AT.of(call.query)
    wanted_s = _parse_window_s(WINDOW.of(call.query), STEP_S if at else WINDOW_S)
    if at:
        now = aggregator.now()
        wanted_s = math.ceil(wanted_s / STEP_S) * STEP_S
        # Responses round the start of a history interval down to whole seconds. Add 1 s, so that such a time,
        # sent back as `?at=`, falls inside its interval.
        at_s = max(HOUR_S, min(_parse_unix_s(at), 10**_UNIX_DIGITS_MAX)) - _clock_offset_s(call)
        return await aggregator.store.query_past(now, at_s + 1, wanted_s), wanted_s, at_s + _MID_SECOND_S
    period = period_s(call.parts.log.view())
    return await aggregator.recent_traffic(wanted_s, period, is_dated=True), wanted_s, None


def _parse_window_s(text: str, default_s: float) -> float:
    try:
        window_s = parse_duration_s(text) if text else default_s
    except InvalidDuration as error:
        raise BadRequest(f"window: {error}") from None
    if not 1 <= window_s <= HOUR_S:
        raise BadRequest(f"window {text}: must be from 1s to 1h")
    return window_s


def _parse_unix_s(text: str) -> int:
    if text.isdecimal() and len(text) <= _UNIX_DIGITS_MAX:
        return int(text)
    try:
        return parse_time_ms(text, "at") // 1000
    except InvalidEntry:
        raise BadRequest(f"at {text[:40]!r}: must be like 2026-03-01T10:00:00Z, or Unix seconds") from None
