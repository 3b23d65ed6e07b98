"""The calls of one edge, by how they ended."""

from typing import NamedTuple

from ....catalog.tables.change_watches import Profile
from ....measurements.reasons import APP_UNREACHABLE, CONNECT_FAILED, FAULT, NO_INSTANCE, unpack_reasons
from ....measurements.tally import Tally

_UNROUTABLE = NO_INSTANCE, FAULT, CONNECT_FAILED, APP_UNREACHABLE


class Counts(NamedTuple):
    good: int = 0
    redirected: int = 0
    failed: int = 0  # with all calls that ended without an answer
    rejected: int = 0  # 4xx answers, and connections that were refused before any request
    by_proxy: int = 0  # the failed and rejected calls that a proxy answered itself
    unroutable: int = 0  # those among them that no bad request can cause
    outages: int = 0  # the reports in which all calls failed or still waited
    response_bytes: int = 0

    @classmethod
    def from_tally(cls, tally: Tally) -> "Counts":
        rejected = tally.refused + tally.client_errors
        reasons = unpack_reasons(tally.reasons)
        has_calls = tally.ended + tally.waiting > 0
        is_outage = has_calls and tally.ended == tally.failed + tally.unanswered
        return cls(
            good=max(0, tally.ended - tally.failed - tally.unanswered - rejected - tally.redirected),
            redirected=tally.redirected,
            failed=tally.failed + tally.unanswered,
            rejected=rejected + tally.refused_connections,
            by_proxy=sum(reasons.values()),
            unroutable=sum(reasons.get(reason, 0) for reason in _UNROUTABLE),
            outages=1 if is_outage else 0,
            response_bytes=tally.response_bytes,
        )

    def plus(self, more: "Counts") -> "Counts":
        return Counts._make(own + other for own, other in zip(self, more, strict=True))

    def since(self, earlier: "Counts") -> "Counts":
        return Counts._make(own - other for own, other in zip(self, earlier, strict=True))

    @property
    def calls(self) -> int:
        return self.good + self.redirected + self.failed + self.rejected

    def successes(self, profile: Profile) -> int:
        """A TCP connection has no status. On an edge that had bodies, one without a byte is no success."""
        if profile.has_bodies and not self.response_bytes:
            return 0
        return self.good + self.redirected if profile.counts_redirects else self.good


class EdgeCounts(NamedTuple):
    """The same calls, as each side reports them."""

    by_callers: Counts = Counts()
    by_called: Counts = Counts()

    def plus(self, more: Counts, *, is_inbound: bool) -> "EdgeCounts":
        if is_inbound:
            return EdgeCounts(self.by_callers, self.by_called.plus(more))
        return EdgeCounts(self.by_callers.plus(more), self.by_called)

    def since(self, earlier: "EdgeCounts") -> "EdgeCounts":
        return EdgeCounts(self.by_callers.since(earlier.by_callers), self.by_called.since(earlier.by_called))

    def like_baseline(self, profile: Profile) -> Counts:
        """The side that the baseline was taken from. If that is unknown, the one with more good calls."""
        if not profile.measured_s:
            return max(self.by_callers, self.by_called)
        return self.by_called if profile.by_called else self.by_callers


NO_CALLS = EdgeCounts()
