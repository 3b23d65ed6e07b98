"""Evaluates the stop conditions of experiments and canaries, such as `error-rate>5%` or `p99>500ms`.

A condition is met if the callers' figures exceed its limit, or the called instances' own. Callers see the
calls that time out or never arrive, and instances see the failures that a retry hides. Injected failures do
not count, because only their consequences matter. Injected delays do count.

One instance could hide the others' failures by reporting false successes, so each condition is also evaluated
without the most successful instance.
"""

from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from weft.protocol.stop_conditions import REQUESTS_MIN
from weft.telemetry.histogram import FINE_BOUNDS_S

from ...config_entries.stop_conditions import ERROR_RATE, QUANTILES, Condition
from ...measurements.gauges import STALL_S
from ...measurements.harm import given_up
from ...measurements.tally import FINE, Edge, Tally
from .callers import bad_calls, seen_by_callers, sum_by_caller

SPAN_S = 10.0
"""The evaluation window: long enough for a rate, and short enough to stop soon."""

NO_DATA_TIMEOUT_S = 12.0
"""An experiment stops after this long without measurements. The time is enough for sidecars to reconnect, and
for callers to report."""


def _delivered_calls(tally: Tally) -> int:
    return tally.ended - tally.injected - tally.refused


def app_error_rate(tally: Tally) -> float:
    """Returns the share of failed or given-up calls among the calls that reached the application."""
    ended = _delivered_calls(tally)
    return (max(0, tally.failed - tally.injected) + given_up(tally)) / ended if ended > 0 else 0.0


def measure(condition: Condition, tally: Tally) -> float:
    if condition.metric == ERROR_RATE:
        return app_error_rate(tally)
    return tally.quantile_s(QUANTILES[condition.metric])


@dataclass(frozen=True, slots=True)
class Finding:
    """An evaluated stop condition. `tally` is None if there were too few calls. `view` is a phrase that says
    whose figures these are, unless they are those of all instances."""

    condition: Condition
    service: str
    tally: Tally | None
    requests: int
    view: str = ""
    span_s: float = SPAN_S

    @property
    def is_met(self) -> bool:
        return self.value > self.condition.limit

    @property
    def value(self) -> float:
        return measure(self.condition, self.tally) if self.tally else 0.0

    @property
    def message(self) -> str:
        """A sentence such as `error-rate of orders is 7.1% (limit: error-rate>5%)`."""
        if self.tally is None:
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
    callers: Tally | None = None,
    *,
    delays: bool = False,
) -> Finding:
    """Evaluates a stop condition for all instances, without the most successful one, and for the callers.

    `service` is the experiment's service. `instances` has one tally for each instance of the watched
    service, and `callers` comes from `callers_view`. `delays` is whether the experiment injects long delays.
    """
    is_on_purpose = delays and condition.watched_service(service) == service
    instances = [_with_stalled(tally, is_on_purpose=is_on_purpose) for tally in instances]
    whole = _build_finding(condition, service, instances)
    others = sorted(instances, key=lambda tally: tally.ended - tally.failed - tally.unanswered)[:-1]
    rest = _build_finding(condition, service, others, WITHOUT_ONE)
    by_callers = _build_finding(condition, service, [callers or Tally()], BY_CALLERS)
    # Callers always measure a little more latency, so theirs is shown only when it matters.
    is_higher = condition.metric == ERROR_RATE and by_callers.value > whole.value
    shown = by_callers if is_higher else whole
    return next((finding for finding in (whole, rest, by_callers) if finding.is_met), shown)


def callers_view(edges: Mapping[Edge, Tally], *, trusts_any_caller: bool) -> Tally:
    """Returns what all callers saw of a service. Nothing confirms their latency, so that needs trust."""
    seen = seen_by_callers(edges)
    bad = bad_calls(seen, trusts_any_caller=trusts_any_caller)
    view = Tally(sum(caller.calls for caller in seen.values()), sum(bad.values()))
    if trusts_any_caller:
        view.fine = Tally.merge(sum_by_caller(edges, inbound=False).values()).fine
    return view


def _with_stalled(tally: Tally, *, is_on_purpose: bool) -> Tally:
    """Counts stalled calls as slow and given up, because a client without a timeout never gives up."""
    stalled = Tally(tally.stalled)
    stalled.fine = tally.stalled << FINE.bits * bisect_left(FINE_BOUNDS_S, STALL_S)
    stalled.unanswered = stalled.given_up = 0 if is_on_purpose else tally.stalled
    return Tally.merge((tally, stalled))


def _build_finding(condition: Condition, service: str, parts: Iterable[Tally], view: str = "") -> Finding:
    total = Tally.merge(parts)
    judged = total if _delivered_calls(total) >= REQUESTS_MIN else None
    return Finding(condition, condition.watched_service(service), judged, total.ended, view)
