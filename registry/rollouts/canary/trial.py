"""One leader's measurements of a canary: both versions in this rollout step, and results of earlier steps."""

import math
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import pairwise

from weft.protocol.findings import Finding

from ...config_entries.canary import CanaryBaseline, ServiceCanary
from ...config_entries.fields import ITEMS_MAX, TEXT_CHARS_MAX
from ...measurements.evidence import Calls, Count, Share, Trust
from ...measurements.harm import CLIENT_ERRORS, ERRORS, Measure, slower_than
from ...measurements.meter import RECENT_S, Meter
from ...measurements.operations import PATH, ROUTE, Operation, Outcomes
from ...measurements.tally import METHOD
from ..judge.comparison import Comparison, Excess
from ..judge.operation_checks import MARGIN, OperationStats, Totals
from .checks import Baseline, OldCalls, build_baseline, compared_measures

# To serve as a baseline, the old version needs 1/4 of the new version's calls, or 1/4 of MinRequests.
BASELINE_PART = 4
WAITING = "waiting"
OPEN = "open"
WAIT_BOUNDS_S = (1.0, 1.5, 2.5, 5.0, 10.0, 25.0, 100.0, 600.0)


@dataclass(frozen=True, slots=True)
class PreviousSteps:
    """Results of earlier rollout steps: the old version's baseline, and the new version's excess bad calls.
    `waiting` and `open` are the old version's waiting and open calls, scaled to 100 % of the traffic."""

    baseline: Baseline = field(default_factory=dict)
    waiting: int = 0
    excess: Mapping[str, Excess] = field(default_factory=dict)
    open: int = 0
    operations: Totals = field(default_factory=Totals)

    @property
    def stored_baseline(self) -> tuple[CanaryBaseline, ...]:
        """The old version's figures, to store for the next leader in case that version gets no more calls."""
        gauges = {WAITING: self.waiting, OPEN: self.open}
        rows = {**self.baseline, **{name: OldCalls(Count(sure=value)) for name, value in gauges.items()}}
        if self.baseline:
            rows |= self._rarest_operations(ITEMS_MAX - len(rows))
        return tuple(
            CanaryBaseline(measure=name, seconds=row.seconds, counts=tuple(map(float, row.calls)))
            for name, row in rows.items()
        )

    def _rarest_operations(self, count: int) -> Baseline:
        """Returns the baselines of up to `count` operations: those with the fewest good old calls, but some.

        A busy operation needs its own baseline least, because it shows in the figures of the whole version.
        """
        old = self.operations.old
        working = (
            operation for operation in old if old[operation].good and len(str(operation)) <= TEXT_CHARS_MAX
        )
        return {
            str(operation): OldCalls(Count(*old[operation]))
            for operation in sorted(working, key=old.__getitem__)[:count]
        }

    @classmethod
    def from_stored(cls, stored: tuple[CanaryBaseline, ...]) -> "PreviousSteps":
        rows = {row.measure: OldCalls(Count(*map(int, row.counts)), row.seconds) for row in stored}
        waiting, open_calls = (rows.pop(name, OldCalls(Count())).calls.sure for name in (WAITING, OPEN))
        names = [name for name in rows if name.startswith((f"{METHOD} ", f"{ROUTE} ", f"{PATH} "))]
        old = {Operation.parse(name): Outcomes(*rows.pop(name).calls) for name in names}
        return cls(rows, waiting, open=open_calls, operations=Totals(old=old))


@dataclass(frozen=True)
class StepStats:
    """The measurements of the canary's current rollout step so far."""

    canary: ServiceCanary
    new: Calls
    old: Calls
    recent_new: Calls
    recent_old: Calls
    span_s: float  # since this leader began to measure the step
    watched_s: float  # like `span_s`, but restarts when measurements are lost
    waiting: int  # calls that wait for the new version's response now
    hung: int  # stalled calls, or the minimum of `waiting` over RECENT_S if that is higher
    old_waiting: int  # the peak of waiting calls at the old version
    open: int  # `waiting` plus the calls whose response has begun
    old_open: int
    last_interval: tuple[int, int]  # the new version's (confirmed, sent but not received) calls
    past: PreviousSteps
    statuses: int  # the new version's `Tally.statuses`
    operations: OperationStats
    waiting_by_operation: Mapping[Operation, int]

    @cached_property
    def worst_operation(self) -> Finding | None:
        return None if self.canary.no_compare else next(iter(self.operations.findings()), None)

    def compare(self, measure: Measure, new: Share, old: Share) -> Comparison:
        return Comparison(new, old, measure.margin, self.past.excess.get(measure.name, Excess()))

    @property
    def traffic_share(self) -> float:
        """The new version's share of the traffic. Routes and sticky callers can raise it above its weight."""
        calls = self.new.confirmed
        return max(self.canary.weight / 100, calls / (calls + self.old.confirmed + 1))

    def has_baseline(self, new: Calls, old: Calls) -> bool:
        enough = min(new.confirmed, self.canary.min_requests) / BASELINE_PART
        return self.canary.weight < 100 and old.confirmed > 0 and old.confirmed >= enough

    @cached_property
    def baseline(self) -> Baseline:
        return build_baseline(self.old) if self.has_baseline(self.new, self.old) else self.past.baseline

    def _scale_to_full(self, old: int, past: int) -> int:
        return max(past, math.ceil(old / (1 - self.traffic_share)) if self.traffic_share < 1 else 0)

    @property
    def expected_waiting(self) -> float:
        """How many waiting calls are normal: estimated from the old version, or from finished slow calls."""
        at_full_traffic = self._scale_to_full(self.old_waiting, self.past.waiting)
        return max(at_full_traffic * self.traffic_share, self._long_calls)

    @property
    def expected_open(self) -> float:
        return max(self._scale_to_full(self.old_open, self.past.open) * self.traffic_share, self._long_calls)

    @cached_property
    def _long_calls(self) -> float:
        """Estimates the number of concurrent long calls from finished calls' durations (Little's law)."""
        spans = pairwise(WAIT_BOUNDS_S)
        waited_s = sum(self.new.count(slower_than(low)).sure * (high - low) for low, high in spans)
        return waited_s / max(1.0, self.span_s)

    def accumulate(self) -> PreviousSteps:
        excess = dict(self.past.excess)
        for measure, (old, _) in compared_measures(self.canary, self.baseline):
            comparison = self.compare(measure, self.new.count(measure.axis).confirmed, old.confirmed)
            excess[measure.name] = comparison.excess.plus(comparison.past)
        is_enough = self.old.confirmed >= self.canary.min_requests / BASELINE_PART
        return PreviousSteps(
            self.baseline if is_enough else self.past.baseline,
            self._scale_to_full(self.old_waiting, self.past.waiting),
            excess,
            self._scale_to_full(self.old_open, self.past.open),
            self.operations.accumulate(),
        )


