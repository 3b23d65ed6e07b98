"""Sums the reports of one time span into figures for each pair of services and for each instance."""

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import compress
from typing import Any, NamedTuple

from weft.kernel.steps import Steps
from weft.protocol.instance_states import State

from .calls import Calls, given_up
from .gauges import Level
from .graph import GraphLink, build_links, service_and_subset
from .operations import is_path
from .reasons import DENIED, unpack_reasons
from .tally import (
    FORBIDDEN_IN,
    FORBIDDEN_OUT,
    HOST,
    INSTANCE,
    METHOD,
    QUEUE,
    STATE_KINDS,
    TROUBLE,
    Edge,
    Part,
    Row,
    Tally,
)
from .window import Batch, Span

Pair = tuple[str, str]
Arrival = tuple[str, int, int]
"""(the service that calls were routed to, its requests, the requests that intentions denied)."""

Callers = Counter[tuple[str, State]]
"""The number of sidecars by their service, and by the state in which they see one instance."""

LISTED_MAX = 200  # the most refused egress hosts, and forbidden pairs, of a time span; the busiest win
TOTAL_MAX = 2**53  # caps sums of absurd reports at the largest exact JSON integer


class Figures(NamedTuple):
    """The statistics of a flow. A call counts in at most one of `errors`, `refused` and `given_up`. `open`,
    `waiting`, `stalled` and `queued` are gauges, read at the end of the time span. So are the last three."""

    requests: int = 0
    errors: int = 0
    refused: int = 0
    p50_us: int = 0
    p99_us: int = 0
    reasons: Mapping[str, int] = {}
    given_up: int = 0
    request_bytes: int = 0
    response_bytes: int = 0
    retries: int = 0
    failed_mirrors: int = 0
    ejections: int = 0
    open: int = 0
    waiting: int = 0
    stalled: int = 0
    queued: int = 0
    handed_back: int = 0
    slow: int = 0  # took far longer than usual, however they ended; only pairs of services have this
    # The waits on TCP connections: see `waits.py`. Only pairs of services have them.
    waits: int = 0  # those that were answered
    wait_p50_us: int = 0
    wait_p99_us: int = 0
    open_waits: int = 0
    longest_wait_ms: int = 0
    unusual_waits: int = 0  # the blocked connections, if they are far more than usual

    @property
    def bad(self) -> int:
        return self.errors + self.given_up

    @property
    def has_waits(self) -> bool:
        return bool(self.waits or self.open_waits or self.unusual_waits)

    @property
    def calls(self) -> Calls:
        """A hung call counts as one that has failed."""
        return Calls(self.requests + self.stalled, self.bad + self.stalled, hung=self.stalled)


NO_FIGURES = Figures()
WAIT_FIELDS = Figures._fields[Figures._fields.index("waits") :]
LATENCIES = ("requests", "p50_us", "p99_us"), ("waits", "wait_p50_us", "wait_p99_us")
"""The fields of Figures with a count, and with its median and its p99."""


class Flow(NamedTuple):
    """Calls from one service to another. `rerouted` is empty if all of them went to `destination`.

    `by_caller` is False if only the called side reported them. The calls that one instance received are a
    flow too: its `source` is the instance key.
    """

    source: str
    destination: str
    figures: Figures
    rerouted: Sequence[Arrival] = ()
    by_caller: bool = True
    onset_s: float | None = None  # when this flow's failures began
    dead_ends: Sequence[str] = ()  # destinations outside the mesh; only flows from the history have this
    rules: Mapping[str, Sequence[Any]] = {}  # likewise: by reason, the fields of its `Cause`

    @property
    def arrivals(self) -> Sequence[Arrival]:
        """The services that the calls were routed to, sorted by most denials, then by most requests."""
        return self.rerouted or (
            (self.destination, self.figures.requests, self.figures.reasons.get(DENIED, 0)),
        )


class LeftOut(NamedTuple):
    """Counts of the calls that are missing from all flows, by cause."""

    lost: int = 0  # dropped at a size limit, or lost with a server's report
    not_allowed: int = 0  # intentions deny these calls, but the sidecar did not report them as denied

    @classmethod
    def combine(cls, parts: Iterable[LeftOut]) -> LeftOut:
        return cls(*map(sum, zip(cls(), *parts, strict=True)))


class Reports(NamedTuple):
    """The sidecars' reports for one time span, and the open calls at the end of that span."""

    calls: Span[Edge]
    parts: Span[Part]
    open_calls: Mapping[Edge, Level]
    open_parts: Mapping[Part, Level]


