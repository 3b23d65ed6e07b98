"""Calls added up: how many ended, how many of them failed, how long they took."""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import zip_longest
from typing import Any, NamedTuple, Self

from weft.kernel.grpc_status import FAILED
from weft.kernel.histogram import BOUNDS_S, FINE_BUCKETS, coarsened, fine_quantiles_s, quantile_s

from .packed import Packing

BUCKETS = len(BOUNDS_S) + 1
COARSE, FINE = Packing("Q", BUCKETS), Packing("I", FINE_BUCKETS)

Row = tuple[Any, ...]
"""A tally's numbers, frozen."""

NO_GRPC_STATUS, CANCELLED, PERMISSION_DENIED, RESOURCE_EXHAUSTED, UNAUTHENTICATED = -1, 1, 7, 8, 16
NO_STATUS_CLASS, CLIENT_ERRORS, SERVER_ERRORS = 0, 4, 5


def is_failed(status_class: int, grpc_status: int) -> bool:
    """Whether the called side failed such calls. One that its caller gave up did not fail."""
    if grpc_status != NO_GRPC_STATUS:
        return grpc_status in FAILED
    return status_class in (NO_STATUS_CLASS, SERVER_ERRORS)  # without any status: cut off


def is_unanswered(status_class: int, grpc_status: int) -> bool:
    """Whether the caller gave such calls up before there was an answer: they say neither good nor bad."""
    return status_class == NO_STATUS_CLASS and grpc_status == CANCELLED


def may_be_denied(status_class: int, grpc_status: int) -> bool:
    """Whether such calls may have ended as those that intentions deny."""
    return grpc_status == PERMISSION_DENIED or (status_class, grpc_status) == (CLIENT_ERRORS, NO_GRPC_STATUS)


def may_be_refused(status_class: int, grpc_status: int) -> bool:
    """Whether such calls may have ended as those that a sidecar refuses, without counting as failed."""
    return may_be_denied(status_class, grpc_status) or grpc_status in (RESOURCE_EXHAUSTED, UNAUTHENTICATED)


class Edge(NamedTuple):
    """Whose calls. `inbound` is as the called side counted them, which does not know routes.

    `target` is the id of the set of instances that a route ended at: `v2.orders.default.default.dc1`. Of
    inbound calls it is said for instances that a canary is about. `reporter` is the instance whose sidecar
    counted them, said where something is decided by them (`reporter.py`).
    """

    inbound: bool
    source: str
    destination: str
    route: str = ""
    target: str = ""
    reporter: str = ""

    @property
    def shown(self) -> "Edge":
        """Whoever counted it."""
        if self.inbound:
            return Edge(True, self.source, self.destination) if self.target or self.reporter else self
        return self._replace(reporter="") if self.reporter else self


class Tally:
    """Mutable. `coarse`, `fine` and `reasons` are packed counters.

    A call is timed in `fine`, or in `coarse` if an older sidecar or server reported it. `refused` calls are
    neither failed nor unanswered.
    """

    __slots__ = ("coarse", "ended", "failed", "fine", "injected", "reasons", "refused", "sum_s", "unanswered")

    def __init__(
        self,
        ended: int = 0,
        failed: int = 0,
        buckets: Sequence[int] = (),
        sum_s: float = 0.0,
        injected: int = 0,
        unanswered: int = 0,
    ) -> None:
        """`injected` of the failed were made to fail, by an experiment. `unanswered` of those that did not
        fail were given up."""
        self.ended = ended
        self.failed = failed
        self.coarse = COARSE.pack(buckets) if buckets else 0
        self.sum_s = sum_s
        self.injected = injected
        self.unanswered = unanswered
        self.fine = self.refused = self.reasons = 0

    def add(self, other: "Tally") -> None:
        self.ended += other.ended
        self.failed += other.failed
        self.coarse += other.coarse
        self.fine += other.fine
        self.refused += other.refused
        self.reasons += other.reasons
        self.sum_s += other.sum_s
        self.injected += other.injected
        self.unanswered += other.unanswered

    @classmethod
    def of(cls, tallies: Iterable["Tally"]) -> Self:
        """All of them together."""
        made = cls()
        for tally in tallies:
            made.add(tally)
        return made

    @property
    def row(self) -> Row:
        return (self.ended, self.failed, self.refused, self.injected, self.unanswered,
                self.sum_s, self.coarse, self.fine, self.reasons)  # fmt: skip

    @classmethod
    def of_rows(cls, rows: Sequence[Row]) -> Self:
        """All of them together; there is at least one."""
        total: Iterable[Any] = rows[0] if len(rows) == 1 else map(sum, zip(*rows, strict=True))
        made = cls.__new__(cls)
        (made.ended, made.failed, made.refused, made.injected, made.unanswered,
         made.sum_s, made.coarse, made.fine, made.reasons) = total  # fmt: skip
        return made

    @property
    def buckets(self) -> list[int]:
        """All calls by BOUNDS_S."""
        both = zip_longest(coarsened(FINE.unpack(self.fine)), COARSE.unpack(self.coarse), fillvalue=0)
        return [one + other for one, other in both]

    @property
    def error_rate(self) -> float:
        """Share of the ended calls that failed, 0 to 1."""
        return self.failed / self.ended if self.ended else 0.0

    def surely_slower(self, limit_s: float) -> int:
        """How many calls took longer than `limit_s`, of those that the histogram can tell it of."""
        return sum(self.buckets[bisect_left(BOUNDS_S, limit_s) + 1 :])

    def quantile_s(self, share: float) -> float:
        """How long at most the fastest `share` of the calls took, in seconds."""
        return self.quantiles_s(share)[0]

    def quantiles_s(self, *shares: float) -> list[float]:
        first, fine = FINE.trim(self.fine)
        if fine and not self.coarse:
            return fine_quantiles_s(first, FINE.unpack(fine), shares)
        buckets = self.buckets
        return [quantile_s(buckets, share) for share in shares]
