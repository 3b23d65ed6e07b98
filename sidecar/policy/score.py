# Hot path: bench/switch.py
"""Turns the results of an instance's recent calls into its weight in load balancing. Sans-IO.

The score estimates an instance's share of good answers, and compares it with the median instance's. It never
asks why a call went wrong. What all instances do alike, such as a broken page, a throttled client or an
overload, lowers all shares and cancels out. An instance that does better than the median, perhaps because it
answers 200 to everything, gains nothing.

A failure is wrong whatever the others do, so of two instances the one that fails less is the measure. A
rejection, such as 403, may be the right answer, so it takes a majority to outvote it.
"""

from collections.abc import Iterable, Sequence
from math import inf, sqrt
from statistics import median_high, median_low
from typing import Final

MEMORY_CALLS: Final = 30  # a record covers at most about so many calls
PRIOR_CALLS = 2  # every instance is presumed to have answered so many calls like the pool as a whole
TOLERANCE = 1.15  # an instance whose share is this close to the median has its full weight
SHARPNESS = 8  # beyond that, half the share gives about a hundredth of the weight
# Where the other instances answer badly too, chance explains a deficit of some standard deviations.
LIKELY_DEVIATIONS = 1.25  # up to so many, the weight stays 1
CERTAIN_DEVIATIONS = 2.5  # up to so many, the weight is at least TIE_WEIGHT
TIE_WEIGHT = 0.6  # loses a tie, but an idle instance with it still beats one with an open call

# Records fade, so that an avoided instance is tried again. That may cost a call, so a half-life lasts until
# the pool has given HALF_LIFE_CALLS good answers for each instance, one after another. So a record outlasts
# the calls that are under way, however long they take.
HALF_LIFE_CALLS = 5
HALF_LIFE_MIN_S = 2.0
MEMORY_S = 45.0  # however few calls there are, a record is cleared so long after its last bad result


class Record:
    """The recent results of one instance, as fading sums."""

    __slots__ = (
        "bad_at", "bad_in_a_row", "calls", "good", "new_good", "passing_failures", "rejected", "unscored",
    )  # fmt: skip

    def __init__(self, now: float = 0.0) -> None:
        self.calls = 0.0
        self.good = 0.0
        self.rejected = 0.0
        self.unscored = 0.0  # the failures of a streak that have yet to enter `calls`
        self.passing_failures = 0.0  # failures after which the instance has succeeded again
        self.new_good = 0.0  # good answers since the last tick; calls that were open together count as one
        self.bad_in_a_row = 0
        self.bad_at = now  # when the last bad result came

    def add_good(self, open_before: int) -> None:
        """Adds a good answer of an instance that had `open_before` of our calls when it got this one."""
        self._add(1.0)
        self.good += 1
        self.new_good += 1 / (1 + open_before) if open_before > 0 else 1.0
        self.bad_in_a_row = 0

    def add_bad(self, now: float) -> None:
        self._add(1.0)
        self.continue_bad_run(now)

    def add_rejection(self, now: float) -> None:
        self.add_bad(now)
        self.rejected += 1

    def add_failure(self, part: float = 1.0) -> None:
        """Adds a failure of a streak, as `part` of a call. It lowers the share only with `score_failures`."""
        self.unscored += part

    def continue_bad_run(self, now: float) -> None:
        self.bad_at = now
        self.bad_in_a_row += 1

    def score_failures(self) -> None:
        self._add(min(self.unscored, MEMORY_CALLS))
        self.unscored = 0.0

    def end_streak(self, length: int) -> None:
        self.score_failures()
        self.passing_failures += min(length, MEMORY_CALLS)

    def _add(self, calls: float) -> None:
        self._fade(1 - calls / MEMORY_CALLS)
        self.calls += calls

    def tick(self, half_lives: float) -> None:
        self._fade(0.5**half_lives)
        self.new_good = 0.0

    def _fade(self, kept: float) -> None:
        self.calls *= kept
        self.good *= kept
        self.rejected *= kept
        self.passing_failures *= kept

    def forget_bad_results(self) -> None:
        self.calls = self.good
        self.rejected = 0.0
        self.unscored = 0.0
        self.passing_failures = 0.0
        self.bad_in_a_row = 0

    def is_better_than(self, usual: float) -> bool:
        """Whether the instance has answered well clearly more often than the `usual` share says."""
        return self.good > TOLERANCE * usual * self.calls

    def share(self, usual: float) -> float:
        """Estimates the instance's share of good answers. Without calls, that is the `usual` one."""
        return (self.good + PRIOR_CALLS * usual) / (self.calls + PRIOR_CALLS)


def total_of(records: Iterable[Record]) -> Record:
    total = Record()
    for record in records:
        total.calls += record.calls
        total.good += record.good
        total.rejected += record.rejected
        total.passing_failures += record.passing_failures
    return total


def usual_share(total: Record) -> float:
    """The share of good answers of a whole pool. It is 1 without calls, and never 0."""
    return (total.good + 1) / (total.calls + 1)


def median_shares(records: Sequence[Record], total: Record) -> tuple[float, float]:
    """The share of good answers of the median instance: if rejections win a tied vote, and if they lose it.

    `total` is the sum of the records.
    """
    usual = usual_share(total)
    usually_answered = (total.good + total.rejected + 1) / (total.calls + 1)
    answered = [
        (record.good + record.rejected + PRIOR_CALLS * usually_answered) / (record.calls + PRIOR_CALLS)
        for record in records
    ]
    accepted = [record.share(usual) / share for record, share in zip(records, answered, strict=True)]
    return median_high(answered) * median_low(accepted), median_high(answered) * median_high(accepted)


def failure_rate_of_others(total: Record, own: Record) -> float:
    """How often the other instances fail a call and recover. Adds a deviation for the small sample."""
    failures = max(total.passing_failures - own.passing_failures, 0.0)
    good = max(total.good - own.good, 0.0)
    return (failures + sqrt(failures)) / (failures + good + 1)


def deficit_of(own: Record, total: Record, median_share: float) -> float:
    """By how many standard deviations the instance's good answers fall short of the median instance's share.

    `total` includes `own`. If the other instances answer only well, any deficit is infinite.
    """
    missing_answers = median_share * own.calls - own.good
    if missing_answers <= 0:
        return 0.0
    others = max(total.calls - own.calls, 0.0)
    others_bad = max(others - (total.good - own.good), 0.0) / (others + 1)
    deviation = sqrt(own.calls * others_bad * (1 - others_bad))
    return missing_answers / deviation if deviation else inf


def weight_of(closeness: float, deficit: float) -> float:
    """The factor, above 0 and up to 1, for an instance with `closeness` times the median's share."""
    if deficit <= LIKELY_DEVIATIONS:
        return 1.0
    weight = min(1.0, TOLERANCE * closeness) ** SHARPNESS
    return weight if deficit > CERTAIN_DEVIATIONS else max(weight, TIE_WEIGHT)


def half_lives_per_second(records: Sequence[Record]) -> float:
    """How fast these records of a pool fade, judged by the last second.

    The more calls go wrong everywhere, the more it takes to tell instances apart, so the slower they fade.
    """
    good_per_instance = sum(record.new_good for record in records) / max(len(records), 1)
    clarity = usual_share(total_of(records)) ** 2
    return min(good_per_instance * clarity / HALF_LIFE_CALLS, 1 / HALF_LIFE_MIN_S)
