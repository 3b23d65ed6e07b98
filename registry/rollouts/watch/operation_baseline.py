"""What each gRPC method and named route looked like before a watched change.

The leader takes this from its own measurements when the watch begins. A later leader does not have it,
and compares each of them with the baseline of its whole edge, which is in the log.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from ...catalog.state import State
from ...catalog.tables.changes import CHANGES, REVISIONS
from ...changes.scope import chain_of
from ...config_entries.kinds import decode_entry
from ...config_entries.routing import ServiceRouter
from ...measurements.evidence import Share
from ...measurements.flows import Pair, Steps
from ...measurements.harm import Row
from ...measurements.operations import (
    NO_CALLS,
    ROUTE,
    UNNAMED,
    ByOperation,
    Operation,
    Outcomes,
    add_latency,
    called_operation,
    merge,
)
from ...measurements.tally import METHOD, Edge, Key, Part, Tally
from ...measurements.tally import Row as Counters
from ...measurements.window import Batch
from ..judge.comparison import LIKELY, Comparison
from .baseline import RECOVERY_S

MOMENT_S = 10  # the span in which to look for an outage that began just before the change
_ALL_CALLERS = ""
WHOLE_EDGE = Operation("", "")


class EarlierReports(NamedTuple):
    """The proxies' traffic reports from the `span_s` seconds before a change, newest first.

    `until_s` is the monotonic time at which the span ends. `last` holds each key's last row with its time
    (`LastCalls.rows`).
    """

    until_s: float
    span_s: float
    batches: Sequence[Batch[Edge] | Batch[Part]]
    last: Mapping[Key, tuple[float, Counters]]


class EdgeOperations(NamedTuple):
    """The earlier calls of one edge's operations. `scale` is the watched time over the time of `calls`."""

    calls: ByOperation
    moment: ByOperation  # the last MOMENT_S
    newest: ByOperation  # one report each
    latency: Mapping[Operation, Row]  # WHOLE_EDGE has that of all calls
    new_routes: Collection[Operation]  # these names now stand for other requests
    scale: float
    is_lost: bool

    def was_failing(self, operation: Operation, kind: str) -> bool:
        """Whether the operation had begun to fail just before the change."""
        spans = (span.get(operation, NO_CALLS) for span in (self.calls, self.moment, self.newest))
        minute, moment, newest = spans
        recent = Share(moment.bad(kind), sum(moment))
        comparison = Comparison(recent, Share(minute.bad(kind), sum(minute)).without(recent))
        return newest.bad(kind) > newest.good or comparison.surprise > LIKELY


class OperationBaseline:
    """The call outcomes of each gRPC method and named route before a monitored config change.

    Routes are counted for each caller-service pair, and methods for all callers together.
    """

    def __init__(self, number: int, services: Collection[str], reports: EarlierReports | None) -> None:
        self._is_lost = reports is None
        self._span_s = max(1.0, reports.span_s if reports else 0)
        self._number = number
        self._services = services
        self._unread = reports
        self._calls = defaultdict[Pair, dict[Operation, Outcomes]](dict)
        self._moment = defaultdict[Pair, dict[Operation, Outcomes]](dict)
        self._newest = defaultdict[Pair, dict[Operation, Outcomes]](dict)  # one report each
        self._latency = defaultdict[Pair, dict[Operation, Row]](dict)
        self._new_routes: set[Operation] = set()

    def load(self, state: State) -> Steps[None]:
        """Sums the earlier traffic reports into the baseline. Only the first call does anything.

        It leaves out the reports from the time of a change that has been undone.
        """
        reports, self._unread = self._unread, None
        if reports is None:
            return
        self._new_routes = set(_new_routes(state, self._number))
        undone = list(_undone_ages_s(state, self._number))

        def is_clean(at_s: float) -> bool:
            return not any(first <= reports.until_s - at_s <= last for first, last in undone)

        seen = set[Key]()
        for at_s, keys, rows in reports.batches:
            if is_clean(at_s):
                seen.update(keys)
                for at, row in enumerate(rows):
                    self._add(keys[at], row, reports.until_s - at_s)
            yield
        for key, (at_s, row) in reports.last.items():
            if key not in seen and is_clean(at_s):
                self._add(key, row, reports.until_s - at_s)
            yield

    def _add(self, key: Key, row: Counters, age_s: float) -> None:
        if isinstance(key, Edge):
            pair = (key.source, key.destination)
            kind = ROUTE
            name = key.route
        else:
            pair = (_ALL_CALLERS, key.service)
            kind = key.kind
            name = key.name
        if pair[1] not in self._services or kind not in (METHOD, ROUTE):
            return
        tally = Tally.from_rows([row])
        if isinstance(key, Edge) and not key.inbound:
            add_latency(self._latency[pair], WHOLE_EDGE, tally)
        if name not in UNNAMED:
            operation = called_operation(name) if kind == METHOD else Operation(kind, name)
            add_latency(self._latency[pair], operation, tally)
            tally.count_as_refused(0)
            outcomes = Outcomes.from_tally(tally).with_waiting(tally.waiting)
            self._newest[pair].setdefault(operation, outcomes)
            spans = (self._calls, self._moment) if age_s <= MOMENT_S else (self._calls,)
            for span in spans:
                span[pair][operation] = span[pair].get(operation, NO_CALLS).plus(outcomes)

    def of_edge(self, state: State, pair: Pair, watched_s: float) -> EdgeOperations:
        services = {pair[1], *chain_of(state, pair[1]).services}

        def select(span: Mapping[Pair, ByOperation]) -> ByOperation:
            calls = merge(span[pair], *(span[_ALL_CALLERS, service] for service in services))
            return {operation: calls[operation] for operation in calls.keys() - self._new_routes}

        calls, moment, newest = map(select, (self._calls, self._moment, self._newest))
        owners = pair, *((_ALL_CALLERS, service) for service in services)
        latency = {
            operation: histogram
            for owner in owners
            for operation, histogram in self._latency[owner].items()
            if operation not in self._new_routes
        }
        return EdgeOperations(
            calls, moment, newest, latency, self._new_routes, watched_s / self._span_s, self._is_lost
        )


def _new_routes(state: State, number: int) -> Iterator[Operation]:
    """Yields the service-router routes that may match other requests after config change `number`.

    A route's name holds its position, and its requests depend on the routes before it.
    """
    for revision in state[REVISIONS].prefix((number,)):
        if revision.kind == ServiceRouter.KIND:
            old = _matches(revision.before)
            new = _matches(revision.after)
            moved = (at for at in range(len(new)) if old[: at + 1] != new[: at + 1])
            yield from (Operation(ROUTE, f"{revision.name}/{at}") for at in moved)


def _matches(body: bytes) -> list[object]:
    entry = decode_entry(body) if body else None
    return [route.match for route in entry.routes] if isinstance(entry, ServiceRouter) else []


def _undone_ages_s(state: State, number: int) -> Iterator[tuple[float, float]]:
    """Yields the time span in which each rolled-back change may have affected the traffic reports.

    A span is (end, start), in seconds before the change `number`.
    """
    watched = state[CHANGES].get((number,))
    for undo in state[CHANGES].values():
        if watched and undo.undoes and (change := state[CHANGES].get((undo.undoes,))):
            first, last = ((watched.time_ms - event.time_ms) / 1000 for event in (undo, change))
            yield first - RECOVERY_S, last + 1
