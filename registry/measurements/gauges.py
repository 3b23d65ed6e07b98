"""Tracks the calls that are open now, and which of them hang.

Each sidecar's newest sample replaces its previous one. Summing reports over time would not work, because
sidecars report at different intervals. Times are monotonic seconds.
"""

from collections.abc import Hashable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from .tally import CHECK_FAILED, LONG_WAIT, Edge, Key, Part, Tally

LATE_S = 3  # a sample may be this late, because followers forward samples only once a second
STALL_S = 5  # waiting calls count as stalled if no call with the same `Key.group` is answered for this long
MEMORY_S = 60  # after a response, the calls that were already waiting count as long polls for this long
WATCH_S = 300  # a call that waits this long is assumed to be a watch that awaits its first event
PILE_RISES = 10  # after this many consecutive rises, waiting calls count as stalled even if some get answers
SAMPLE_GAUGES_MAX = 1000  # gauges per sidecar, so that a server can forward the sample in one report
GAUGES_MAX = 200_000  # for all sidecars together, at about 150 bytes each


class Sample(NamedTuple):
    """The open and the waiting calls of one sidecar. The next sample is due within `period_s`."""

    stream: int
    period_s: int
    gauges: Mapping[Key, tuple[int, int]]


Level = tuple[int, int, int]
"""Counts of (open, waiting, stalled) calls. Each is a subset of the one before."""


def build_sample(
    stream: int, period_s: int, calls: Iterable[tuple[Edge, Tally]], parts: Iterable[tuple[Part, Tally]]
) -> Sample:
    gauges: dict[Key, tuple[int, int]] = {}
    tallies: list[tuple[Key, Tally]] = [
        (edge.without_reporter, tally) for edge, tally in calls if tally.open or tally.waiting
    ]
    tallies += [(part, tally) for part, tally in parts if tally.open or tally.waiting]
    for key, tally in tallies[:SAMPLE_GAUGES_MAX]:
        gauges[key] = max(tally.open, tally.waiting), tally.waiting
    return Sample(stream, period_s, gauges)


@dataclass(slots=True)
class _StallTracker:
    """Tracks the unanswered calls that share a `Key.group`, to decide how many of them are stalled."""

    quiet_since_s: float  # the time of the last response, or when calls began to wait
    reported_s: float
    waiting: int = 0
    long_polls: int = 0  # calls that kept waiting while others were answered, as long polls do
    stall_after_s: float = STALL_S  # calls stall after this much silence; slow responses raise it
    is_sending: bool = False  # the report shows an upload, which gets no response until it ends
    watches: int = 0  # calls that have waited for WATCH_S
    lasting: int = 0  # calls that have waited since `lasting_since_s`
    lasting_since_s: float = 0.0
    rises: int = 0  # how often `waiting` rose since it last fell
    risen_s: float = 0.0

    @property
    def stalled(self) -> int:
        has_slow_answers = self.stall_after_s > STALL_S
        if self.rises >= PILE_RISES and self.reported_s - self.risen_s < MEMORY_S and not has_slow_answers:
            return self.waiting - self.watches
        quiet_s = self.reported_s - self.quiet_since_s
        if quiet_s < self.stall_after_s:
            return 0
        return self.waiting - max(self.watches, self.long_polls if quiet_s < MEMORY_S else 0)

    def update(self, now_s: float, gain: int, *, is_rise: bool) -> None:
        if is_rise:
            self.rises = self.rises + 1 if now_s - self.risen_s < MEMORY_S else 1
            self.risen_s = now_s
        elif gain < 0:
            self.rises = 0
        begins_to_wait = gain > 0 and self.waiting <= max(self.long_polls, self.watches) and not self.stalled
        if begins_to_wait or (self.is_sending and not gain):
            self.quiet_since_s = now_s
        self.is_sending = False
        self.reported_s = now_s
        self.waiting = max(0, self.waiting + gain)
        self.long_polls = min(self.long_polls, self.waiting)
        self.lasting = min(self.lasting, self.waiting)
        is_watch = now_s - self.lasting_since_s >= WATCH_S
        self.watches = self.lasting if is_watch else min(self.watches, self.waiting)
        if self.lasting <= self.watches:
            self.lasting = self.waiting
            self.lasting_since_s = now_s