class Trial:
    """Measures one rollout step of a canary under one leader. Times are monotonic seconds."""

    def __init__(self, new_target: str, old_target: str, now_s: float, past: PreviousSteps) -> None:
        self.new = Meter(new_target, now_s)
        self.old = Meter(old_target, now_s)
        self.since_s = self._began_s = now_s  # `since_s` restarts whenever measurements are lost
        self.past = past
        self._waited: deque[tuple[float, int]] = deque([(now_s, 0)])  # (time, waiting) for `_min_waiting`
        self._old_waiting = 0
        self._old_open = 0
        self._counted = deque([(now_s, 0, 0)])  # samples of (time, confirmed calls, unseen calls)

    def measure(self, canary: ServiceCanary, now_s: float, trust: Trust, old_trust: Trust) -> StepStats:
        """Samples the open calls, and returns all measurements so far. Call this about once a second."""
        open_calls, waiting, stalled = self.new.open_counts(now_s, trust)
        old_open, old_waiting, _ = self.old.open_counts(now_s, old_trust)
        self._old_open = max(self._old_open, old_open)
        self._old_waiting = max(self._old_waiting, old_waiting)
        new = self.new.whole.reconcile(trust)
        return StepStats(
            canary,
            new,
            self.old.whole.reconcile(old_trust),
            self.new.recent(now_s).reconcile(trust),
            self.old.recent(now_s).reconcile(old_trust),
            now_s - self._began_s,
            0.0 if self.new.has_losses else now_s - self.since_s,
            waiting,
            max(stalled, self._min_waiting(now_s, waiting)),
            self._old_waiting,
            open_calls,
            self._old_open,
            self._counts_since(now_s - canary.interval_ms / 1000, now_s, new),
            self.past,
            self.new.statuses,
            self._operation_stats(canary, now_s, new, trust),
            self.new.operations.waiting(now_s),
        )

    def _operation_stats(
        self, canary: ServiceCanary, now_s: float, new: Calls, trust: Trust
    ) -> OperationStats:
        """Returns this step's call counts by operation, for the new and the old version.

        If the canary sets an error or 4xx limit above MARGIN, that limit replaces the margin of each
        operation.
        """
        limits = {ERRORS: canary.max_error_percent, CLIENT_ERRORS: canary.max_4xx_percent}
        margins = {measure: max(MARGIN, (percent or 0) / 100) for measure, percent in limits.items()}
        old = self.old.operations
        stats = OperationStats.of_meter(self.new, now_s, trust, new, old.as_baseline(), old.latency)
        return replace(stats, margins=margins, past=self.past.operations)

    def _counts_since(self, since_s: float, now_s: float, new: Calls) -> tuple[int, int]:
        """Returns the counts of confirmed calls and of unseen (sent but not received) calls since `since_s`.

        Older calls are left out, because some stay unseen for ever: after a leader restarts, callers may
        resume reporting before the called instances do.
        """
        counted = self._counted
        confirmed = new.confirmed
        unseen = new.undelivered
        if now_s - counted[-1][0] >= 1:
            counted.append((now_s, confirmed, unseen))
        while len(counted) > 1 and counted[1][0] <= since_s:
            counted.popleft()
        return max(0, confirmed - counted[0][1]), max(0, unseen - counted[0][2])

    def _min_waiting(self, now_s: float, waiting: int) -> int:
        """Records the number of unanswered calls, and returns its minimum over the last RECENT_S seconds.

        The minimum reveals a version that hangs only some calls.
        """
        waited = self._waited
        while waited and waited[-1][1] >= waiting:
            waited.pop()
        waited.append((now_s, waiting))
        while now_s - waited[0][0] > RECENT_S:
            waited.popleft()
        return waited[0][1]
