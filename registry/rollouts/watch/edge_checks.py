"""Sans-IO. Compares the bad calls of one watched edge, and of each of its operations, with those before."""

import math
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property

from weft.protocol.findings import Doubt, Finding, Kind
from weft.protocol.stop_conditions import REQUESTS_MIN

from ...catalog.tables.change_watches import Baseline, Exposure, Profile
from ...config_entries.canary import ERROR_PERCENT
from ...measurements.evidence import Calls, Share, Trust
from ...measurements.harm import CLIENT_ERRORS, ERRORS, Measure, Slowdown, latency_measure
from ...measurements.meter import Meter
from ...measurements.operations import PATH, ROUTE, Operation, Outcomes
from ..canary.decide import WAITING_FACTOR, WAITING_MIN
from ..judge.comparison import LIKELY, Comparison, excess_over_expected, is_far_worse, weigh
from ..judge.operation_checks import SUSPECT_CALLS_MIN, OperationStats, name_most
from .operation_baseline import WHOLE_EDGE, EdgeOperations
from .successes.counts import Counts

USUAL_FACTOR = 1.5  # the rate of the bad calls that an operation had before may grow by this much


@dataclass(frozen=True)
class EdgeChecks:
    """One edge at one moment of a watch."""

    old: Baseline
    profile: Profile
    meter: Meter
    trust: Trust
    now_s: float
    total: Counts  # all calls since the change, as the callers report them
    lacks_successes: bool
    edges: int  # how many the watch compares

    @cached_property
    def _whole(self) -> Calls:
        return self.meter.whole.reconcile(self.trust)

    def bad_calls(self) -> Iterator[Finding]:
        """Compares all calls since the change, and the recent ones, which earlier successes cannot dilute."""
        recent = self.meter.recent(self.now_s).reconcile(self.trust)
        for measure, old in old_shares(self.old):
            found = self._compare(self._whole, measure, old), self._compare(recent, measure, old)
            for finding in filter(None, (*found, self._find_outage(measure, old))):
                yield self._doubt_outside(finding)

    def _compare(self, new: Calls, measure: Measure, old: Share) -> Finding | None:
        comparison = compare_edge(new, measure, old)
        bad, calls = comparison.new
        if not bad:
            return None
        count = new.count(measure.axis)
        doubt = weigh(comparison.with_bad(count.sure).surprise, comparison.surprise, self.edges)
        if (
            doubt is None
            and old.calls < REQUESTS_MIN
            and not old.bad
            and (measure is ERRORS or not count.good)
        ):
            # So few old calls make any result look like chance. A canary has the same default limit.
            surprise = excess_over_expected(bad, calls * ERROR_PERCENT / 100).neg_log_p
            doubt = Doubt.CHANCE if surprise > LIKELY + math.log(self.edges) else None
        is_flawless = old.calls >= REQUESTS_MIN and not old.bad
        if doubt is None and is_flawless and is_far_worse(comparison.new, old, self.edges):
            doubt = Doubt.CHANCE
        return None if doubt is None else comparison.finding(measure, doubt, self.meter.statuses)

    def _find_outage(self, measure: Measure, old: Share) -> Finding | None:
        """An edge that had no bad call, and now has no good one, needs no statistics."""
        calls = self._whole.by_callers.calls
        worked = (self.old.calls or self.profile.was_open) and not (self.old.failed or self.old.rejected)
        # Only the last minute has counted the 4xx answers of an application.
        is_comparable = measure is ERRORS or old.calls or self.total.by_proxy >= calls
        if not (worked and is_comparable and 0 < calls == measure.axis(self._whole.by_callers)[1]):
            return None
        if self._whole.count(measure.axis).sure >= SUSPECT_CALLS_MIN:
            doubt = Doubt.NONE
        else:
            doubt = Doubt.ONE_SIDE if calls >= SUSPECT_CALLS_MIN else Doubt.CHANCE
        return Comparison(Share(calls, calls), old).finding(measure, doubt, self.meter.statuses)

    def waiting_calls(self) -> Iterator[Finding]:
        *_, stalled = self.meter.open_calls(self.now_s, self.trust)
        normal = max(WAITING_MIN, self.old.waiting * WAITING_FACTOR)
        confirmed = excess_over_expected(stalled.sure, normal).neg_log_p
        reported = excess_over_expected(max(stalled), normal).neg_log_p
        if (doubt := weigh(confirmed, reported, self.edges)) is not None:
            operation = name_most(self.meter.operations.waiting(self.now_s), max(stalled))
            yield self._doubt_outside(
                Finding(
                    Kind.WAITING, max(stalled), old_bad=self.old.waiting, doubt=doubt, operation=operation
                )
            )

    def slow_calls(self, slowdown: Slowdown, usual_calls: int) -> Iterator[Finding]:
        """Leaves out a canary's p99 and weak findings, because latency differs much between two minutes.

        A client outside the mesh may have added the calls beyond the usual ones.
        """
        calls = self._whole.by_callers.calls
        added = max(0, calls - usual_calls) if self.profile.exposure else 0
        for name, share, old_us in ("p50", 0.5, self.profile.p50_us), ("p90", 0.1, self.profile.p90_us):
            measure = latency_measure(name, slowdown.above_s(old_us / 1e6))
            slow = measure.axis(self._whole.by_callers)[1] if old_us else 0
            if slow <= added:
                continue
            old = Share(round(self.old.answered * share), self.old.answered)
            comparison = Comparison(Share(slow - added, calls), old, measure.margin)
            confirmed = comparison.with_bad(max(0, self._whole.count(measure.axis).sure - added))
            doubt = weigh(confirmed.surprise, comparison.surprise)
            if doubt is not None and doubt is not Doubt.CHANCE:
                yield comparison.with_bad(slow).finding(measure, doubt)

    def operations(self, earlier: EdgeOperations, *, judges_latency: bool) -> Iterator[Finding]:
        """An operation without figures of its own is compared with its whole edge."""
        rejected = self.old.calls * self.old.rejected // max(1, self.old.answered)
        edge = Outcomes(max(0, self.old.calls - self.old.failed - rejected), self.old.failed, rejected)
        old = {operation: earlier.calls.get(operation, edge) for operation in self.meter.operations.ended}
        whole = earlier.latency.get(WHOLE_EDGE)
        latency = {name: histogram for name in old if (histogram := earlier.latency.get(name, whole))}
        stats = OperationStats.of_meter(self.meter, self.now_s, self.trust, self._whole, old, latency)
        for finding in (*stats.findings(), *(stats.slow_findings() if judges_latency else ())):
            operation = Operation.parse(finding.operation)
            doubt = self._doubt_operation(finding, operation, old[operation], earlier)
            # No leader has earlier figures of the paths that a scanner invents.
            if doubt and earlier.is_lost and (operation.kind, doubt) != (PATH, Doubt.OUTSIDE):
                doubt = Doubt.FIGURES_LOST
            yield finding._replace(doubt=doubt, old_is_edge=operation not in earlier.calls)

    def _doubt_operation(
        self, finding: Finding, operation: Operation, old: Outcomes, earlier: EdgeOperations
    ) -> str:
        """`old` covers more calls than the finding does: a method's other callers, or the whole edge.

        All of its bad calls may have been these, so their number must have grown, and not only their share.
        """
        if finding.kind != Kind.SLOW and earlier.was_failing(operation, finding.kind):
            return Doubt.FAILED_BEFORE
        is_own = operation in earlier.calls
        scale = earlier.scale if is_own else self._whole.by_callers.calls / max(1, self.old.calls)
        has_died = is_own and finding.bad == finding.calls and old.good * scale > LIKELY
        if self._may_be_outside(finding) and not has_died:
            return Doubt.OUTSIDE
        usual = finding.old_bad * scale * USUAL_FACTOR
        if excess_over_expected(finding.bad, usual).neg_log_p <= LIKELY:
            # What the application answers behind a route is judged as its methods and paths.
            is_judged = operation.kind == ROUTE and not is_own and self.total.by_proxy < SUSPECT_CALLS_MIN
            return Doubt.FAILED_BEFORE if is_judged else finding.doubt or Doubt.NEW_CALLS
        # A sidecar reports paths only after trouble, so a path without figures had no failures.
        is_newly_failing = operation.kind == PATH and finding.kind == Kind.FAILED
        is_part_of_edge = earlier.is_lost or operation in earlier.new_routes or is_newly_failing
        may_have_waited = finding.kind == Kind.UNANSWERED and self.old.waiting > 0
        return finding.doubt if is_own or (is_part_of_edge and not may_have_waited) else Doubt.NEW_CALLS

    def _doubt_outside(self, finding: Finding) -> Finding:
        is_added = self._may_be_outside(finding) and not self.lacks_successes
        return finding._replace(doubt=Doubt.OUTSIDE) if is_added else finding

    def _may_be_outside(self, finding: Finding) -> bool:
        """Whether a client outside the mesh can cause such calls. It cannot make a route lead nowhere."""
        is_direct = self.profile.exposure == Exposure.DIRECT
        if finding.kind != Kind.REJECTED:
            return is_direct and self.total.unroutable * 2 <= finding.bad
        return is_direct or (bool(self.profile.exposure) and self.total.by_proxy * 2 <= finding.bad)


def old_shares(old: Baseline) -> tuple[tuple[Measure, Share], ...]:
    return (ERRORS, Share(old.failed, old.calls)), (CLIENT_ERRORS, Share(old.rejected, old.answered))


def compare_edge(new: Calls, measure: Measure, old: Share) -> Comparison:
    """Takes the callers' word. The called side also counts each retry, so it only stands in for them."""
    if new.by_callers.calls:
        share = Share(measure.axis(new.by_callers)[1], new.by_callers.calls)
    else:
        share = Share(new.count(measure.axis).by_called, new.by_called.calls)
    return Comparison(share, old, measure.margin)
