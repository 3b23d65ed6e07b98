"""Call counters (`Tally`), and the keys that they are counted under (`Edge` and `Part`)."""

from bisect import bisect_left
from collections.abc import Hashable, Iterable, Sequence
from itertools import zip_longest
from typing import Any, NamedTuple, Self

from weft.kernel.outcomes import CLIENT_ERRORS, NO_GRPC_STATUS
from weft.protocol.instance_states import REPORTED, State
from weft.telemetry.histogram import (
    FINE_BOUNDS_S,
    FINE_BUCKETS,
    fine_quantiles_s,
)

from .packed import Packing

FINE = Packing("I", FINE_BUCKETS)

Row = tuple[Any, ...]
"""The counters of a Tally as an immutable tuple. A row of successful calls lacks the zeroes at its end."""
_ZEROES = (0,) * 17

PERMISSION_DENIED = 7
RESOURCE_EXHAUSTED = 8
UNAUTHENTICATED = 16


def may_be_denied(status_class: int, grpc_status: int) -> bool:
    """Whether a denial by an intention could have produced this status."""
    return grpc_status == PERMISSION_DENIED or (status_class, grpc_status) == (CLIENT_ERRORS, NO_GRPC_STATUS)


def may_be_refused(status_class: int, grpc_status: int) -> bool:
    """Whether this status could be a sidecar's refusal that does not count as a failure."""
    return may_be_denied(status_class, grpc_status) or grpc_status in (RESOURCE_EXHAUSTED, UNAUTHENTICATED)


def status_bit(grpc_status: int) -> int:
    """Returns the bit of a gRPC status in `Tally.statuses`. NO_GRPC_STATUS stands for an HTTP 4xx."""
    return 1 << grpc_status - NO_GRPC_STATUS


class Edge(NamedTuple):
    """Identifies calls between two services. The called side counts `inbound` edges, and knows no routes.

    `target` is the id of the instances that a route ended at: `v2.orders.default.default.dc1`. An inbound
    edge has a target only for a canary's instances. `reporter` is the instance that counted the calls. It is
    set only if a canary or an experiment depends on them (`reporter.py`).
    """

    inbound: bool
    source: str
    destination: str
    route: str = ""
    target: str = ""
    reporter: str = ""

    @property
    def without_reporter(self) -> Edge:
        if self.inbound:
            return Edge(True, self.source, self.destination) if self.target or self.reporter else self
        return self._replace(reporter="") if self.reporter else self

    @property
    def group(self) -> Hashable:
        """The key for stall detection. If one call with this key is answered, the others are not stalled."""
        return self[:3]


PART_KINDS = (
    "instance", "method", "trouble", "host", "unreachable", "fault", "forbidden-in", "forbidden-out", "wait",
    "long-wait",
)  # fmt: skip
INSTANCE, METHOD, TROUBLE, HOST, UNREACHABLE, FAULT, FORBIDDEN_IN, FORBIDDEN_OUT, WAIT, LONG_WAIT = PART_KINDS
QUEUE = "queue"
STATE_KINDS = {f"state:{code}": state for code, state in REPORTED.items()}
CHECK_FAILED = f"state:{State.CHECK_FAILED}"


class Part(NamedTuple):
    """The key for counters per instance, method or host. Counters per pair of services use `Edge`.

    INSTANCE and METHOD count the calls that `service` received. TROUBLE is the callers' view of one instance:
    `failed` attempts, `ejections`, and in `open` the number of callers that eject it now. HOST counts the
    calls of `service` that the egress rules refused. UNREACHABLE has in `open` the number of sidecars of
    `service` that cannot connect to an instance. Each of the STATE_KINDS has in `open` the number of sidecars
    of `source` that see an instance of `service` in that state. QUEUE has in `open` the number of calls from
    `source` that wait for a request slot at an instance of `service`. FAULT counts the requests that a fault
    hit. FORBIDDEN_IN and FORBIDDEN_OUT count the calls from `name` to `service` that succeeded although the
    intentions forbid them, as the called side and the caller report them.

    WAIT counts the waits on the TCP connections from `name` to `service`, as if they were calls. LONG_WAIT
    has milliseconds: in `ended` those spent in long waits, and in `open` the age of the oldest open wait.
    """

    kind: str
    service: str
    name: str  # instance key, method or path, host:port, fault, or calling service
    source: str = ""

    @property
    def group(self) -> Hashable:
        return self[:2] if self.kind == METHOD else self


Key = Edge | Part


