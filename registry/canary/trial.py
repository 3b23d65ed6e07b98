"""What one leader has measured of a canary: both versions in this step, and what earlier steps showed."""

import math
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from itertools import pairwise

from ..config_entries.canary import CanaryBaseline, ServiceCanary
from ..measurements.evidence import Calls, Count, Trust, slower_than
from ..measurements.meter import RECENT_S, Meter
from .chance import Excess, over_old
from .checks import Baseline, OldCalls, baseline_of, comparisons

BASELINE_PART = 4  # the old version needs a quarter of the new one's calls, or of MinRequests
WAITING = "waiting"
WAIT_BOUNDS_S = (1.0, 1.5, 2.5, 5.0, 10.0, 25.0, 100.0, 600.0)


@dataclass(frozen=True, slots=True)
class Past:
    """The old version's last window, and the new version's excess in all finished steps, by measure.

    `waiting` is how many calls would wait at the old version if it had all the traffic.
    """

    baseline: Baseline = field(default_factory=dict)
    waiting: int = 0
    excess: Mapping[str, Excess] = field(default_factory=dict)

    @property
    def stored(self) -> tuple[CanaryBaseline, ...]:
        """What the next leader needs of it, if the old version gets no more calls."""
        rows = {**self.baseline, WAITING: OldCalls(Count(sure=self.waiting))}
        return tuple(
            CanaryBaseline(measure=name, seconds=it.seconds, counts=tuple(map(float, it.calls)))
            for name, it in rows.items()
        )

    @classmethod
    def of(cls, stored: tuple[CanaryBaseline, ...]) -> "Past":
        rows = {it.measure: OldCalls(Count(*map(int, it.counts)), it.seconds) for it in stored}
        waiting = rows.pop(WAITING, OldCalls(Count())).calls.sure
        return cls(rows, waiting)


@dataclass(frozen=True)
class Measured:
    """A step so far. Times are seconds."""

    canary: ServiceCanary
    new: Calls
    old: Calls
    recent_new: Calls
    recent_old: Calls
    span_s: float  # since this leader began to measure the step
    watched_s: float  # the same, or since it last lost calls
    waiting: int  # at the new version now
    hung: int  # of those: the stalled ones, or the fewest that waited in the last RECENT_S
    old_waiting: int  # the most that waited at the old version
    past: Past

    @property
    def share(self) -> float:
        """The new version's part of the traffic. Routes and sticky callers can make it exceed the weight."""
        calls = self.new.confirmed
        return max(self.canary.weight / 100, calls / (calls + self.old.confirmed + 1))

    def has_baseline(self, new: Calls, old: Calls) -> bool:
        """Whether the old version has enough calls in the window of the new one's."""
        enough = min(new.confirmed, self.canary.min_requests) / BASELINE_PART
        return self.canary.weight < 100 and old.confirmed > 0 and old.confirmed >= enough

    @cached_property
    def baseline(self) -> Baseline:
        return baseline_of(self.old) if self.has_baseline(self.new, self.old) else self.past.baseline

    @property
    def old_waiting_at_full(self) -> int:
        now = math.ceil(self.old_waiting / (1 - self.share)) if self.share < 1 else 0
        return max(now, self.past.waiting)

    @cached_property
    def expected_waiting(self) -> float:
        """Calls that wait for a good reason: the old version has them too, or the new one answers such calls.

        By Little's law, the time that answered calls waited gives the number that wait at any moment.
        """
        spans = pairwise(WAIT_BOUNDS_S)
        waited_s = sum(self.new.count(slower_than(low)).sure * (high - low) for low, high in spans)
        return max(self.old_waiting_at_full * self.share, waited_s / max(1.0, self.span_s))

    def passed(self) -> Past:
        """What the next step inherits."""
        excess = dict(self.past.excess)
        for measure, (old, _) in comparisons(self.canary, self.baseline):
            new = self.new.count(measure.axis)
            found = over_old(new.sure, new.good + new.sure, old.sure, old.good + old.sure, measure.margin)
            excess[measure.name] = found.plus(excess.get(measure.name, Excess()))
        is_enough = self.old.confirmed >= self.canary.min_requests / BASELINE_PART
        return Past(self.baseline if is_enough else self.past.baseline, self.old_waiting_at_full, excess)


class Trial:
    """One step under one leader. Times are seconds of a clock that does not go back."""

    def __init__(self, new_target: str, old_target: str, now_s: float, past: Past) -> None:
        self.new, self.old = Meter(new_target, now_s), Meter(old_target, now_s)
        self.since_s = self._began_s = now_s  # `since_s` moves when calls are lost
        self.past = past
        self._waited: deque[tuple[float, int]] = deque([(now_s, 0)])  # rising in time and in number
        self._old_waiting = 0

    def measured(self, canary: ServiceCanary, now_s: float, trust: Trust, old_trust: Trust) -> Measured:
        """It must be asked about once a second."""
        waiting, stalled = self.new.waiting(now_s, trust)
        self._old_waiting = max(self._old_waiting, self.old.waiting(now_s, old_trust)[0])
        return Measured(
            canary,
            self.new.whole.weighed(trust),
            self.old.whole.weighed(old_trust),
            self.new.recent(now_s).weighed(trust),
            self.old.recent(now_s).weighed(old_trust),
            now_s - self._began_s,
            0.0 if self.new.has_losses else now_s - self.since_s,
            waiting,
            max(stalled, self._fewest(now_s, waiting)),
            self._old_waiting,
            self.past,
        )

    def _fewest(self, now_s: float, waiting: int) -> int:
        """A sliding minimum. It finds a version that answers only some calls, which never stalls."""
        waited = self._waited
        while waited and waited[-1][1] >= waiting:
            waited.pop()
        waited.append((now_s, waiting))
        while now_s - waited[0][0] > RECENT_S:
            waited.popleft()
        return waited[0][1]