@dataclass(frozen=True, slots=True, eq=False)
class Traffic:
    """The flows of one time span, sorted by name. Divide a count by `span_s` to get a rate. Traffic that
    comes from the history has no `links` or `reports`."""

    since_s: float
    until_s: float
    span_s: float
    left_out: LeftOut
    flows: Sequence[Flow] = ()
    instances: Sequence[Flow] = ()
    refused_hosts: Mapping[Pair, int] = field(default_factory=dict)  # by service and host
    # (instance, service) -> how many callers have ejected the instance
    ejected: Mapping[Pair, int] = field(default_factory=dict)
    states: Mapping[Pair, Callers] = field(default_factory=dict)  # by (instance, service)
    links: Mapping[Pair, GraphLink] = field(default_factory=dict)
    reports: Reports | None = None
    # The successful calls that intentions forbid. They are in no flow, because a sidecar can make them up.
    forbidden: Mapping[Pair, int] = field(default_factory=dict)
    blocked: Mapping[Pair, float] = field(default_factory=dict)  # see `waits.py`; the history omits it

    def total(self, flows: Sequence[Flow]) -> Figures:
        flows = [flow for flow in flows if flow.figures is not NO_FIGURES]
        if len(flows) <= 1 or not self.links:
            return merge_figures([flow.figures for flow in flows])
        figures = to_figures(Tally.merge(self.links[flow.source, flow.destination].calls for flow in flows))
        if tcp := [flow.figures for flow in flows if flow.figures.has_waits]:
            merged = merge_figures(tcp)
            figures = figures._replace(**{name: getattr(merged, name) for name in WAIT_FIELDS})
        return figures._replace(given_up=sum(flow.figures.given_up for flow in flows))


def merge_figures(parts: Sequence[Figures]) -> Figures:
    """Merges figures without histograms: p50 is the geometric mean weighted by calls, p99 the maximum."""
    if len(parts) <= 1:
        return parts[0] if parts else NO_FIGURES
    columns = dict(zip(Figures._fields, zip(*parts, strict=True), strict=True))
    reasons = dict(sum(map(Counter, filter(None, columns.pop("reasons"))), Counter[str]()))
    merged = {name: sum(column) for name, column in columns.items()}
    for count, p50, p99 in LATENCIES:
        timed = list(compress(columns[count], columns[p50]))
        merged[p50] = mean_us(
            sum(map(weighted_log, timed, filter(None, columns[p50]), strict=True)), sum(timed)
        )
        merged[p99] = max(columns[p99])
    merged["longest_wait_ms"] = max(columns["longest_wait_ms"])
    return Figures(**merged, reasons=reasons)


def weighted_log(requests: int, p50_us: int) -> float:
    return requests * math.log(p50_us or 1)


def mean_us(weighted_sum: float, timed_requests: int) -> int:
    return round(math.exp(weighted_sum / timed_requests)) if timed_requests else 0


def to_figures(tally: Tally) -> Figures:
    p50_s, p99_s = tally.quantiles_s(0.5, 0.99) if tally.ended else (0.0, 0.0)
    return Figures(
        tally.ended, tally.failed, tally.refused, round(p50_s * 1e6), round(p99_s * 1e6),
        unpack_reasons(tally.reasons), given_up(tally), tally.request_bytes, tally.response_bytes,
        tally.retries, tally.failed_mirrors, tally.ejections, tally.open, tally.waiting, tally.stalled,
        tally.queued, tally.handed_back,
    )  # fmt: skip


def sum_reports(
    reports: Reports, slow_above_s: Callable[[Pair], float] = lambda _: math.inf, *, with_links: bool = False
) -> Steps[tuple[list[Flow], dict[Pair, GraphLink]]]:
    by_source: dict[str, dict[Edge, list[Row]]] = defaultdict(lambda: defaultdict(list))
    for batch in reports.calls:
        for edge, row in zip(batch.edges, batch.rows, strict=True):
            by_source[edge.source][edge].append(row)
        yield
    levels = reports.open_calls
    queued = _sum_queues(reports, lambda part: Edge(True, part.source, part.service))
    for edge in (*levels, *queued):
        by_source[edge.source].setdefault(edge, [])
    flows = []
    by_pair = {}
    for source in sorted(by_source):
        tallies = {edge: _sum_rows(rows, levels.get(edge)) for edge, rows in by_source.pop(source).items()}
        for edge, tally in tallies.items():
            tally.queued = queued.get(edge, 0)
        for link in build_links(tallies):
            if (figures := to_figures(link.calls)) != NO_FIGURES:
                if figures.p99_us / 1e6 > (limit_s := slow_above_s((source, link.destination))):
                    figures = figures._replace(slow=link.calls.count_slower_than(limit_s))
                rerouted = _rerouted_arrivals(link)
                flows.append(Flow(source, link.destination, figures, rerouted, bool(link.targets)))
                if with_links:
                    by_pair[source, link.destination] = link
        yield
    return flows, by_pair


def _sum_queues[T](reports: Reports, key_of: Callable[[Part], T]) -> Counter[T]:
    queued = Counter[T]()
    for part, (count, _, _) in reports.open_parts.items():
        if part.kind == QUEUE:
            queued[key_of(part)] += count
    return queued


