"""Sans-IO. Judges a rollback or an undo by what callers saw before and after it.

Any caller's word counts, because a dead destination confirms nothing. That gives a caller no new power: it
could as well send calls that fail.
"""

from collections.abc import Callable, Mapping
from typing import NamedTuple

from weft.protocol.findings import Finding, Kind

from ...measurements.evidence import Share
from ...measurements.tally import Edge, Tally
from ..judge.comparison import LIKELY, SUSPECT, Comparison

CHECK_S = 30  # how long a step is checked, and the longest span before it that it is compared with
SETTLE_S = 2  # by then the step has reached the sidecars, and they have reported the calls from before it
LASTING_S = 10  # a shorter outage is not worth the return to a harmful version
MOMENT_S = 3  # callers have recovered once so many seconds were no worse
MARGIN = 0.05

Reports = Callable[[float], Mapping[Edge, Tally]]
"""Returns the reports of the last so many seconds."""


class Before(NamedTuple):
    """How callers fared before a step. The log keeps it as a finding, for the next leader."""

    share: Share
    successes_per_minute: int

    @property
    def finding(self) -> Finding:
        return Finding(Kind.TAKEN_BACK, 0, self.successes_per_minute, *self.share)

    @classmethod
    def from_finding(cls, finding: Finding) -> "Before":
        return cls(Share(finding.old_bad, finding.old_calls), finding.calls)


def measure_before(reports: Reports, span_s: float) -> Before:
    """Counts all that may be the harm which the step is to end, since that harm began."""

    def last(seconds: float) -> Share:
        sent = _sent(reports(seconds))
        return _unsuccessful(sent, sent.refused + sent.redirected)

    span_s = max(1, min(span_s, CHECK_S))
    share = last(span_s)
    half_s = span_s
    while (half_s := half_s // 2) >= 1:
        recent = last(half_s)
        if _is_worse(recent, share.without(recent), LIKELY):
            share = recent
            span_s = half_s
    return Before(share, round((share.calls - share.bad) * 60 / span_s))


class Check:
    """Refused calls count as bad only with `counts_refusals`, because a restored guard is meant to refuse."""

    def __init__(self, before: Before, now_s: float, *, counts_refusals: bool) -> None:
        self._before = before
        self._counts_refusals = counts_refusals
        self._began_s = now_s + SETTLE_S
        self._worse_since_s = self._began_s
        self.is_over = False
        self.is_reassuring = not before.share.calls  # callers are known to fare no worse

    def find_harm(self, reports: Reports, now_s: float, *, is_served: bool) -> Finding | None:
        """Returns the figures once callers have fared worse for LASTING_S. Call it once a second.

        `is_served` is whether the destination is still known to serve. If not, only good calls save the step.
        """
        span_s = now_s - self._worse_since_s
        if span_s <= 0:
            return None
        before = self._before.share
        recent = self._seen(reports, min(span_s, MOMENT_S))
        has_recovered = recent.calls > 0 and recent.value <= before.value
        if has_recovered:
            self._worse_since_s = now_s
            self.is_reassuring = self._is_no_worse(self._seen(reports, now_s - self._began_s))
            self.is_over = now_s >= self._began_s + CHECK_S
            return None
        self.is_reassuring = not before.calls
        if span_s < LASTING_S:
            return None
        is_last = span_s >= CHECK_S
        after = self._seen(reports, span_s)
        has_lost_successes = (after.calls - after.bad) * 60 / span_s < self._before.successes_per_minute
        is_worse = _is_worse(after, before, SUSPECT if is_last else LIKELY)
        if has_lost_successes and (is_worse or not is_served):
            return Finding(Kind.PUT_BACK, *after, *before)
        self.is_over = is_last
        return None

    def _is_no_worse(self, after: Share) -> bool:
        return not after.bad or _is_worse(self._before.share, after, LIKELY)

    def _seen(self, reports: Reports, span_s: float) -> Share:
        sent = _sent(reports(span_s))
        return _unsuccessful(sent, sent.refused if self._counts_refusals else 0)


def _is_worse(new: Share, old: Share, level: float) -> bool:
    return Comparison(new, old, MARGIN).surprise > level


def _sent(reports: Mapping[Edge, Tally]) -> Tally:
    return Tally.merge(tally for edge, tally in reports.items() if not edge.inbound)


def _unsuccessful(sent: Tally, others: int) -> Share:
    """A call that its client cancelled at once counts too, since a frozen destination causes no others."""
    bad = sent.failed + sent.unanswered + sent.client_errors + sent.stalled + others
    return Share(bad, sent.ended + sent.stalled)
