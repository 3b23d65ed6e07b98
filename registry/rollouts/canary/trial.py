"""Measures the old and the new version during one step of a canary, and compares their errors and latency.

The measurements belong to one leader.
"""

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property

from weft.kernel.outcomes import UNANSWERED_SHARE_MAX
from weft.protocol.findings import Doubt, RolloutFinding

from ...config_entries.canary import ERROR_PERCENT, ServiceCanary
from ...measurements.calls import (
    CANCELLED,
    FAILED,
    HUNG,
    NO_CALLS,
    OPEN,
    REDIRECTED,
    REJECTED,
    SENT,
    SLOW,
    WAITING,
    Calls,
    Measure,
    add_by_key,
)
from ...measurements.gauges import LATE_S
from ...measurements.meter import Meter
from ...measurements.operations import Operation
from ...measurements.sample import Sample, Trust
from ..judge.chance import LIKELY, surprise_of_count
from ..judge.compare import Standard, by_gravity, is_suspect, judge, judge_operation, usual_calls
from .past import QUANTILES, PreviousSteps

BASELINE_PART = 4  # the old version needs 1/4 of the new version's calls, or 1/4 of MinRequests


@dataclass(frozen=True)
class StepStats:
    """The measurements of the canary's current rollout step so far."""

    canary: ServiceCanary
    new: Sample
    old: Sample
    recent_new: Sample
    recent_old: Sample
    watched_s: float  # like `new.span_s`, but restarts when measurements are lost
    old_peak: Calls  # the most calls that were open or waited at the old version
    past: PreviousSteps
    operations: Mapping[Operation, Calls]
    old_operations: Mapping[Operation, Calls]
    statuses: Mapping[str, int]  # the new version's `Tally.statuses` by operation, and under "" for all

    @property
    def traffic_share(self) -> float:
        """The new version's share of the traffic. Routes and sticky callers can raise it above its weight."""
        calls = self.new.confirmed
        return max(self.canary.weight / 100, calls / (calls + self.old.confirmed + 1))

    def _is_baseline(self, new: Sample, old: Sample) -> bool:
        enough = min(new.confirmed, self.canary.min_requests) / BASELINE_PART
        return self.canary.weight < 100 and old.confirmed >= max(1, enough)

    @cached_property
    def baseline(self) -> Sample | None:
        return self.old if self._is_baseline(self.new, self.old) else self.past.baseline

    def _at_full_traffic(self, old: int, past: int) -> int:
        return max(past, math.ceil(old / (1 - self.traffic_share)) if self.traffic_share < 1 else 0)

    @cached_property
    def measures(self) -> tuple[Measure, ...]:
        """A fixed limit replaces a comparison. Default limits apply if the versions are not compared."""
        canary = self.canary
        compares = self.baseline and not canary.no_compare
        errors = canary.max_error_percent
        if errors is None and not compares:
            errors = ERROR_PERCENT
        measures = [FAILED if errors is None else FAILED._replace(limit=errors / 100)]
        if canary.max_4xx_percent is not None:
            measures.append(REJECTED._replace(limit=canary.max_4xx_percent / 100))
        elif compares:
            measures.append(REJECTED)
        measures.append(CANCELLED if compares else CANCELLED._replace(limit=UNANSWERED_SHARE_MAX))
        if canary.max_p99_ms:
            measures.append(SLOW._replace(limit=SLOW.margin, slow_above_s=canary.max_p99_ms / 1000))
        # Calls that are slow, but get their answer, also wait (Little's law).
        slow = self.new.count(SLOW._replace(slow_above_s=1)).bad
        lasting = slow and slow * self.new.by_callers.quantile_s(1) / max(1, self.new.span_s)
        waiting = self._at_full_traffic(self.old_peak.waiting, self.past.waiting) * self.traffic_share
        measures += (measure._replace(usual=max(waiting, lasting)) for measure in (HUNG, WAITING))
        if not compares:
            return tuple(measures)
        open_calls = self._at_full_traffic(self.old_peak.open, self.past.open) * self.traffic_share
        return (*measures, REDIRECTED, OPEN._replace(usual=max(open_calls, lasting)))

    def standard(self, suspicion: float, *, is_final: bool) -> Standard:
        canary = self.canary
        quantiles = () if canary.no_compare or canary.max_p99_ms else tuple(QUANTILES.values())
        return Standard(
            self.measures, quantiles, suspicion=suspicion, warm_up=canary.min_requests, is_final=is_final
        )

    def judge_version(self, new: Sample, standard: Standard) -> tuple[RolloutFinding, ...]:
        """Also judges the recent failures by themselves, which earlier successes cannot dilute."""
        baseline = self.baseline or Sample({})
        findings = [*judge(new, baseline, standard).findings]
        if self.recent_new.span_s < self.new.span_s:
            old = self.recent_old if self._is_baseline(self.recent_new, self.recent_old) else baseline
            recent = judge(self.recent_new, old, Standard(self.measures[:1], warm_up=standard.warm_up))
            findings += (finding for finding in recent.findings if not finding.doubt)
        if standard.suspicion < LIKELY and FAILED in self.measures:
            # All steps together only make the step wait, because their weights differ.
            steps = Sample.of(_failures(self._new_in_all_steps)), Sample.of(self._old_failures)
            findings += judge(
                *steps, Standard((FAILED,), proof=math.inf, suspicion=standard.suspicion)
            ).findings
        return by_gravity(finding._replace(statuses=self.statuses[""]) for finding in findings)

    def judge_operations(self, standard: Standard) -> Iterator[RolloutFinding]:
        """Latency counts only at the end of the step, because the first calls of a process are often slow."""
        if self.canary.no_compare or not self._new_operations:
            return
        quantiles = standard.quantiles if standard.is_final else ()
        own = standard._replace(quantiles=quantiles, tests=len(self._new_operations))
        suspects = (item for item in self._new_operations.items() if is_suspect(item[1], own))
        for operation, calls in suspects:
            if finding := judge_operation(calls, self._usual(operation), self._new_in_all_steps, own):
                name = str(operation)
                yield finding._replace(operation=name, statuses=self.statuses.get(name, 0))

    @cached_property
    def _new_operations(self) -> dict[Operation, Calls]:
        """An operation's calls add up over the steps until one succeeds, so that a rare one gets enough."""
        return add_by_key(self.past.dead_operations, self.operations)

    @cached_property
    def _new_in_all_steps(self) -> Sample:
        return Sample(add_by_key(self.past.reports, self.new.reports), self.new.trust)

    @property
    def _old_failures(self) -> Calls:
        return self.past.old_failures.plus(_failures(self.old))

    def _usual(self, operation: Operation) -> Calls:
        spans = self.past.old_operations, self.old_operations
        return usual_calls(*(span.get(operation, NO_CALLS) for span in spans))

    def undelivered(self) -> RolloutFinding | None:
        """Finds calls that the version did not get. A fail-over would otherwise hide that it has died."""
        recent = self.recent_new.without_lone_claims()
        sent = recent.count(SENT).by_callers.bad
        missing = sent - recent.by_called.ended
        late = sent * min(0.5, SENT.margin + LATE_S / max(1, recent.span_s))
        if recent.trust is Trust.SEVERAL_CALLERS or surprise_of_count(missing, late) <= LIKELY:
            return None
        return RolloutFinding(SENT.kind, missing, sent, doubt=Doubt.ONE_SIDE)

    def accumulate(self, earlier: Sample | None = None) -> PreviousSteps:
        """`earlier` are the old version's calls from before the canary."""
        enough = self.canary.min_requests / BASELINE_PART
        fallback = earlier if earlier and earlier.confirmed >= enough else self.past.baseline
        return PreviousSteps(
            self.baseline if self.old.confirmed >= enough else fallback,
            self._at_full_traffic(self.old_peak.waiting, self.past.waiting),
            self._at_full_traffic(self.old_peak.open, self.past.open),
            {name: self._usual(name) for name in {*self.past.old_operations, *self.old_operations}},
            {name: calls for name, calls in self._new_operations.items() if not calls.successes},
            self._new_in_all_steps.reports,
            self._old_failures,
        )


