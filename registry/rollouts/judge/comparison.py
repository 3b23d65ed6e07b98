"""Sans-IO. The one comparison: has the share of bad calls grown by more than a margin and chance explain?

A watch compares the calls after a change with those before it, and a canary the new version with the old one.
Both do so for all calls and for each operation. So does the check of an automatic step.

A surprise (`neg_log_p`) of s means that chance gives such a result with a probability below exp(-s). The
bounds hold for few calls too, unlike standard deviations.
"""

import math
from typing import NamedTuple

from weft.protocol.findings import Doubt, Finding

from ...measurements.evidence import Share
from ...measurements.harm import Measure

SUSPECT = 0.15
"""Above this surprise (about half a standard deviation), the leader waits longer before shifting traffic."""

LIKELY = math.log(100)
"""The surprise at which a test that runs once is significant: p < 0.01."""

CERTAIN = math.log(1_000_000)
"""The surprise at which a test that runs every second is significant: p < 0.000001."""

RELATIVE_MARGIN = 0.1  # the new version's share of bad calls may be this fraction above the old version's
FAR_MARGIN = 0.05  # wide enough for an old share that is too low by chance


class Excess(NamedTuple):
    """The number of bad calls above the tolerated number, and its variance.

    The excesses of several windows add up, whatever the weights and the traffic in each (Mantel-Haenszel).
    """

    calls: float = 0.0
    variance: float = 0.0

    def plus(self, other: "Excess") -> "Excess":
        return Excess(self.calls + other.calls, self.variance + other.variance)

    @property
    def neg_log_p(self) -> float:
        """How unlikely the excess is, as -log(p), by Bennett's bound (Chernoff's for a Poisson count)."""
        calls, variance = self
        if calls <= 0:
            return 0.0
        return (variance + calls) * math.log1p(calls / variance) - calls if variance else math.inf


def excess_over_expected(bad: int, expected: float) -> Excess:
    return Excess(bad - expected, expected)


def tolerated_share(old_share: float, margin: float) -> float:
    return old_share * (1 + RELATIVE_MARGIN) + margin


class Comparison(NamedTuple):
    """The new share may exceed the old one by RELATIVE_MARGIN of that, plus `margin`.

    `past` is the excess of a canary's earlier steps.
    """

    new: Share
    old: Share
    margin: float = 0.0
    past: Excess = Excess()

    @property
    def excess(self) -> Excess:
        """The null hypothesis is that bad calls fall among the new and the old ones at random."""
        new, old = self.new, self.old
        if not new.calls or not old.calls:
            return Excess()
        total = new.calls + old.calls
        weight = new.calls * old.calls / total
        share = (new.bad + old.bad) / total
        tolerated = tolerated_share(old.value, self.margin)
        return Excess(weight * (new.value - tolerated), weight * share * (1 - share) * total / (total - 1))

    @property
    def surprise(self) -> float:
        excess = self.excess
        return max(excess.neg_log_p, excess.plus(self.past).neg_log_p)

    def with_bad(self, bad: int) -> "Comparison":
        return self._replace(new=Share(bad, self.new.calls))

    def finding(self, measure: Measure, doubt: Doubt = Doubt.NONE, statuses: int = 0) -> Finding:
        slow_above_us = round(measure.slow_above_s * 1e6)
        return Finding(measure.kind, *self.new, *self.old, doubt, "", statuses, slow_above_us)


def is_far_worse(new: Share, old: Share, tests: int = 1) -> bool:
    """Takes the old share as exact.

    With few old calls, no comparison could prove the new ones worse, and that must not count in their favour.
    """
    excess = excess_over_expected(new.bad, new.calls * tolerated_share(old.value, FAR_MARGIN))
    return excess.neg_log_p > LIKELY + math.log(tests)


def weigh(confirmed: float, reported: float, tests: int = 1) -> Doubt | None:
    """Returns what doubt is left that the calls got worse, or None if they did not.

    The arguments are the surprises of the bad calls that both sides report, and of those that any does.
    """
    if confirmed > CERTAIN:
        return Doubt.NONE
    if reported > CERTAIN:
        return Doubt.ONE_SIDE
    return Doubt.CHANCE if reported > LIKELY + math.log(tests) else None  # Bonferroni's correction