def _sum_rows(rows: Sequence[Row], level: Level | None) -> Tally:
    tally = Tally.from_rows(rows) if rows else Tally()
    tally.open, tally.waiting, tally.stalled = level or (0, 0, 0)
    return tally


def sum_batches[K: (Edge, Part)](
    batches: Iterable[Batch[K]], levels: Mapping[K, Level], wanted: Callable[[K], bool]
) -> Steps[dict[K, Tally]]:
    rows_of: dict[K, list[Row]] = {key: [] for key in levels if wanted(key)}
    for batch in batches:
        for key, row in zip(batch.edges, batch.rows, strict=True):
            if wanted(key):
                rows_of.setdefault(key, []).append(row)
        yield
    tallies = {}
    for key, rows in rows_of.items():
        tallies[key] = _sum_rows(rows, levels.get(key))
        yield
    return tallies


def _rerouted_arrivals(link: GraphLink) -> Sequence[Arrival]:
    services = [service_and_subset(target)[0] or link.destination for target in link.targets]
    if services.count(link.destination) == len(services):
        return ()
    return sort_arrivals(
        (service, tally.ended, unpack_reasons(tally.reasons).get(DENIED, 0))
        for service, tally in zip(services, link.targets.values(), strict=True)
    )


def sort_arrivals(arrivals: Iterable[Arrival]) -> list[Arrival]:
    return sorted(arrivals, key=lambda arrival: (-arrival[2], -arrival[1], arrival[0]))


def sum_parts(
    reports: Reports,
) -> Steps[tuple[list[Flow], dict[Pair, int], dict[Pair, int], dict[Pair, Callers]]]:
    """Sums the reports by instance and by refused egress host.

    Returns the values for `Traffic.instances`, `refused_hosts`, `ejected` and `states`.
    """
    kinds = INSTANCE, TROUBLE, HOST
    tallies = yield from sum_batches(reports.parts, reports.open_parts, lambda part: part.kind in kinds)
    instances = []
    ejected = {}
    states = sum_states(reports.open_parts)
    measured = {(part.service, part.name) for part in tallies if part.kind != HOST}
    queued = _sum_queues(reports, lambda part: (part.service, part.name))
    for service, key in sorted(measured | queued.keys() | {(service, key) for key, service in states}):
        own = tallies.get(Part(INSTANCE, service, key)) or Tally()
        own.queued = queued[service, key]
        if trouble := tallies.get(Part(TROUBLE, service, key)):
            _add_caller_failures(own, trouble)
            if trouble.open:
                ejected[key, service] = trouble.open
        instances.append(Flow(key, service, to_figures(own)))
        yield
    hosts = {(part.service, part.name): tally.ended for part, tally in tallies.items() if part.kind == HOST}
    return instances, busiest(hosts), ejected, states


def sum_states(open_parts: Mapping[Part, Level]) -> dict[Pair, Callers]:
    """Counts, for each (instance, service), how many sidecars of each caller see it in each state.

    This is the value for `Traffic.states`.
    """
    states: dict[Pair, Callers] = defaultdict(Counter)
    for (kind, service, key, source), (count, _, _) in open_parts.items():
        if state := STATE_KINDS.get(kind):
            states[key, service][source, state] = count
    return dict(states)


def _add_caller_failures(own: Tally, trouble: Tally) -> None:
    """Adds to an instance's own tally the failures that only its callers saw, as when its sidecar is dead.
    Does nothing unless callers saw over twice as many failures, because less may be timing noise."""
    own.ejections = trouble.ejections
    own_failures = own.failed + own.unanswered
    if trouble.failed > 2 * own_failures:
        own.ended += trouble.failed - own_failures
        own.failed += trouble.failed - own_failures


def busiest(calls: Mapping[Pair, int]) -> dict[Pair, int]:
    return dict(Counter(calls).most_common(LISTED_MAX))


def sum_forbidden(reports: Reports) -> Steps[dict[Pair, int]]:
    """Returns the value for `Traffic.forbidden`. Both sides may report a call, so the higher count wins."""
    sides = {FORBIDDEN_IN: Counter[Pair](), FORBIDDEN_OUT: Counter[Pair]()}
    tallies = yield from sum_batches(reports.parts, {}, lambda part: part.kind in sides)
    for part, tally in tallies.items():
        sides[part.kind][part.name, part.service] = min(tally.ended, TOTAL_MAX)
    return busiest(sides[FORBIDDEN_IN] | sides[FORBIDDEN_OUT])


def sum_by_route(reports: Reports, service: str) -> Steps[dict[Edge, Tally]]:
    """Sums the calls to the service for each edge, as its callers report them."""
    return sum_batches(
        reports.calls, reports.open_calls, lambda edge: edge.destination == service and not edge.inbound
    )


def sum_by_method(reports: Reports, service: str) -> Steps[dict[Part, Tally]]:
    return sum_batches(
        reports.parts,
        reports.open_parts,
        lambda part: part.service == service and part.kind == METHOD and not is_path(part.name),
    )
