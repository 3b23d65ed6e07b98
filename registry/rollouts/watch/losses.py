"""Decides whether a drop in one proxy's successful calls proves harm, during `weft apply --watch`. Sans-IO.

A caller that stops looks like an outage. So a loss needs a second sign: bad calls have taken the place of the
good ones, or the change has altered their listener or ended their export.

The edges of a proxy are judged together: its own refusals name no service, and a gateway's rules move calls
between its edges.
"""

import math
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from weft.kernel.outcomes import OUTSIDE
from weft.protocol.findings import Doubt, Kind, RolloutFinding
from weft.protocol.peers import split_qualified

from ...catalog.tables.change_watches import Baseline, Exposure, Profile
from ...measurements.calls import MISSING, Calls
from ...measurements.flows import Pair
from ...measurements.meter import RECENT_S
from ...measurements.sample import Sample
from ...measurements.window import SPAN_S
from ..judge.chance import LIKELY
from ..judge.compare import BAD_CALLS_MIN, DEAD_CALLS_MIN, Standard, judge

CEASED = 0.1  # of the expected successes


class Rate(NamedTuple):
    """One edge's calls in `span_s` seconds."""

    old: Baseline
    profile: Profile
    new: Sample
    span_s: float

    @property
    def good(self) -> int:
        return successes(self.new.by_callers, self.profile)

    @property
    def expected(self) -> float:
        return self.old.per_minute / 60 * self.span_s

    @property
    def variance(self) -> float:
        """The baseline's own error grows with the span to which it is scaled."""
        return self.expected * (1 + self.span_s / (self.profile.measured_s or SPAN_S))

    @property
    def gained(self) -> float:
        return max(0, self.good - self.expected - math.sqrt(self.variance))

    @property
    def extra_bad(self) -> float:
        """The other calls beyond their usual number and its noise."""
        usual = self.profile.others_per_minute / 60 * self.new.span_s
        noise = usual * MISSING.margin + 2 * math.sqrt(usual)
        return max(0, self.new.by_callers.ended - self.good - usual - noise)


def successes(calls: Calls, profile: Profile) -> int:
    """A TCP connection has no status. On an edge that had bodies, one without a byte is no success."""
    if profile.has_bodies and not calls.response_bytes:
        return 0
    return calls.successes if profile.counts_redirects else max(0, calls.successes - calls.redirected)


def find_losses(
    rates: Sequence[Rate], watched_s: float, *, is_recent: bool
) -> Iterator[tuple[Pair, RolloutFinding]]:
    """Slow callers often pause for as long as the recent window, so their silence there says nothing."""
    refused = sum(rate.extra_bad for rate in rates if rate.old.source == OUTSIDE)
    all_extra = sum(rate.extra_bad for rate in rates)
    # What the edges have gained that may take another's calls: those of a shifted edge may go to any.
    takers = {False: [rate for rate in rates if rate.profile.is_shifted], True: rates}
    gained = {key: sum(rate.gained for rate in own) for key, own in takers.items()}
    variance = {key: sum(rate.variance for rate in own) for key, own in takers.items()}
    for rate in rates:
        pair = rate.old.source, rate.old.destination
        is_shifted = rate.profile.is_shifted
        good = rate.good + round(gained[is_shifted])
        measured_s = rate.profile.measured_s or SPAN_S
        old = Sample.of(Calls(round(rate.old.per_minute / 60 * measured_s)), measured_s)
        verdict = judge(Sample.of(Calls(good), rate.span_s), old, Standard((MISSING,)))
        if verdict.findings and rate.expected >= DEAD_CALLS_MIN:
            extra_bad = all_extra if rate.profile.exposure == Exposure.DIRECT else rate.extra_bad + refused
            hidden = 3 * math.sqrt(max(0, variance[is_shifted] - rate.variance * is_shifted))
            yield pair, _weigh(rate, verdict.findings[0], extra_bad, hidden, is_early=watched_s <= RECENT_S)
        elif not (good or is_recent) and rate.expected > LIKELY:  # chance would hardly give no call at all
            yield pair, RolloutFinding(Kind.MISSING, old_calls=rate.old.per_minute, doubt=Doubt.FEW_CALLS)


def _weigh(
    rate: Rate, loss: RolloutFinding, extra_bad: float, hidden: float, *, is_early: bool
) -> RolloutFinding:
    """So many calls as are `hidden` may have moved to other edges unseen. Later, users come and go."""
    old = rate.old
    missing = rate.expected - rate.good
    has_stopped = rate.good <= rate.expected * (0.5 if is_early else CEASED)
    is_replaced = extra_bad >= max(BAD_CALLS_MIN, missing / 3)
    if is_replaced or (has_stopped and old.may_close):
        seen = successes(rate.new.by_called, rate.profile)
        doubt = Doubt.NONE if seen < rate.expected - missing / 2 else Doubt.ONE_SIDE
    elif has_stopped and missing > hidden:
        doubt = Doubt.CALLER_STOPPED
    else:
        doubt = Doubt.CHANCE if old.may_close else Doubt.TRAFFIC
    kind = Kind.MISSING
    if old.may_close:
        kind = Kind.UNEXPORTED if split_qualified(old.source)[1] else Kind.CLOSED
    return loss._replace(kind=kind, bad=round(extra_bad) * is_replaced, doubt=doubt)
