"""Counts calls by operation, which is a gRPC method, a route of a service-router, or a path without its ids.

The called side counts methods and paths, and callers count routes. Times are monotonic seconds.
"""

from collections import Counter
from typing import NamedTuple

from .calls import NO_CALLS, Calls
from .gauges import LATE_S
from .report_interval import PERIODS_S
from .sample import WITNESSES_MAX
from .tally import METHOD, Edge, Tally

ROUTE = "route"
PATH = "path"
UNNAMED = frozenset(("", "default", "other"))  # these stand for any mix of calls
CALLER_OPERATIONS_MAX = 500  # the names that one caller can add to a meter
OPERATIONS_MAX = 5000  # for all callers together
HUNG_S = 15.0  # an operation hangs if a sidecar has had calls of it waiting for this long


class Operation(NamedTuple):
    kind: str  # METHOD, ROUTE or PATH
    name: str

    def __str__(self) -> str:
        return f"{self.kind} {self.name}"

    @classmethod
    def parse(cls, text: str) -> Operation:
        return cls(*text.split(" ", 1))


class _Waiting(NamedTuple):
    calls: int
    since_s: float
    reported_s: float


class OperationMeter:
    """Sums calls by operation, for one version of a service or one caller-service pair.

    Successes before `settled_s` may date from before a change, and must not hide that an operation has died.
    """

    def __init__(self, settled_s: float) -> None:
        self._settled_s = settled_s
        self._ended: dict[Operation, Calls] = {}  # `waiting` sums those of all reports
        self.statuses: dict[Operation, int] = {}  # as in `Tally.statuses`
        self._waiting: dict[Edge, _Waiting] = {}
        self._added = Counter[str]()  # by caller

    def add(self, now_s: float, edge: Edge, tally: Tally) -> None:
        """Counts a tally under its operation, the edge's `route`. For an inbound edge, that is the method."""
        if edge.route in UNNAMED or not edge.reporter:
            return
        calls = Calls.from_tally(tally)._replace(waiting=tally.waiting)
        if now_s < self._settled_s and calls.successes:
            return
        operation = _operation_of(edge)
        if operation not in self._ended:
            if self._added[edge.source] >= CALLER_OPERATIONS_MAX or len(self._ended) >= OPERATIONS_MAX:
                return
            self._added[edge.source] += 1
        self._ended[operation] = self._ended.get(operation, NO_CALLS).plus(calls)
        self.statuses[operation] = self.statuses.get(operation, 0) | tally.statuses
        before = self._waiting.pop(edge, None)
        if tally.waiting and len(self._waiting) < WITNESSES_MAX:
            self._waiting[edge] = _Waiting(tally.waiting, before.since_s if before else now_s, now_s)

    def calls(self, now_s: float) -> dict[Operation, Calls]:
        calls = dict(self._ended)
        for edge, wait in list(self._waiting.items()):
            if now_s - wait.reported_s > PERIODS_S[-1] + LATE_S:
                del self._waiting[edge]
            elif wait.reported_s - wait.since_s >= HUNG_S:
                operation = _operation_of(edge)
                calls[operation] = calls[operation].plus(Calls(hung=wait.calls))
        return calls


def _operation_of(edge: Edge) -> Operation:
    return called_operation(edge.route) if edge.inbound else Operation(ROUTE, edge.route)


def is_path(name: str) -> bool:
    """Whether a name that the called side reports is that of a path. Paths travel with the gRPC methods."""
    return name.startswith("/")


def called_operation(name: str) -> Operation:
    return Operation(PATH if is_path(name) else METHOD, name)
