"""Judges a rollback or an undo by what callers saw before and after it. Sans-IO.

Any caller's word counts, because a dead destination confirms nothing. That gives a caller no new power: it
could as well send calls that fail. But it takes lost successes too, so added bad calls reverse no step.
"""

from collections.abc import Callable, Mapping
from typing import NamedTuple

from weft.protocol.findings import Kind, RolloutFinding

from ...measurements.calls import FAILED, Calls
from ...measurements.sample import Sample
from ...measurements.tally import Edge, Tally
from ..judge.chance import FAINT, LIKELY
from ..judge.compare import DEAD_CALLS_MIN, GROWTH, WIDE_MARGIN, Result, Standard, Verdict, judge, usual_calls

CHECK_S = 30  # how long a step is checked, and the longest span before it that it is compared with
SETTLE_S = 2  # by then the step has reached the sidecars, and they have reported the calls from before it
LASTING_S = 10  # a shorter outage is not worth the return to a harmful version
MOMENT_S = 3  # so many seconds show that an outage has ended

Reports = Callable[[float], Mapping[Edge, Tally]]
"""Returns the reports of the last so many seconds."""


class Before(NamedTuple):
    """How callers fared before a step. The log keeps it as a finding, for the next leader."""

    calls: Calls
    successes_per_minute: int

    @property
    def finding(self) -> RolloutFinding:
        return RolloutFinding(
            Kind.TAKEN_BACK, 0, self.successes_per_minute, self.calls.failed, self.calls.ended
        )

    @classmethod
    def from_finding(cls, finding: RolloutFinding) -> Before:
        return cls(Calls(finding.old_calls, finding.old_bad), finding.calls)


def measure_before(reports: Reports, span_s: float) -> Before:
    """Counts all that may be the harm which the step is to end, since that harm began.

    A step can come before any caller has reported. The called side then stands in, or it would go unchecked.
    """
    span_s = max(1, min(span_s, CHECK_S))
    inbound = all(edge.inbound for edge in reports(span_s))

    def last(seconds: float) -> Calls:
        seen = _one_side(reports(seconds), inbound=inbound)
        return _as_calls(seen, seen.refused + seen.redirected)

    calls = last(span_s)
    half_s = span_s
    while (half_s := half_s // 2) >= 1:
        latest = last(half_s)
        earlier = calls.without(latest)
        if usual_calls(earlier, latest) is latest or _is_worse(latest, earlier):
            calls = latest
            span_s = half_s
    return Before(calls, round(calls.successes * 60 / span_s))


class Check:
    """Refused calls count as bad only with `counts_refusals`, because a restored guard is meant to refuse.

    Until `complete_since_s`, sidecars still return from a lost server, and report calls from before the step.
    """

    def __init__(
        self, before: Before, now_s: float, *, counts_refusals: bool, complete_since_s: float = 0.0
    ) -> None:
        self._before = before
        self._counts_refusals = counts_refusals
        self._began_s = now_s + SETTLE_S
        self._worse_since_s = self._began_s
        self._obeyed_since_s = max(self._began_s, complete_since_s)
        self.is_over = False
        self.is_no_worse = not before.calls.successes

    def find_harm(self, reports: Reports, now_s: float) -> RolloutFinding | None:
        """Returns the figures once callers have fared worse for LASTING_S. Call it once a second."""
        span_s = now_s - self._worse_since_s
        if span_s <= 0:
            return None
        before = self._before.calls
        after = self._seen(reports, span_s)
        latest = self._seen(reports, min(span_s, MOMENT_S))
        if not self.is_no_worse and now_s > self._obeyed_since_s:
            self.is_no_worse = self._has_proved_itself(reports, now_s - self._obeyed_since_s)
        if self._is_level(after) or (self._is_level(latest) and _is_worse(after.without(latest), latest)):
            self._worse_since_s = now_s
            self.is_over = now_s >= self._began_s + CHECK_S
            return None
        is_last = span_s >= CHECK_S
        cannot_wait = is_last or (after.failed >= DEAD_CALLS_MIN and not after.successes)
        is_worse = _is_worse(after, before) or (cannot_wait and _judge(after, before).findings)
        has_lost_successes = after.successes * 60 / span_s * GROWTH < self._before.successes_per_minute
        if span_s >= LASTING_S and is_worse and has_lost_successes:
            return RolloutFinding(Kind.PUT_BACK, after.failed, after.ended, before.failed, before.ended)
        self.is_over = is_last
        return None

    def _has_proved_itself(self, reports: Reports, span_s: float) -> bool:
        after = self._seen(reports, span_s)
        has_waited = span_s >= (MOMENT_S if after.ended and not after.failed else LASTING_S)
        before = self._before.calls
        return _is_worse(before, after) or (has_waited and not _judge(after, before, FAILED.margin).findings)

    def _is_level(self, calls: Calls) -> bool:
        return calls.ended > 0 and calls.share(FAILED).value <= self._before.calls.share(FAILED).value

    def _seen(self, reports: Reports, span_s: float) -> Calls:
        sent = _one_side(reports(span_s), inbound=False)
        return _as_calls(sent, sent.refused if self._counts_refusals else 0)


def _judge(new: Calls, old: Calls, margin: float = WIDE_MARGIN) -> Verdict:
    """Where most calls are bad, it compares the good ones, because a share near 100 % has no room to grow."""
    samples = [new, old]
    if new.share(FAILED).value + old.share(FAILED).value > 1:
        samples = [Calls(calls.ended, calls.successes) for calls in (old, new)]
    standard = Standard((FAILED._replace(margin=margin),), proof=LIKELY, suspicion=FAINT)
    first, second = map(Sample.of, samples)
    return judge(first, second, standard)


def _is_worse(new: Calls, old: Calls) -> bool:
    return _judge(new, old).result is Result.WORSE


def _one_side(reports: Mapping[Edge, Tally], *, inbound: bool) -> Tally:
    return Tally.merge(tally for edge, tally in reports.items() if edge.inbound == inbound)


def _as_calls(sent: Tally, others: int) -> Calls:
    """Counts each bad call as failed. One that is cancelled at once is bad too, as at a frozen machine."""
    bad = sent.failed + sent.unanswered + sent.client_errors + sent.stalled + others
    return Calls(sent.ended + sent.stalled, bad)
