# Hot path: bench/telemetry.py
"""A sidecar's counters.

There is one `Series` per (direction, source, destination, route, target). The data path caches it and
increments its fields inline. `prometheus` builds names, labels and text only when `/metrics` is scraped.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterator
from enum import Enum
from itertools import compress
from operator import add, sub
from typing import NamedTuple

from weft.kernel.outcomes import class_of
from weft.protocol.instance_states import REPORTED, State
from weft.telemetry.exposition import Exemplar
from weft.telemetry.histogram import FINE_BUCKETS, to_coarse_buckets

GRPC_STATUS_MAX = 16
# Requests are counted by HTTP class and gRPC status in `Series.ended[OUTCOME[http_status] + grpc_status]`.
# Each HTTP class has 18 slots there, one per gRPC status. The first is for -1, which means no gRPC status.
_PER_CLASS = GRPC_STATUS_MAX + 2
OUTCOME = tuple(class_of(http_status) * _PER_CLASS + 1 for http_status in range(1000))
CLASSES = ("none", "1xx", "2xx", "3xx", "4xx", "5xx", "other")
# The most series to keep; more are merged into "other". Each costs 3 KiB and about 30 lines of /metrics.
SERIES_MAX = 4096
COUNTS_MAX = 4096  # label sets per `CounterSpec`; further ones are merged into "other"
OTHER = "other"
METHODS_MAX = 100  # the most gRPC methods of one caller that get a permanent series
UNPROVEN_METHODS_MAX = 20  # the most further methods per caller and report, such as those that only fail
METHOD_SERIES_MAX = 3000  # permanent series of all callers together
UNPROVEN_SERIES_MAX = 1000  # further series per report, of all callers together
PATH_DEPTH_MAX = 6  # a path's later segments are ignored
PATH_WORDS_MAX = 64  # the most names for one position of a path
PATHS_MAX = 1000  # the most names of paths and their prefixes; also the most series of paths per report
INSTANCES_MAX = 256  # the most failing instances per report
BUSY_MAX = 10  # the most busy instances per report: under load, all callers find all instances busy
REFUSED_HOSTS_MAX = 32  # the most refused egress hosts per report
_METHOD = re.compile(rb"/[\w.]{1,128}/\w{1,64}")
_ID = b"*"
_WRITING_METHODS = ("POST", "PUT", "PATCH", "DELETE")
_is_word = re.compile(rb"[A-Za-z._-]{0,24}|v\d\d?").fullmatch
# The counters of a Series that are zero for most calls.
RARE_COUNTERS = (
    "given_up", "request_bytes", "response_bytes", "retries", "failed_mirrors", "handed_back", "long_wait_ms",
)  # fmt: skip


class Direction(Enum):
    INBOUND = "inbound"
    OUTBOUND = "outbound"


class CounterSpec(NamedTuple):
    name: str
    help: str
    labels: tuple[str, ...]


class Count:
    """One labelled counter. The data path looks it up ahead of time, and increments `value` inline."""

    __slots__ = ("labels", "value")

    def __init__(self, labels: tuple[str, ...]) -> None:
        self.labels = labels
        self.value = 0


class CallLabels(NamedTuple):
    """The metric labels of a call. `route` (a name) and `target` (an id) are empty for inbound calls."""

    direction: Direction
    source: str
    destination: str
    route: str = ""
    target: str = ""


class StatusCount(NamedTuple):
    """The number of requests that ended with one HTTP class (see CLASSES) and gRPC status (-1 for none)."""

    status_class: str
    grpc_status: int
    requests: int


class Series:
    """The counters of requests with the same labels. The data path increments them inline.

    `ended` is indexed by OUTCOME. `fine[bisect_left(FINE_BOUNDS_S, seconds)]` is the latency histogram.
    `reasons` counts the local replies of either sidecar, and `errors` only this sidecar's refusals.
    `injected` counts the calls that a fault made fail.
    `cancelled_http` counts the CANCELLED requests that were not gRPC, by status class.
    `queued` is the number of inbound calls that now wait for a slot under the concurrency limit.
    `handed_back` counts the attempts that a full instance gave back. They are neither retries nor failures,
    and that instance does not count them as requests.

    A series of `Telemetry.all_waits` counts the waits on TCP connections instead. It has the answered ones in
    `requests`, `fine` and `sum_s`, and the time that was spent in long ones in `long_wait_ms`.
    """

    __slots__ = (
        "active",
        "call",
        "cancelled_http",
        "ended",
        "errors",
        "failed_mirrors",
        "fine",
        "given_up",
        "handed_back",
        "injected",
        "long_wait_ms",
        "queued",
        "reasons",
        "request_bytes",
        "requests",
        "response_bytes",
        "retries",
        "sum_s",
    )

    def __init__(self, call: CallLabels) -> None:
        self.call = call
        self.clear()

    def clear(self) -> None:
        self.requests = 0  # counted when a request starts
        self.active = 0
        self.ended: list[int] = [0] * (len(CLASSES) * _PER_CLASS)
        self.fine: list[int] = [0] * FINE_BUCKETS
        self.sum_s = 0.0
        self.reasons: dict[str, int] = {}
        self.errors: dict[str, int] = {}
        self.injected = 0
        self.cancelled_http: dict[str, int] = {}
        self.given_up = 0
        self.request_bytes = 0  # only for tunnels and long calls
        self.response_bytes = 0  # likewise
        self.retries = 0
        self.failed_mirrors = 0
        self.queued = 0
        self.handed_back = 0
        self.long_wait_ms = 0

    def totals(self) -> tuple[float, ...]:
        """A cheap fingerprint that changes whenever the series changes."""
        rare = (getattr(self, name) for name in RARE_COUNTERS)
        refused = sum(self.errors.values())
        return self.requests, self.active, self.queued, self.sum_s, self.injected, refused, *rare

    def count_refusal(self, reason: str) -> None:
        self.errors[reason] = self.errors.get(reason, 0) + 1

    def delta_since(self, before: Series | None) -> Series:
        """Returns the increase since the copy `before`. None means since the start."""
        delta = Series(self.call)
        before = before or Series(self.call)
        delta.requests = self.requests - before.requests
        delta.active = self.active - before.active
        delta.queued = self.queued - before.queued
        delta.sum_s = self.sum_s - before.sum_s
        delta.injected = self.injected - before.injected
        delta.ended = list(map(sub, self.ended, before.ended, strict=False))
        delta.fine = list(map(sub, self.fine, before.fine, strict=False))
        delta.errors = _count_deltas(self.errors, before.errors)
        delta.reasons = _count_deltas(self.reasons, before.reasons)
        delta.cancelled_http = _count_deltas(self.cancelled_http, before.cancelled_http)
        for name in RARE_COUNTERS:
            setattr(delta, name, getattr(self, name) - getattr(before, name))
        return delta

    def copy(self) -> Series:
        return self.delta_since(None)

    def add_ended(self, other: Series) -> None:
        """Adds the outcomes and latencies of another series' ended calls."""
        self.ended = list(map(add, self.ended, other.ended, strict=False))
        self.fine = list(map(add, self.fine, other.fine, strict=False))
        self.sum_s += other.sum_s
        self.given_up += other.given_up
        for reason, count in other.reasons.items():
            self.reasons[reason] = self.reasons.get(reason, 0) + count

    def take_ended(self) -> Series:
        """Returns a new series with the outcomes and latencies of ended calls, and clears this one.

        Moving the counters is much faster than copying them.
        """
        taken = Series(self.call)
        taken.ended = self.ended
        taken.fine = self.fine
        taken.reasons = self.reasons
        taken.sum_s = self.sum_s
        taken.given_up = self.given_up
        self.clear()
        return taken

    def histogram(self) -> list[int]:
        """Returns the latency histogram of all ended requests, with the bucket bounds BOUNDS_S."""
        return to_coarse_buckets(self.fine)

    def has_grpc(self) -> bool:
        """Whether a gRPC call was answered. Ignores CANCELLED, which ends calls of any protocol."""
        by_status = self.ended[OUTCOME[200] : OUTCOME[200] + GRPC_STATUS_MAX + 1]
        ok, _cancelled, *failed = by_status
        return bool(ok) or any(failed)

    def outcomes(self) -> Iterator[StatusCount]:
        for index, count in compress(enumerate(self.ended), self.ended):
            yield StatusCount(CLASSES[index // _PER_CLASS], index % _PER_CLASS - 1, count)


def _count_deltas(now: dict[str, int], before: dict[str, int]) -> dict[str, int]:
    return {name: delta for name, count in now.items() if (delta := count - before.get(name, 0))}


class MethodTable:
    """Metric series by caller and gRPC path, with a limit per caller so that none crowds out the others."""

    def __init__(self) -> None:
        self.series: dict[tuple[str, bytes], Series] = {}
        self._sizes: Counter[str] = Counter()

    def has_room(self, caller: str, caller_max: int, total_max: int) -> bool:
        return self._sizes[caller] < caller_max and len(self.series) < total_max

    def put(self, caller: str, path: bytes, series: Series) -> None:
        self.series[caller, path] = series
        self._sizes[caller] += 1

    def pop(self, caller: str, path: bytes) -> Series | None:
        series = self.series.pop((caller, path), None)
        if series is not None:
            self._sizes[caller] -= 1
        return series


class MethodStats:
    """Counts inbound gRPC calls by caller and method. A series has its method's name in the `route` label.

    Callers can invent names, so a series becomes permanent only after the application has served the method.
    The data path caches permanent series. All others last until the next report.
    """

    def __init__(self) -> None:
        self.on_evicted: Callable[[], None] = lambda: None  # called after permanent series are removed
        self._confirmed = MethodTable()
        self._unconfirmed = MethodTable()
        self._others: dict[str, Series] = {}  # by caller
        self._totals: MethodStats | None = None  # for Prometheus; it is never collected
        self._in_totals: dict[Series, Series] = {}  # copies of what a scrape has added since the last report

    def keep_totals(self, is_wanted: bool) -> None:
        self._totals = (self._totals or MethodStats()) if is_wanted else None

    def totals(self) -> list[Series]:
        """Returns the cumulative series since `keep_totals` turned them on, or [] if they are off.

        They have the same size limits as the series for reports, but no method is ever evicted from them.
        """
        if self._totals is None:
            return []
        busy = [series for series in self.all_series() if any(series.ended)]
        self._add_to_totals(self._totals, busy)
        self._in_totals = {series: series.copy() for series in busy}
        return self._totals.all_series()

    def _add_to_totals(self, totals: MethodStats, busy: list[Series]) -> None:
        for series in busy:
            caller = series.call.source
            path = method_path(series.call.route)
            if self.is_confirmed(series.call):
                totals.confirm_method(caller, path)
            before = self._in_totals.get(series)
            totals.series_for(caller, path).add_ended(series.delta_since(before) if before else series)

    def confirmed(self, caller: str, path: bytes) -> Series | None:
        return self._confirmed.series.get((caller, path))

    def is_confirmed(self, call: CallLabels) -> bool:
        return self.confirmed(call.source, method_path(call.route)) is not None

    def _can_confirm(self, caller: str) -> bool:
        return self._confirmed.has_room(caller, METHODS_MAX, METHOD_SERIES_MAX)

    def confirm_method(self, caller: str, path: bytes) -> Series | None:
        """Returns the permanent series of a method that the application has served, creating it if needed.

        Returns None if the table is full, or `path` is no valid method name.
        """
        if self.confirmed(caller, path) is None and self._can_confirm(caller) and _METHOD.fullmatch(path):
            series = self._unconfirmed.pop(caller, path) or method_series(caller, path[1:].decode())
            self._confirmed.put(caller, path, series)
        return self.confirmed(caller, path)

    def series_for(self, caller: str, path: bytes, *, may_add: bool = True) -> Series:
        """Returns the method's series, or the caller's "other". `may_add` allows creating a temporary one."""
        series = self.confirmed(caller, path) or self._unconfirmed.series.get((caller, path))
        if series is not None:
            return series
        has_room = self._unconfirmed.has_room(caller, UNPROVEN_METHODS_MAX, UNPROVEN_SERIES_MAX)
        if may_add and has_room and _METHOD.fullmatch(path):
            series = method_series(caller, path[1:].decode())
            self._unconfirmed.put(caller, path, series)
            return series
        return self._others.get(caller) or self._others.setdefault(caller, method_series(caller, OTHER))

    def all_series(self) -> list[Series]:
        return [*self._confirmed.series.values(), *self._unconfirmed.series.values(), *self._others.values()]

    def collect(self, gauges: Gauges) -> list[tuple[Series, int, int]]:
        """Returns (counts since the last report, open calls, waiting calls) for each busy caller and method.

        It resets the counts, and drops the temporary series.
        """
        busy = [series for series in self.all_series() if series in gauges.open or any(series.ended)]
        if self._totals is not None:
            self._add_to_totals(self._totals, busy)
        self._in_totals = {}
        overflowing = {caller for caller, _ in self._unconfirmed.series} | self._others.keys()
        crowded = {caller for caller in overflowing if not self._can_confirm(caller)}
        if crowded:
            self._evict_idle(crowded, set(busy))
        self._unconfirmed = MethodTable()
        self._others = {}
        return [(series.take_ended(), gauges.open[series], gauges.waiting[series]) for series in busy]

    def _evict_idle(self, crowded: set[str], busy: set[Series]) -> None:
        """Removes the permanent series that are not `busy`, for the callers that have run out of room.

        Those callers are `crowded`. If the whole table is full, it does so for all callers.
        """
        before = len(self._confirmed.series)
        for (caller, path), series in list(self._confirmed.series.items()):
            if series not in busy and (caller in crowded or before >= METHOD_SERIES_MAX):
                self._confirmed.pop(caller, path)
        if len(self._confirmed.series) < before:
            self.on_evicted()


def method_series(caller: str, name: str) -> Series:
    return Series(CallLabels(Direction.INBOUND, caller, "", name))


def method_path(name: str) -> bytes:
    return f"/{name}".encode()


class PathNode:
    __slots__ = ("children", "name", "path", "suffix")

    def __init__(self, path: str, suffix: str) -> None:
        self.path = path
        self.suffix = suffix
        self.name = path + suffix if path else ""
        self.children: dict[bytes, PathNode] = {}


class PathStats:
    """Counts inbound HTTP calls by caller and by path without its ids, such as `/orders/*/pay`.

    The methods that write count apart, as in `/orders/* (POST)`, because reads would hide their failures.
    A segment is an id unless it is a short word or a version. The words are kept in a tree. A position that
    has seen PATH_WORDS_MAX words takes further ones for ids too, so user names and titles stop adding to it.
    The series last until the next report. A call that finds no room is not counted here.
    """

    __slots__ = ("_nodes", "_root", "_series", "_sizes", "_write_roots")

    def __init__(self) -> None:
        self._root = PathNode("", "")
        self._write_roots = {method.encode(): PathNode("", f" ({method})") for method in _WRITING_METHODS}
        self._nodes = 0
        self._series: dict[tuple[str, str], Series] = {}  # by caller and name
        self._sizes: Counter[str] = Counter()  # by caller

    def series_for(self, caller: str, method: bytes, path: bytes, is_served: bool) -> Series | None:
        """Returns the series of a request's path.

        `is_served` is False unless the application is known to have this path. A scanner invents such paths,
        so they may fill only half of the tree.
        """
        node: PathNode = self._write_roots.get(method, self._root)
        segments: list[bytes] = path.partition(b"?")[0].split(b"/", PATH_DEPTH_MAX + 1)
        for segment in segments[1 : PATH_DEPTH_MAX + 1]:
            child: PathNode | None = node.children.get(segment)
            if child is None:
                child = self._other_child(node, segment, is_served)
                if child is None:
                    return None
            node = child
        return self.named(caller, node.name) if node.name else None

    def _other_child(self, node: PathNode, segment: bytes, is_served: bool) -> PathNode | None:
        part: int = 1 if is_served else 2
        if _is_word(segment) is None:
            segment = _ID
        elif len(node.children) * part >= PATH_WORDS_MAX:
            if not is_served:
                return None
            segment = _ID
        child: PathNode | None = node.children.get(segment)
        if child is None and self._nodes * part < PATHS_MAX:
            child = PathNode(f"{node.path}/{segment.decode()}", node.suffix)
            node.children[segment] = child
            self._nodes += 1
        return child

    def named(self, caller: str, name: str) -> Series | None:
        series: Series | None = self._series.get((caller, name))
        if series is None and self._sizes[caller] < METHODS_MAX and len(self._series) < PATHS_MAX:
            series = method_series(caller, name)
            self._series[caller, name] = series
            self._sizes[caller] += 1
        return series

    def collect(self, gauges: Gauges) -> list[tuple[Series, int, int]]:
        """Returns (counts since the last report, open calls, waiting calls) for each caller and path."""
        rows = [(series, gauges.open[series], gauges.waiting[series]) for series in self._series.values()]
        self._series = {}
        self._sizes = Counter()
        return rows


InstanceId = tuple[str, str]
"""The id of a target, and the key of one of its instances."""


class ReportCounters:
    """Counters only for reports to the registry. Each report clears them, so the limits are per report."""

    def __init__(self) -> None:
        self.methods = MethodStats()
        self.paths = PathStats()
        self.failed: Counter[InstanceId] = Counter()  # the number of failed attempts per instance
        self.ejections: Counter[InstanceId] = Counter()
        self.refused_hosts: Counter[str] = Counter()

    def count_failure(self, instance: InstanceId, attempts: int = 1) -> None:
        if instance in self.failed or len(self.failed) < INSTANCES_MAX:
            self.failed[instance] += attempts

    def count_ejection(self, instance: InstanceId, times: int = 1) -> None:
        if instance in self.ejections or len(self.ejections) < INSTANCES_MAX:
            self.ejections[instance] += times

    def count_refusal(self, host: str, calls: int = 1) -> None:
        has_room = host in self.refused_hosts or len(self.refused_hosts) < REFUSED_HOSTS_MAX - 1
        self.refused_hosts[host if has_room else OTHER] += calls

    def clear(self) -> None:
        """Resets all counters except `methods` and `paths`, which their `collect` resets."""
        for counter in (self.failed, self.ejections, self.refused_hosts):
            counter.clear()


_STATE_ORDER = tuple(REPORTED.values())


class Gauges:
    """The values at one moment, which `Telemetry.collect_gauges` collects on demand."""

    def __init__(self) -> None:
        self.open: Counter[Series] = Counter()  # calls that are a second old or more
        self.waiting: Counter[Series] = Counter()  # the open calls whose response has not begun
        self.tunnels: Counter[str] = Counter()  # TCP connections and WebSockets to the application, by state
        self.open_waits: Counter[CallLabels] = Counter()  # waits on TCP connections, of a second or more
        self.longest_wait_s: dict[CallLabels, float] = {}  # the age of the oldest of them
        self.states: dict[InstanceId, State] = {}  # only those in REPORTED
        self.unreachable: set[InstanceId] = set()  # the last attempt to connect failed, whatever the state

    def add(self, series: Series, open_calls: int, waiting: int) -> None:
        self.open[series] += open_calls
        self.waiting[series] += waiting

    def add_waits(self, call: CallLabels, count: int, longest_s: float) -> None:
        self.open_waits[call] += count
        self.longest_wait_s[call] = max(longest_s, self.longest_wait_s.get(call, 0.0))

    def add_state(self, instance: InstanceId, code: str) -> None:
        """Records the state that a worker reports for an upstream instance.

        A state that is not in REPORTED is ignored. If workers disagree, the more important state stays.
        """
        if code in REPORTED:
            state = REPORTED[code]
            self.states[instance] = min(state, self.states.get(instance, state), key=_STATE_ORDER.index)

    def states_to_report(self) -> dict[InstanceId, State]:
        """Returns up to INSTANCES_MAX states, with the most important first."""
        kept: list[InstanceId] = []
        for state in _STATE_ORDER:
            found = sorted(
                [instance for instance, instance_state in self.states.items() if instance_state is state]
            )
            kept += found[:BUSY_MAX] if state is State.BUSY else found
        return {instance: self.states[instance] for instance in kept[:INSTANCES_MAX]}


class ConnectionSeries:
    """Counts the connections of one direction. `peer` is "app" or "mesh"."""

    __slots__ = ("closed", "direction", "opened", "peer", "refused")

    def __init__(self, direction: Direction, peer: str) -> None:
        self.direction = direction
        self.peer = peer
        self.opened = 0
        self.closed = 0
        self.refused: dict[str, int] = {}  # reason -> count: handshake, untrusted, abuse, ...

    def count_refusal(self, reason: str) -> None:
        self.refused[reason] = self.refused.get(reason, 0) + 1


class PoolSeries:
    """The metrics of one connection pool. `target` is a target id, or "" for the local application."""

    __slots__ = (
        "connect_failures", "destination", "ejected", "ejections", "failovers", "instances", "overflows",
        "pending", "retries", "retries_over_budget", "target", "unreachable",
    )  # fmt: skip

    def __init__(self, destination: str, target: str) -> None:
        self.destination = destination
        self.target = target
        self.instances = 0  # in the pool now, ejected ones included
        self.ejected = 0  # currently ejected
        self.unreachable = 0  # a peer's instances that are listed as healthy but cannot be dialled
        self.ejections = 0  # cumulative
        self.pending = 0  # requests waiting for a connection
        self.retries = 0
        self.retries_over_budget = 0  # retries that the budget refused
        self.connect_failures = 0
        self.failovers = 0  # requests sent to a fail-over target
        self.overflows: dict[str, int] = {}  # circuit breaker (connections, pending, requests) -> count

    def count_overflow(self, limit: str) -> None:
        self.overflows[limit] = self.overflows.get(limit, 0) + 1


class Telemetry:
    """All metrics of this process. `certificate_not_after` is Unix time, or 0 without a certificate."""

    def __init__(self) -> None:
        self.all_series: dict[CallLabels, Series] = {}
        self.all_waits: dict[CallLabels, Series] = {}
        self.all_counts: dict[CounterSpec, dict[tuple[str, ...], Count]] = {}
        self.all_connections: dict[tuple[Direction, str], ConnectionSeries] = {}
        self.all_pools: dict[tuple[str, str], PoolSeries] = {}
        self.exemplars: dict[CallLabels, dict[int, Exemplar]] = {}  # the last exported span per `le` bucket
        self.recent = ReportCounters()
        self.gauge_sources: list[Callable[[Gauges], None]] = []  # callbacks that fill in a Gauges object
        self.certificate_not_after = 0.0
        self.certificate_renewals = 0
        self.certificate_failures = 0
        self.limits_requests = False  # the configuration has MaxInboundRequests
        self.config_index = 0
        self.config_version = ""
        self.deltas_applied = 0
        self.deltas_refused = 0
        self.registry_connected = False
        self.workers: dict[int, int] = {}  # worker number -> process id
        self.worker_restarts = 0
        self.sees_app_busy: set[object] = set()  # the ports or workers that see the application under load

    def set_app_busy(self, observer: object, is_busy: bool) -> None:
        (self.sees_app_busy.add if is_busy else self.sees_app_busy.discard)(observer)

    def series(
        self, direction: Direction, source: str, destination: str, route: str = "", target: str = ""
    ) -> Series:
        """The counters of calls from service `source` to `destination`; the same object each time."""
        call = CallLabels(direction, source, destination, route, target)
        series = self.all_series.get(call)
        if series is None:
            if len(self.all_series) >= SERIES_MAX:
                call = CallLabels(direction, OTHER, OTHER)
            series = self.all_series.get(call) or self.all_series.setdefault(call, Series(call))
        return series

    def waits(self, call: CallLabels) -> Series:
        """The counters of waits on TCP connections. `call` is that of a series, which bounds them."""
        return self.all_waits.get(call) or self.all_waits.setdefault(call, Series(call))

    def collect_gauges(self) -> Gauges:
        """Collects the current gauges from every open call. As a side effect, updates bytes and waits."""
        gauges = Gauges()
        for add_to in self.gauge_sources:
            add_to(gauges)
        return gauges

    def count(self, event: CounterSpec, *labels: str) -> Count:
        """The counter of `event` with these values of its labels; the same object each time."""
        assert len(labels) == len(event.labels), event.name
        counts = self.all_counts.setdefault(event, {})
        counter = counts.get(labels)
        if counter is None:
            if len(counts) >= COUNTS_MAX:
                labels = (OTHER,) * len(labels)
            counter = counts.get(labels) or counts.setdefault(labels, Count(labels))
        return counter

    def connections(self, direction: Direction, peer: str) -> ConnectionSeries:
        key = (direction, peer)
        return self.all_connections.get(key) or self.all_connections.setdefault(key, ConnectionSeries(*key))

    def pool(self, destination: str, target: str = "") -> PoolSeries:
        key = (destination, target)
        return self.all_pools.get(key) or self.all_pools.setdefault(key, PoolSeries(*key))

    def remove_pool(self, series: PoolSeries) -> None:
        self.all_pools.pop((series.destination, series.target), None)
