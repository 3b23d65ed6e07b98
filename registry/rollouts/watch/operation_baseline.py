"""What each gRPC method and named route looked like before a watched change.

The leader takes this from its own measurements when the watch begins. A later leader does not have it,
and compares each of them with the baseline of its whole edge, which is in the log.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple

from weft.kernel.steps import Steps

from ...catalog.state import State
from ...catalog.tables.changes import CHANGES, REVISIONS
from ...changes.scope import chain_of
from ...config_entries.kinds import decode_entry
from ...config_entries.routing import ServiceRouter
from ...measurements.calls import NO_CALLS, Calls
from ...measurements.flows import Pair
from ...measurements.operations import ROUTE, UNNAMED, Operation, called_operation
from ...measurements.tally import METHOD, Edge, Key, Part, Row, Tally
from ...measurements.window import Span
from ..judge.compare import usual_calls
from .baseline import SLICE_S, calls_with_refusals, undone_ages_s

_ALL_CALLERS = ""
_WHOLE_EDGE = Operation("", "")


class EarlierReports(NamedTuple):
    """The proxies' traffic reports from the minute before a change.

    `until_s` is the monotonic time at which the span ends. `last` holds each key's last row with its time
    (`LastCalls.rows`).
    """

    until_s: float
    spans: tuple[Span[Edge], Span[Part]]
    last: Mapping[Key, tuple[float, Row]]


class EarlierCalls(NamedTuple):
    whole: Calls
    operations: Mapping[Operation, Calls]


class OperationBaseline:
    """Routes are counted for each caller-service pair, and methods for all callers together."""

    def __init__(self, number: int, services: Collection[str], reports: EarlierReports) -> None:
        self._number = number
        self._services = services
        self._unread: EarlierReports | None = reports
        self._calls = defaultdict[Pair, dict[Operation, Calls]](dict)

    def load(self, state: State) -> Steps[None]:
        """Sums the earlier reports, without those of a change that was undone. Only the first call works."""
        reports = self._unread
        self._unread = None
        if reports is None:
            return
        change = state[CHANGES].get((self._number,))
        undone = undone_ages_s(state, change.time_ms) if change else set()
        rows = defaultdict[Key, tuple[list[Row], list[Row]]](lambda: ([], []))  # the earlier and the latest
        for reported in reports.spans:
            for moments in reported.moments(self._is_wanted):
                for key, at_s, row, _ in moments:
                    if (age_s := int(reports.until_s - at_s)) not in undone:
                        rows[key][age_s < SLICE_S].append(row)
                yield
        for key, (at_s, row) in reports.last.items():
            if key not in rows and int(reports.until_s - at_s) not in undone:
                rows[key][0].append(row)
            yield
        new_routes = set(_new_routes(state, self._number))
        for key, spans in rows.items():
            for pair, operation in _names(key):
                if pair[1] in self._services and operation not in new_routes:
                    earlier, latest = (
                        calls_with_refusals(Tally.from_rows(span)) if span else NO_CALLS for span in spans
                    )
                    usual = earlier.plus(latest) if operation == _WHOLE_EDGE else usual_calls(earlier, latest)
                    self._calls[pair][operation] = usual.plus(self._calls[pair].get(operation, NO_CALLS))
            yield

    def _is_wanted(self, key: Key) -> bool:
        return (key.service if isinstance(key, Part) else key.destination) in self._services

    def of_edge(self, state: State, pair: Pair) -> EarlierCalls:
        operations = dict(self._calls[pair])
        for service in {pair[1], *chain_of(state, pair[1]).services}:
            for operation, calls in self._calls[_ALL_CALLERS, service].items():
                operations[operation] = calls.plus(operations.get(operation, NO_CALLS))
        return EarlierCalls(operations.pop(_WHOLE_EDGE, NO_CALLS), operations)


def _names(key: Key) -> Iterator[tuple[Pair, Operation]]:
    if isinstance(key, Part):
        if key.kind == METHOD and key.name not in UNNAMED:
            yield (_ALL_CALLERS, key.service), called_operation(key.name)
    elif not key.inbound:
        yield (key.source, key.destination), _WHOLE_EDGE
        if key.route not in UNNAMED:
            yield (key.source, key.destination), Operation(ROUTE, key.route)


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
