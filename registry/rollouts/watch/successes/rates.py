"""Compares one edge's calls in one span with its baseline.

The expected count is the baseline's rate times the span. Two things make a healthy edge differ from that.
Chance: calls are taken to arrive independently, so a count varies by its square root, both in the span and
in the baseline. Drift: users come and go, more so as time passes. Only what lies beyond both is a loss.

This errs in two ways. Calls that come in bursts vary more, so a pause looks like a loss, and `losses.py`
asks for more than a loss. And an edge that expects under ten calls can lose all of them within its noise.
"""

import math
from dataclasses import dataclass
from typing import NamedTuple

from ....catalog.tables.change_watches import Baseline, Profile
from ....measurements.flows import Pair
from ....measurements.window import SPAN_S
from .counts import EdgeCounts

DEVIATIONS = 3  # of a Poisson count
DRIFT = 0.2  # the share by which a rate may differ from the baseline at once
DRIFT_PER_S = 0.001
DRIFT_MAX = 0.5


class Span(NamedTuple):
    """A stretch of time that ends now. Reports come once a period, so they may cover more or less of it."""

    length_s: float
    period_s: float
    watched_s: float  # the time since the change
    begins_with_change: bool

    @property
    def least_s(self) -> float:
        """What the reports are taken to cover when successes are counted."""
        return self.length_s - self.period_s / 2

    @property
    def most_s(self) -> float:
        """What they are taken to cover when bad calls are counted."""
        return self.least_s + self.period_s

    @property
    def drift(self) -> float:
        return min(DRIFT_MAX, DRIFT + DRIFT_PER_S * self.watched_s)


@dataclass(frozen=True, slots=True)
class Rates:
    baseline: Baseline
    profile: Profile
    good: int
    expected: float
    deviation: float  # one standard deviation of `expected`, by chance alone
    noise: float  # how far `good` may fall short of `expected` by chance and drift
    excess_bad: float  # the other calls beyond their usual number and its noise
    confirmed: int  # the successes that the called side reports
    excused: int  # counted as good, because they failed behind a gateway that forwards them as before

    @property
    def pair(self) -> Pair:
        return self.baseline.source, self.baseline.destination

    @property
    def missing(self) -> float:
        return self.expected - self.good

    @property
    def lost(self) -> float:
        """The missing successes that noise does not explain."""
        return self.expected - self.noise - self.good

    @property
    def gained(self) -> float:
        """The successes above the expected ones. One deviation is allowed for, to find a gain readily."""
        return max(0, self.good - self.excused - self.expected - self.deviation)


def compare_rates(baseline: Baseline, profile: Profile, sides: EdgeCounts, span: Span) -> Rates:
    counts = sides.like_baseline(profile)
    excused = counts.failed if profile.only_admitted else 0
    good = counts.successes(profile) + excused
    expected = baseline.per_minute / 60 * span.least_s
    if profile.only_admitted and counts.outages > 1:  # clients that wait for answers send fewer calls
        expected = min(expected, good)

    # The baseline's own error grows with the span to which it is scaled.
    variance_per_call = 1 + span.least_s / (profile.measured_s or SPAN_S)

    def deviation(calls: float) -> float:
        return math.sqrt(calls * variance_per_call)

    def noise(calls: float) -> float:
        return math.hypot(calls * span.drift, DEVIATIONS * deviation(calls))

    bad = counts.calls - good
    usual_bad = profile.others_per_minute / 60 * span.most_s
    return Rates(
        baseline,
        profile,
        good=good,
        expected=expected,
        deviation=deviation(expected),
        noise=noise(expected),
        excess_bad=max(0, bad - usual_bad - noise(usual_bad)),
        confirmed=sides.by_called.successes(profile),
        excused=excused,
    )