class Gauges:
    """The latest samples of all sidecars. Samples beyond GAUGES_MAX are ignored."""

    def __init__(self) -> None:
        # stream -> (expiry, gauges)
        self._samples: dict[int, tuple[float, Mapping[Key, tuple[int, int]]]] = {}
        self._waits: dict[Hashable, _StallTracker] = {}
        self._failed_checks: dict[int, list[Part]] = {}  # by stream; spares canaries a scan of all gauges
        self._size = 0
        self.changes = 0

    def record_responses(self, now_s: float, tallies: Iterable[tuple[Key, Tally]]) -> None:
        """Records a report's responses. Call it before `put` with the same report's sample."""
        if not self._waits:
            return
        for key, tally in tallies:
            wait = self._waits.get(key.group)
            if wait is None:
                continue
            wait.is_sending |= tally.request_bytes > 0
            if tally.response_bytes or tally.ended > tally.unanswered + tally.failed + tally.refused:
                wait.quiet_since_s = now_s
                wait.long_polls = wait.waiting
                if tally.ended and tally.sum_s > 1 and not (tally.unanswered or tally.failed):
                    slowest_s = max(tally.quantile_s(1.0), tally.sum_s / tally.ended)
                    wait.stall_after_s = max(wait.stall_after_s, 2 * slowest_s)

    def put(self, now_s: float, sample: Sample) -> None:
        _, old = self._samples.pop(sample.stream, (0.0, {}))
        new = sample.gauges if self._size - len(old) + len(sample.gauges) <= GAUGES_MAX else {}
        if new:
            self._samples[sample.stream] = now_s + sample.period_s + LATE_S, new
        self._failed_checks.pop(sample.stream, None)
        if failed := [key for key in new if isinstance(key, Part) and key.kind == CHECK_FAILED]:
            self._failed_checks[sample.stream] = failed
        self._size += len(new) - len(old)
        self.changes += bool(new or old)
        gains: dict[Hashable, int] = {}
        for sign, gauges in ((-1, old), (1, new)):
            for key, (_, waiting) in gauges.items():
                if waiting:
                    gains[key.group] = gains.get(key.group, 0) + sign * waiting
        # A caller's first waiting call does not count towards PILE_RISES, because callers may start one after
        # another and each open a watch.
        waited = {
            key.group for key, level in old.items() if level[1] and isinstance(key, Edge) and not key.inbound
        }
        for group, gain in gains.items():
            self._update_waiting(now_s, group, gain, is_rise=gain > 0 and group in waited)

    def _update_waiting(self, now_s: float, group: Hashable, gain: int, *, is_rise: bool) -> None:
        wait = self._waits.get(group)
        if wait is None:
            if gain <= 0 or len(self._waits) >= GAUGES_MAX:
                return
            wait = self._waits[group] = _StallTracker(now_s, now_s)
        wait.update(now_s, gain, is_rise=is_rise)

    def expire(self, now_s: float) -> None:
        for stream in [stream for stream, (until_s, _) in self._samples.items() if until_s <= now_s]:
            self.put(now_s, Sample(stream, 0, {}))
        self._waits = {
            group: wait
            for group, wait in self._waits.items()
            if wait.waiting or now_s - wait.reported_s < MEMORY_S
        }

    def failed_checks(self) -> Iterator[Part]:
        for parts in self._failed_checks.values():
            yield from parts

    def open_counts(self) -> tuple[dict[Edge, Level], dict[Part, Level]]:
        sums: dict[Key, tuple[int, int]] = {}
        for _, gauges in self._samples.values():
            for key, gauge in gauges.items():
                if (had := sums.get(key)) is None:
                    sums[key] = gauge
                elif isinstance(key, Part) and key.kind == LONG_WAIT:  # an age, and no count
                    sums[key] = max(had, gauge)
                else:
                    sums[key] = had[0] + gauge[0], had[1] + gauge[1]
        edges: dict[Edge, Level] = {}
        parts: dict[Part, Level] = {}
        for key, (open_calls, waiting) in sums.items():
            wait = self._waits.get(key.group) if waiting else None
            level = open_calls, waiting, min(waiting, wait.stalled) if wait else 0
            if isinstance(key, Part):
                parts[key] = level
            else:
                edges[key] = level
        return edges, parts
