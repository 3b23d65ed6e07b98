"""Finds regressions in single operations (gRPC methods, routes and paths), for canaries and change watches.

Only one side of a call counts it by operation: the caller for a route, and else the called proxy. So an
operation's bad calls count only up to the number that both sides confirm for all operations together.
"""

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Self

from weft.protocol.findings import Doubt, Finding

from ...measurements.evidence import Calls, Share, Trust
from ...measurements.harm import CANCELLED, CLIENT_ERRORS, ERRORS, FAR_SLOWER, Measure, Row, latency_measure
from ...measurements.meter import Meter
from ...measurements.operations import HUNG_S, NO_CALLS, ROUTE, ByOperation, Operation, Outcomes, merge
from .comparison import CERTAIN, LIKELY, Comparison, Excess

BAD_CALLS_MIN = 10  # fewer prove nothing about an operation
SUSPECT_CALLS_MIN = 3
GOOD_PER_BAD = 4  # an operation has worked if it had this many good calls for each bad one
MARGIN = 0.05  # wider than that of a whole version, because the calls of one operation fail in bursts
MARGINS = {ERRORS: MARGIN, CLIENT_ERRORS: MARGIN}


@dataclass(frozen=True, slots=True)
class Totals:
    """The call counts by operation, and their test statistics, summed over a canary's earlier steps."""

    new: ByOperation = field(default_factory=dict)
    old: ByOperation = field(default_factory=dict)
    confirmed: Outcomes = NO_CALLS
    excess: Mapping[tuple[Operation, Measure], Excess] = field(default_factory=dict)
    old_latency: Mapping[Operation, Row] = field(default_factory=dict)  # of the step with the most calls