def _failures(sample: Sample) -> Calls:
    return Calls(sample.confirmed, sample.count(FAILED).bad)


class Trial:
    """Measures one rollout step of a canary under one leader. Times are monotonic seconds."""

    def __init__(self, new_target: str, old_target: str, now_s: float, past: PreviousSteps) -> None:
        self.new = Meter(new_target, now_s)
        self.old = Meter(old_target, now_s)
        self.since_s = now_s  # restarts whenever measurements are lost
        self.past = past
        self._old_peak = NO_CALLS

    def watched_s(self, now_s: float) -> float:
        return max(0.0, now_s - self.since_s)

    def measure(self, canary: ServiceCanary, now_s: float, trust: Trust, old_trust: Trust) -> StepStats:
        """Samples the open calls, and returns all measurements so far. Call this about once a second."""
        old = self.old.whole(now_s, old_trust)
        self._old_peak = Calls._make(map(max, self._old_peak, old.by_callers, old.by_called, strict=False))
        statuses = {str(operation): bits for operation, bits in self.new.operations.statuses.items()}
        return StepStats(
            canary,
            self.new.whole(now_s, trust),
            old,
            self.new.recent(now_s, trust),
            self.old.recent(now_s, old_trust),
            0.0 if self.new.has_losses else self.watched_s(now_s),
            self._old_peak,
            self.past,
            self.new.operations.calls(now_s),
            self.old.operations.calls(now_s),
            statuses | {"": self.new.statuses},
        )
