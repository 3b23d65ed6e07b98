"""The checks of a new version: the canary's fixed limits, or else comparisons with the old version."""

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from weft.kernel.outcomes import UNANSWERED_SHARE_MAX
from weft.telemetry.histogram import FINE_BOUNDS_S

from ...config_entries.canary import ERROR_PERCENT, ServiceCanary
from ...measurements.evidence import Calls, Count, Share
from ...measurements.harm import CANCELLED, CLIENT_ERRORS, ERRORS, SLOWER, Measure, latency_measure
from ..judge.comparison import Comparison
from ..judge.sentences import bad_call_words, format_latency

P99 = 0.99
QUANTILES = {"p50": 0.5, "p90": 0.9, "p99": P99}
OWN_MEDIAN = "p50 at the instances"  # the median as the called instances report it, so callers cannot skew it


class OldCalls(NamedTuple):
    """The old version's counts for one measure. For latency, a bad call took longer than `seconds`."""

    calls: Count
    seconds: float = 0.0


Baseline = Mapping[str, OldCalls]
"""The old version's counts by measure name. It is empty if the old version had too few calls."""


class Limit(NamedTuple):
    measure: Measure
    share: float


class Compared(NamedTuple):
    measure: Measure
    old: OldCalls


def build_baseline(old: Calls) -> Baseline:
    measures = ERRORS, CLIENT_ERRORS, CANCELLED
    baseline = {measure.name: OldCalls(old.count(measure.axis, is_baseline=True)) for measure in measures}
    quantiles = dict(zip(QUANTILES, old.by_callers.quantiles_s(*QUANTILES.values()), strict=True))
    quantiles[OWN_MEDIAN] = old.by_called.quantiles_s(QUANTILES["p50"])[0] or quantiles["p50"]
    for name, seconds in quantiles.items():
        bound = FINE_BOUNDS_S[bisect_left(FINE_BOUNDS_S, seconds, hi=len(FINE_BOUNDS_S) - 1)]
        baseline[name] = OldCalls(old.count(latency_measure(name, bound).axis, is_baseline=True), bound)
    return baseline


def compared_measures(canary: ServiceCanary, baseline: Baseline) -> Iterator[Compared]:
    """Yields the measures to compare with the old version. A measure with a fixed limit is not compared."""
    if canary.no_compare or not baseline:
        return
    if canary.max_error_percent is None:
        yield Compared(ERRORS, baseline[ERRORS.name])
    if canary.max_4xx_percent is None:
        yield Compared(CLIENT_ERRORS, baseline[CLIENT_ERRORS.name])
    yield Compared(CANCELLED, baseline[CANCELLED.name])
    if not canary.max_p99_ms:
        for name in (*QUANTILES, OWN_MEDIAN):
            old = baseline[name]
            yield Compared(latency_measure(name, SLOWER.above_s(old.seconds)), old)


def limits(canary: ServiceCanary, baseline: Baseline) -> Iterator[Limit]:
    """Yields the fixed limits on bad calls. Default limits apply if the versions are not being compared."""
    compares = baseline and not canary.no_compare
    if canary.max_error_percent is not None:
        yield Limit(ERRORS, canary.max_error_percent / 100)
    elif not compares:
        yield Limit(ERRORS, ERROR_PERCENT / 100)
    if canary.max_4xx_percent is not None:
        yield Limit(CLIENT_ERRORS, canary.max_4xx_percent / 100)
    if canary.max_p99_ms:
        yield Limit(latency_measure("p99", canary.max_p99_ms / 1000), 0.01)
    if not compares:
        yield Limit(CANCELLED, UNANSWERED_SHARE_MAX)


def describe_over_limit(limit: Limit, new: Share, statuses: int) -> str:
    """Returns a message such as `11 of 1000 calls failed (1.10%), but the limit is 1 %`."""
    return f"{_describe_bad_calls(limit.measure, new, statuses)}, but the limit is {limit.share * 100:g} %"


def describe_regression(compared: Compared, new: Share, old: Share, statuses: int) -> str:
    """Returns a message such as `30 of 600 calls failed (5.00%), against 0.25% for the old version`."""
    over = f" over {format_latency(compared.old.seconds)}" if compared.old.seconds else ""
    calls = _describe_bad_calls(compared.measure, new, statuses)
    return f"{calls}, against {old.value:.2%}{over} for the old version"


def _describe_bad_calls(measure: Measure, new: Share, statuses: int) -> str:
    words = bad_call_words(Comparison(new, Share()).finding(measure, statuses=statuses))
    return f"{new.bad} of {new.calls} calls {words} ({new.value:.2%})"