@dataclass(frozen=True, slots=True)
class OperationStats:
    """New and old call counts by operation, for one canary step or one watched caller-service pair."""

    new: ByOperation
    old: ByOperation
    whole: Calls  # both sides' reports of all new calls
    statuses: Mapping[Operation, int]
    hung: Mapping[Operation, int]
    waiting: int  # the confirmed waiting calls of all operations
    margins: Mapping[Measure, float]
    latency: Mapping[Operation, Row]
    old_latency: Mapping[Operation, Row]
    past: Totals = field(default_factory=Totals)

    @classmethod
    def of_meter(
        cls,
        meter: Meter,
        now_s: float,
        trust: Trust,
        whole: Calls,
        old: ByOperation,
        old_latency: Mapping[Operation, Row],
    ) -> Self:
        hung = meter.operations.waiting(now_s, HUNG_S)
        waiting = meter.open_calls(now_s, trust)[1].sure if hung else 0
        new = meter.operations.as_judged(now_s)
        latency = meter.operations.latency
        return cls(new, old, whole, meter.operations.statuses, hung, waiting, MARGINS, latency, old_latency)

    def findings(self) -> list[Finding]:
        """Returns a finding for each operation and kind of bad call that got worse, the gravest first."""
        operations = {**self.past.new, **self.new}
        threshold = CERTAIN + math.log(len(operations) * len(self.margins) or 1)  # Bonferroni's correction
        confirmed = self._confirmed() if operations else NO_CALLS
        found = (
            finding for operation in operations for finding in self._judge(operation, confirmed, threshold)
        )
        return sorted(found, key=_gravity)

    def _judge(self, operation: Operation, confirmed: Outcomes, threshold: float) -> Iterator[Finding]:
        new = _total(operation, self.past.new, self.new).with_waiting(self.hung.get(operation, 0))
        if sum(new) - new.good < (BAD_CALLS_MIN if new.good else SUSPECT_CALLS_MIN):
            return
        old = _total(operation, self.past.old, self.old)
        for measure in ERRORS, CLIENT_ERRORS, CANCELLED:
            bad = new.bad(measure.kind)
            if bad < SUSPECT_CALLS_MIN or self.margins.get(measure, 0) >= 1:
                continue
            is_enough = min(bad, self._witnessed(confirmed, measure)) >= BAD_CALLS_MIN
            if not new.good and self._has_worked(operation, old, measure):
                doubt = Doubt.NONE if is_enough else Doubt.FEW_CALLS
            elif is_enough and self._is_worse(operation, measure, threshold):
                doubt = Doubt.NONE
            elif is_enough and measure is ERRORS and not new.good and old == NO_CALLS:
                doubt = Doubt.NEW_CALLS
            else:
                continue
            old_calls = sum(old) if measure is CANCELLED else sum(old) - old.cancelled
            statuses = self.statuses.get(operation, 0)
            yield Finding(
                measure.kind, bad, sum(new), old.bad(measure.kind), old_calls, doubt, str(operation), statuses
            )

    def slow_findings(self) -> Iterator[Finding]:
        """Yields the operations that worked, and whose median call is now far slower.

        Only the median counts, because the first calls of a new process are often slow.
        """
        threshold = LIKELY + math.log(len(self.latency) or 1)
        old_latency = self._best_old_latency()
        for operation, new in self.latency.items():
            old = old_latency.get(operation)
            outcomes = _total(operation, self.past.old, self.old)
            if old is None or new.calls < BAD_CALLS_MIN or outcomes.good * 2 <= sum(outcomes):
                continue
            measure = latency_measure("p50", FAR_SLOWER.above_s(old.quantiles_s(0.5)[0]))
            after, before = (Share(measure.axis(calls)[1], calls.calls) for calls in (new, old))
            comparison = Comparison(after, before, MARGIN)
            has_changed = after.value > 0.5 and before.value <= 1 / (1 + GOOD_PER_BAD)
            is_total = after.bad == after.calls and not before.bad and before.calls >= GOOD_PER_BAD
            if after.bad >= BAD_CALLS_MIN and (is_total or (has_changed and comparison.surprise > threshold)):
                is_confirmed = self.whole.count(measure.axis).sure >= BAD_CALLS_MIN
                finding = comparison.finding(measure, Doubt.NONE if is_confirmed else Doubt.ONE_SIDE)
                yield finding._replace(operation=str(operation))

    def _best_old_latency(self) -> dict[Operation, Row]:
        best = dict(self.past.old_latency)
        for operation, calls in self.old_latency.items():
            best[operation] = max(calls, best.get(operation, calls))
        return best

    def _confirmed(self) -> Outcomes:
        counts = (self.whole.count(measure.axis).sure for measure in (ERRORS, CLIENT_ERRORS, CANCELLED))
        return self.past.confirmed.plus(Outcomes(0, *counts))

    def _witnessed(self, confirmed: Outcomes, measure: Measure) -> int:
        """Returns how many calls in `confirmed`, which both sidecars have reported, are bad by `measure`.

        Waiting and failed calls also confirm cancellations: a call that timed out is a failure to its caller,
        but the called side saw it cancelled.
        """
        return confirmed.with_waiting(self.waiting + confirmed.failed).bad(measure.kind)

    def _has_worked(self, operation: Operation, old: Outcomes, measure: Measure) -> bool:
        """Whether the operation's old calls were mostly good, both in total and in this step alone.

        The step counts separately, because an outage may have begun in it that hits both versions.
        """
        spans = old, self.old.get(operation, NO_CALLS)
        return old.good > 0 and all(span.bad(measure.kind) * GOOD_PER_BAD <= span.good for span in spans)

    def _is_worse(self, operation: Operation, measure: Measure, threshold: float) -> bool:
        if measure not in self.margins:
            return False
        comparison = self._compare(operation, measure)
        if self.new.get(operation, NO_CALLS).bad(measure.kind) >= BAD_CALLS_MIN:
            return comparison.surprise > threshold
        return comparison.excess.plus(comparison.past).neg_log_p > threshold

    def _compare(self, operation: Operation, measure: Measure) -> Comparison:
        """Compares the operation's calls of this step with the baseline.

        To be cautious, it first deducts the unconfirmed bad calls of all operations, such as attempts that
        were retried.
        """
        new = _share(self.new.get(operation, NO_CALLS), measure)
        old = _share(self.old.get(operation) or self.past.old.get(operation, NO_CALLS), measure)
        past = self.past.excess.get((operation, measure), Excess())
        comparison = Comparison(new, old, self.margins[measure], past)
        if new.value <= comparison.margin:
            return comparison
        side = self.whole.by_callers if operation.kind == ROUTE else self.whole.by_called
        unconfirmed = measure.axis(side)[1] - self.whole.count(measure.axis).sure
        return comparison.with_bad(max(0, new.bad - max(0, unconfirmed)))

    def accumulate(self) -> Totals:
        excess = dict(self.past.excess)
        for key in ((operation, measure) for operation in self.new for measure in self.margins):
            comparison = self._compare(*key)
            excess[key] = comparison.excess.plus(comparison.past)
        new = merge(self.past.new, self.new)
        old = merge(self.past.old, self.old)
        return Totals(new, old, self._confirmed(), excess, self._best_old_latency())


def _total(operation: Operation, past: ByOperation, now: ByOperation) -> Outcomes:
    return past.get(operation, NO_CALLS).plus(now.get(operation, NO_CALLS))


def _share(calls: Outcomes, measure: Measure) -> Share:
    return Share(calls.bad(measure.kind), sum(calls) - calls.cancelled)


def _gravity(finding: Finding) -> tuple[int, bool, int, bool]:
    """A method or a path says more than the route that leads to it."""
    is_route = finding.operation.startswith(ROUTE)
    return Doubt.rank(finding.doubt), finding.bad < finding.calls, -finding.bad, is_route


def name_most(calls: Mapping[Operation, int], total: int) -> str:
    """Returns the operation that has more than half of the `total` calls, or else ""."""
    return next((str(operation) for operation in sorted(calls) if 2 * calls[operation] > total), "")
