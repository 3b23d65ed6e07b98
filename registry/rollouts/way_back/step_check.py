"""Judges an automatic rollback or undo by what callers saw before and after it.

A step has made things worse if callers fare worse than before it for LASTING_S in a row. A shorter outage is
not worth the return to a harmful version. Only the leader that took the step checks it, because a new one
lacks the figures from before.
"""

from collections.abc import Mapping
from functools import reduce

from weft.protocol.findings import Finding, Kind

from ...catalog.state import State
from ...measurements.evidence import Share
from ...measurements.tally import Tally
from ...observe.aggregator import Aggregator
from ..judge.callers import bad_calls, seen_by_callers, sum_by_caller
from ..judge.comparison import LIKELY, Comparison, Excess
from .destinations import Move

CHECK_S = 30  # how long a step is checked, and the longest span before it that it is compared with
SETTLE_S = 2  # by then the step has reached the sidecars, and they have reported the calls from before it
MOMENT_S = 3  # an outage that began just before the step shows only in so short a span
LASTING_S = 10
RETURN_S = 600  # how long a step waits for its destination, which may only be restarting
MARGIN = 0.05


class StepCheck:
    """Create it just before the step. `since_s` is when the routing that the step ends came into force.

    It judges the calls to the services of `move`, and to `services`.
    """

    def __init__(self, aggregator: Aggregator, move: Move, since_s: float, *services: str) -> None:
        self._aggregator = aggregator
        self.move = move
        self._services = move.services | {*services}
        self._taken_s = aggregator.now()
        self._worse_since_s = self._taken_s + SETTLE_S
        self._complete_since_s = aggregator.complete_since_s
        span_s = min(CHECK_S, self._taken_s - since_s)
        self._before = self._sent(span_s)
        self._moment = self._sent(min(span_s, MOMENT_S))

    def _sent(self, span_s: float) -> dict[str, Share]:
        sent = sum_by_caller(self._aggregator.calls_to(self._services, span_s), inbound=False)
        return {caller: _unsuccessful(tally) for caller, tally in sent.items()}

    @property
    def is_over(self) -> bool:
        has_ended = self._aggregator.now() > self._taken_s + SETTLE_S + CHECK_S
        return has_ended or self._aggregator.complete_since_s != self._complete_since_s

    def find_harm(self, state: State) -> Finding | None:
        """Returns the figures if callers fare clearly worse than before the step. Call it once a second."""
        now_s = self._aggregator.now()
        span_s = now_s - self._worse_since_s
        if span_s <= 0:
            return None
        recent = _total(self._seen(state, min(span_s, MOMENT_S)))
        if recent.calls and recent.value <= _total(self._before).value:
            self._worse_since_s = now_s
            return None
        if span_s < LASTING_S:
            return None
        after = self._seen(state, span_s)
        is_significant = _excess(after, self._before).neg_log_p > LIKELY
        if not is_significant or _excess(after, self._moment).calls < 0:
            return None
        return Finding(Kind.PUT_BACK, *_total(after), *_total(self._before))

    def _seen(self, state: State, span_s: float) -> dict[str, Share]:
        seen = seen_by_callers(self._aggregator.calls_to(self._services, span_s))
        bad = bad_calls(seen, trusts_any_caller=not self.move.can_arrive(state))
        return {caller: Share(bad[caller] + calls.rejected, calls.calls) for caller, calls in seen.items()}


def _excess(after: Mapping[str, Share], before: Mapping[str, Share]) -> Excess:
    """Compares each calling service with itself, and adds the results, so that gains offset losses."""
    excesses = (
        Comparison(after[caller], before[caller], MARGIN).excess for caller in after if caller in before
    )
    return reduce(Excess.plus, excesses, Excess())


def _total(shares: Mapping[str, Share]) -> Share:
    return Share(*map(sum, zip(*shares.values(), strict=True)))


def _unsuccessful(tally: Tally) -> Share:
    """Counts all that may have been the harm that the step was to end, so that a doubt favours the step."""
    others = tally.client_errors + tally.refused + tally.redirected
    return Share(tally.bad + others + tally.stalled, tally.ended + tally.stalled)