class Tally:
    """Mutable call counters. `fine` and `reasons` each pack many counters into one int.

    `fine` is the latency histogram. An ended call counts in at most one of `failed`, `unanswered`, `refused`
    and `client_errors`. `unanswered` includes `given_up`. An `abandoned` call is in none of them: its
    caller cancelled it after the response had begun, as with a stream.

    `open` and `waiting` calls had not ended when the sidecar reported, so each report counts them again.
    `gauges.py` tracks their current number, and how many of the waiting calls are `stalled`. `queued` calls
    wait for a request slot at an instance now. `handed_back` counts the attempts that a full instance
    returned to the caller; they are in no other counter. `statuses` has the `status_bit` of each gRPC error
    and 4xx answer. It serves only the text of messages, and a `Row` omits it.
    """

    __slots__ = (
        "abandoned", "client_errors", "ejections", "ended", "failed", "failed_mirrors", "fine", "given_up",
        "handed_back", "injected", "open", "queued", "reasons", "redirected", "refused",
        "refused_connections", "request_bytes", "response_bytes", "retries", "stalled", "statuses", "sum_s",
        "unanswered", "waiting",
    )  # fmt: skip

    def __init__(
        self,
        ended: int = 0,
        failed: int = 0,
        fine: int = 0,
        sum_s: float = 0.0,
        injected: int = 0,
        unanswered: int = 0,
    ) -> None:
        """Starts with the given counts, and 0 in all other counters.

        `injected` counts the failed calls that an experiment caused.
        """
        self.ended = ended
        self.failed = failed
        self.sum_s = sum_s
        self.injected = injected
        self.unanswered = unanswered
        self.fine = fine
        self.refused = 0
        self.reasons = 0
        self.given_up = 0
        self.client_errors = 0
        self.request_bytes = 0
        self.response_bytes = 0
        self.retries = 0
        self.failed_mirrors = 0
        self.ejections = 0
        self.open = 0
        self.waiting = 0
        self.stalled = 0
        self.redirected = 0
        self.abandoned = 0
        self.refused_connections = 0
        self.queued = 0
        self.handed_back = 0
        self.statuses = 0

    def add(self, other: Tally) -> None:
        self.ended += other.ended
        self.failed += other.failed
        self.fine += other.fine
        self.refused += other.refused
        self.reasons += other.reasons
        self.sum_s += other.sum_s
        self.injected += other.injected
        self.unanswered += other.unanswered
        self.given_up += other.given_up
        self.client_errors += other.client_errors
        self.request_bytes += other.request_bytes
        self.response_bytes += other.response_bytes
        self.retries += other.retries
        self.failed_mirrors += other.failed_mirrors
        self.ejections += other.ejections
        self.redirected += other.redirected
        self.abandoned += other.abandoned
        self.refused_connections += other.refused_connections
        self.handed_back += other.handed_back
        self.queued += other.queued
        self.open += other.open
        self.waiting += other.waiting
        self.stalled += other.stalled
        self.statuses |= other.statuses

    @classmethod
    def merge(cls, tallies: Iterable[Tally]) -> Self:
        total = cls()
        for tally in tallies:
            total.add(tally)
        return total

    @property
    def row(self) -> Row:
        usual = self.ended, self.sum_s, self.fine
        rare = (self.failed, self.refused, self.injected, self.unanswered, self.given_up, self.client_errors,
                self.waiting, self.request_bytes, self.response_bytes, self.retries, self.failed_mirrors,
                self.ejections, self.redirected, self.refused_connections, self.handed_back,
                self.reasons, self.abandoned)  # fmt: skip
        return usual if rare == _ZEROES else usual + rare

    @classmethod
    def from_rows(cls, rows: Sequence[Row]) -> Self:
        """Sums the rows. `rows` must not be empty."""
        total: Row = rows[0] if len(rows) == 1 else tuple(map(sum, zip_longest(*rows, fillvalue=0)))
        tally = cls.__new__(cls)
        tally.ended, tally.sum_s, tally.fine = total[:3]
        (tally.failed, tally.refused, tally.injected, tally.unanswered, tally.given_up, tally.client_errors,
         tally.waiting, tally.request_bytes, tally.response_bytes, tally.retries, tally.failed_mirrors,
         tally.ejections, tally.redirected, tally.refused_connections, tally.handed_back,
         tally.reasons, tally.abandoned) = total[3:] or _ZEROES  # fmt: skip
        tally.open = 0
        tally.stalled = 0
        tally.queued = 0
        tally.statuses = 0
        return tally

    @property
    def bad(self) -> int:
        """The calls that failed or timed out, or that their caller gave up."""
        return self.failed + self.given_up

    @property
    def cancelled(self) -> int:
        """The calls that were cancelled before any response, but too early to count as given up."""
        return self.unanswered - self.given_up

    @property
    def has_activity(self) -> bool:
        """Whether the tally shows any activity. Idle open calls whose response has begun do not count."""
        return bool(
            self.ended or self.waiting or self.request_bytes or self.response_bytes or self.retries
            or self.failed_mirrors or self.ejections or self.refused_connections or self.handed_back
        )  # fmt: skip

    @property
    def is_admitted(self) -> bool:
        """Whether the sidecar let any of the calls through."""
        return self.open > 0 or self.ended > self.refused

    def count_as_refused(self, calls: int) -> None:
        """Sets the number of refused calls to `calls`, and takes the added ones out of `client_errors`.

        They had been counted as client errors by their status.
        """
        self.client_errors = max(0, self.client_errors + self.refused - calls)
        self.refused = calls

    def count_slower_than(self, limit_s: float) -> int:
        """Counts the calls in the buckets that lie entirely above `limit_s`."""
        return sum(FINE.unpack(self.fine)[bisect_left(FINE_BOUNDS_S, limit_s) + 1 :])

    def quantile_s(self, share: float) -> float:
        return self.quantiles_s(share)[0]

    def quantiles_s(self, *shares: float) -> list[float]:
        first, fine = FINE.trim(self.fine)
        return fine_quantiles_s(first, FINE.unpack(fine), shares) if fine else [0.0] * len(shares)
