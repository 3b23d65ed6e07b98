"""Evaluates the stop conditions of experiments and canaries, such as `error-rate>5%` or `p99>500ms`.

A condition is met if the callers' figures exceed its limit, or the called instances' own. Callers see the
calls that time out or never arrive, and instances see the failures that a retry hides. Injected failures do
not count, because only their consequences matter. Injected delays do count.

One instance could hide the others' failures by reporting false successes, so each condition is also evaluated
without the most successful instance.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from weft.protocol.automatic_steps import REQUESTS_MIN
from weft.telemetry.histogram import FINE_BOUNDS_S

from ...config_entries.stop_conditions import ERROR_RATE, QUANTILES, Condition
from ...measurements.calls import FAILED, NO_CALLS, Calls, given_up
from ...measurements.gauges import STALL_S
from ...measurements.reasons import FAULT, unpack_reasons
from ...measurements.sample import Sample, Trust, Witness
from ...measurements.tally import FINE, Edge, Tally

SPAN_S = 10.0
"""The evaluation window: long enough for a rate, and short enough to stop soon."""

NO_DATA_TIMEOUT_S = 12.0
"""An experiment stops after this long without measurements. The time is enough for sidecars to reconnect, and
for callers to report."""


@dataclass(frozen=True, slots=True)
class ConditionResult:
    """An evaluated stop condition. `view` says whose `calls` these are, unless those of all instances."""

    condition: Condition
    service: str
    calls: Calls
    requests: int  # with the refused and the injected ones
    view: str = ""
    span_s: float = SPAN_S

    @property
    def is_known(self) -> bool:
        return self.calls.ended >= REQUESTS_MIN

    @property
    def is_met(self) -> bool:
        return self.value > self.condition.limit

    @property
    def value(self) -> float:
        if not self.is_known:
            return 0.0
        if self.condition.metric == ERROR_RATE:
            return self.calls.share(FAILED).value
        return self.calls.quantile_s(QUANTILES[self.condition.metric])

    @property
    def message(self) -> str:
        """A sentence such as `error-rate of orders is 7.1% (limit: error-rate>5%)`."""
        if not self.is_known:
            return f"{self.service}: {self.requests} calls in {self.span_s:g} s are too few to judge"
        value = self.condition.format_value(self.value)
        text = f"{self.condition.metric} of {self.service}{self.view} is {value}"
        return f"{text} {self.condition.limit_suffix}"


WITHOUT_ONE = " without the instance that tells of most successes"
BY_CALLERS = " as its callers saw it"


def evaluate_condition(
    condition: Condition,
    service: str,
    instances: Sequence[Tally],
    callers: Calls = NO_CALLS,
    *,
    delays: bool = False,
) -> ConditionResult:
    """Evaluates a stop condition for all instances, without the most successful one, and for the callers.

    `service` is the experiment's service. `instances` has one tally for each instance of the watched
    service, and `callers` comes from `callers_view`. `delays` is whether the experiment injects long delays.
    """
    watched = condition.watched_service(service)
    own = [_delivered(tally, is_on_purpose=delays and watched == service) for tally in instances]
    requests = sum(tally.ended + tally.stalled for tally in instances)
    whole = ConditionResult(condition, watched, Calls.total(own), requests)
    others = sorted(own, key=lambda calls: calls.ended - calls.failed)[:-1]
    rest = ConditionResult(condition, watched, Calls.total(others), requests, WITHOUT_ONE)
    by_callers = ConditionResult(condition, watched, callers, callers.ended, BY_CALLERS)
    # Callers always measure a little more latency, so theirs is shown only when it matters.
    is_higher = condition.metric == ERROR_RATE and by_callers.value > whole.value
    shown = by_callers if is_higher else whole
    return next((finding for finding in (whole, rest, by_callers) if finding.is_met), shown)


def callers_view(edges: Mapping[Edge, Tally], *, trusts_any_caller: bool) -> Calls:
    """Returns what all callers saw of a service. Nothing confirms their latency, so that needs trust."""
    sums = defaultdict[Witness, Tally](Tally)  # these reports name services, but no instances
    for edge, tally in edges.items():
        sums[Witness(edge.inbound, edge.source, edge.source)].add(tally)
    reports = {}
    for witness, tally in sums.items():
        received = sums.get(witness._replace(inbound=True), tally)
        injected = min(tally.failed, max(unpack_reasons(tally.reasons).get(FAULT, 0), received.injected))
        reports[witness] = Calls.from_tally(tally).without(Calls(injected, injected))
    sample = Sample(reports, Trust.ONE_CALLER if trusts_any_caller else Trust.BOTH_SIDES)
    sent = sample.by_callers
    return Calls(sent.ended, sample.count(FAILED).bad, fine=sent.fine * trusts_any_caller)


def _delivered(tally: Tally, *, is_on_purpose: bool) -> Calls:
    """Counts stalled calls as slow and given up, because a client without a timeout never gives up."""
    ended = tally.ended - tally.injected - tally.refused + tally.stalled
    failed = max(0, tally.failed - tally.injected) + given_up(tally) + (0 if is_on_purpose else tally.stalled)
    stalled = tally.stalled << FINE.bits * bisect_left(FINE_BOUNDS_S, STALL_S)
    return Calls(ended, failed, fine=tally.fine + stalled)
