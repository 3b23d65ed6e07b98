"""Counts of calls by how they ended, and the kinds of bad calls that can cause a rollback. Sans-IO."""

import math
from bisect import bisect_left
from collections.abc import Iterable, Mapping
from itertools import pairwise
from operator import add, sub
from typing import NamedTuple

from weft.kernel.outcomes import UNANSWERED_SHARE_MAX
from weft.protocol.findings import Kind
from weft.telemetry.histogram import FINE_BOUNDS_S, FINE_BUCKETS

from .tally import FINE, Tally

UNANSWERED_MIN = 5  # quick cancellations count as given up only if there are at least this many
_FINE_SUM = (1 << FINE.bits) - 1  # a histogram packed into one int, modulo this, is the sum of its buckets
_FINE_MIDDLES_S = [(low * high) ** 0.5 for low, high in pairwise(FINE_BOUNDS_S)]


class Share(NamedTuple):
    bad: int = 0
    calls: int = 0

    @property
    def good(self) -> int:
        return self.calls - self.bad

    @property
    def value(self) -> float:
        return self.bad / max(1, self.calls)


class Measure(NamedTuple):
    """A kind of bad call. `field` is the one of `Calls` that counts it.

    Its share may exceed the old one by `margin`, or else be at most `limit`. Calls that have not ended have
    no share. They are compared with their `usual` number, which counts as at least `margin`.
    """

    field: str
    kind: Kind
    margin: float = 0.0
    limit: float | None = None
    slow_above_s: float = 0.0
    usual: float = 0.0


FAILED = Measure("failed", Kind.FAILED, 0.005)
REJECTED = Measure("rejected", Kind.REJECTED, 0.02)
CANCELLED = Measure("cancelled", Kind.UNANSWERED, 0.01)
ABANDONED = Measure("abandoned", Kind.ABANDONED, 0.01)
REDIRECTED = Measure("redirected", Kind.REDIRECTED, 0.5)  # wide, because a 304 counts too
SLOW = Measure("fine", Kind.SLOW, 0.01)
HUNG = Measure("hung", Kind.WAITING, 0.1)
WAITING = Measure("waiting", Kind.WAITING, 0.1)
OPEN = Measure("open", Kind.OPEN, 5)
SENT = Measure("ended", Kind.UNDELIVERED, 0.02)  # to count those that did not arrive
MISSING = Measure("successes", Kind.MISSING, 0.25)


class Calls(NamedTuple):
    """Counts of calls by how they ended. Those that a sidecar refused never reached the application."""

    ended: int = 0  # without the refused ones
    failed: int = 0  # with the calls that timed out, or that their caller gave up
    rejected: int = 0  # a 4xx, or a gRPC status that blames the request
    cancelled: int = 0  # before any response, but too early to count as given up
    redirected: int = 0
    abandoned: int = 0  # cancelled after the response had begun: a stream, or one that has stalled
    response_bytes: int = 0
    fine: int = 0  # the latency histogram, as in `Tally`
    open: int = 0  # these have not ended, and include `waiting`
    waiting: int = 0  # these have had no answer for a second, and include `hung`
    hung: int = 0

    @classmethod
    def from_tally(cls, tally: Tally) -> Calls:
        """Leaves out the calls that have not ended, because each report counts those again."""
        counts = tally.ended - tally.refused, tally.bad, tally.client_errors, tally.cancelled
        return cls(*counts, tally.redirected, tally.abandoned, tally.response_bytes, tally.fine)

    @classmethod
    def total(cls, parts: Iterable[Calls]) -> Calls:
        return cls._make(map(sum, zip(NO_CALLS, *parts, strict=True)))

    def plus(self, other: Calls) -> Calls:
        return Calls._make(map(add, self, other, strict=False))

    def without(self, part: Calls) -> Calls:
        return Calls._make(map(sub, self, part, strict=False))

    @property
    def successes(self) -> int:
        return max(0, self.ended - self.failed - self.rejected - self.cancelled)

    def share(self, measure: Measure) -> Share:
        """A cancelled call might have failed or not, so it is left out of those shares."""
        if measure.kind is Kind.SLOW:
            shift = (bisect_left(_FINE_MIDDLES_S, measure.slow_above_s) + 1) * FINE.bits  # at most 5 % off
            return Share(min(self.ended, (self.fine >> shift) % _FINE_SUM), self.ended)
        unknown = self.cancelled if measure.kind in (Kind.FAILED, Kind.REJECTED) else 0
        return Share(getattr(self, measure.field), self.ended - unknown)

    def quantile_s(self, share: float) -> float:
        return Tally(fine=self.fine).quantile_s(share)

    def with_quantiles(self, quantiles_s: Mapping[float, float]) -> Calls:
        """Returns these calls with a histogram that has the stored quantiles. The rest is slower than any."""
        buckets = [0] * FINE_BUCKETS
        for share, seconds in (*sorted(quantiles_s.items()), (1, math.inf)):
            rank = math.ceil(min(self.ended, _FINE_SUM - 1) * share)
            buckets[bisect_left(FINE_BOUNDS_S, seconds)] += rank - sum(buckets)
        return self._replace(fine=FINE.pack(buckets))

    def worst(self, count: int) -> Calls:
        """Returns the worst that `count` of these calls may have been, by each measure."""
        count = min(count, self.ended)
        buckets = list(FINE.unpack(self.fine))
        room = count
        for at in reversed(range(len(buckets))):
            buckets[at] = min(buckets[at], room)
            room -= buckets[at]
        failed = min(count, self.failed)
        rejected = min(count, self.rejected)
        return Calls(count, failed, rejected, fine=FINE.pack(buckets), waiting=self.waiting)


NO_CALLS = Calls()


def add_by_key[K](earlier: Mapping[K, Calls], later: Mapping[K, Calls]) -> dict[K, Calls]:
    """The calls that had not ended earlier are left out, because `later` counts them again."""
    total = {key: calls._replace(open=0, waiting=0, hung=0) for key, calls in earlier.items()}
    return total | {key: calls.plus(total.get(key, NO_CALLS)) for key, calls in later.items()}


class Slowdown(NamedTuple):
    """A call counts as slower if it takes both `factor` times as long as before, and `margin_s` longer."""

    factor: float
    margin_s: float

    def above_s(self, old_s: float) -> float:
        return max(old_s * self.factor, old_s + self.margin_s)


SLOWER = Slowdown(1.5, 0.005)  # for canaries and strict watches
FAR_SLOWER = Slowdown(3, 0.25)  # for the graph, other watches and single operations


def given_up(tally: Tally) -> int:
    """Counts the calls that their callers gave up, where there is no earlier share to compare with.

    A quick cancellation is then harmless, unless nearly all calls end so.
    """
    delivered = tally.ended - tally.refused - tally.injected
    is_nearly_all = tally.unanswered >= UNANSWERED_MIN and tally.unanswered > delivered * UNANSWERED_SHARE_MAX
    return tally.unanswered if is_nearly_all else tally.given_up
