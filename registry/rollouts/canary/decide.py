"""A pure function from a canary's measurements to its next action.

A rollout step passes once this leader has watched it for a full interval and the new version has enough good
calls. If the step times out first, the canary is rolled back. Before that, only confirmed bad calls cause a
rollback: more than chance explains, or more than a limit allows at the end of the step.

Both callers and called instances report calls. If either side reports too many bad calls, the step waits.
"""

import math
from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto

from weft.kernel.durations import format_duration
from weft.protocol.findings import Doubt, Finding

from ...config_entries.canary import PAUSED, ServiceCanary
from ...measurements.evidence import Calls, Share
from ...measurements.harm import ERRORS
from ...measurements.meter import RECENT_S
from ..judge.comparison import CERTAIN, LIKELY, SUSPECT, excess_over_expected, is_far_worse
from ..judge.operation_checks import name_most
from ..judge.sentences import describe
from .checks import (
    P99,
    Compared,
    OldCalls,
    compared_measures,
    describe_over_limit,
    describe_regression,
    limits,
)
from .trial import StepStats

STRETCHED_INTERVALS = 100  # with few calls, a step's default time limit may grow to this many intervals
IDLE_S = 5.0  # the leader stops measuring an old version that gets no call for this long
REPORT_SKEW_S = 2.0  # the caller's and the instance's reports of one call arrive at most this far apart
UNSEEN_SHARE = 0.02
LATE_CALLS_MAX = 10  # so few unseen calls may be one late report, so they get RECENT_S beyond the timeout
WAITING_FACTOR = 1.5
WAITING_MIN = 0.1  # the lowest "normal" number of waiting calls; a rollback then needs at least 5 waiting
OPEN_MIN = 1.0  # the lowest "normal" number of open calls; a rollback then needs at least 10 open
LOST_MIN = 3  # a version with no healthy instance is rolled back once this many calls have failed or wait
BROKEN_SHARE = 0.01  # an instance that fails no more than this share of its calls is not broken
PERHAPS = "perhaps worse: "
DOUBT = "in doubt, as only callers or only instances report it: "
OLD_VERSION = "for the old version"


class Action(Enum):
    HOLD = auto()
    ADVANCE = auto()  # go to the next step
    FINISH = auto()  # all steps were good
    ROLL_BACK = auto()  # restore the original splitter
    END = auto()  # stop without changing the splitter


@dataclass(frozen=True, slots=True)
class Decision:
    act: Action
    reason: str
    findings: tuple[Finding, ...] = ()


@dataclass(frozen=True, slots=True)
class Observation:
    waited_s: float  # time since the rollout step began, including time under earlier leaders
    splitter_index: int  # the splitter's current modify index, or 0 if there is no splitter
    has_instances: bool  # the new version has a healthy instance
    step: StepStats
    met: str = ""  # a stop condition that holds
    blind: str = ""  # a stop condition for which the leader lacks measurements
    fails_checks: bool = False  # for some caller, every instance of the new version fails a health check


def decide(canary: ServiceCanary, observed: Observation) -> Decision:
    """Returns the next action for a canary, which must be running or paused."""
    status = canary.state
    if observed.splitter_index != status.splitter_index:
        what = f"changed at index {observed.splitter_index}" if observed.splitter_index else "deleted"
        return Decision(Action.END, f"the service-splitter was {what} by somebody else; it is left as it is")
    if canary.is_stuck:
        return Decision(Action.HOLD, status.history[-1].reason)
    if status.step and (harm := _rollback_reason(canary, observed)):
        return Decision(Action.ROLL_BACK, harm)
    if status.phase == PAUSED:
        return Decision(Action.HOLD, "paused")
    if not observed.has_instances:
        reason = f"{canary.subset} has no healthy instance"
        return _hold_or_roll_back(canary, observed, reason, is_urgent=True)
    if observed.fails_checks:
        reason = f"every instance of {canary.subset} fails a caller's health check"
        return _hold_or_roll_back(canary, observed, reason, is_urgent=True)
    return _decide_step(canary, observed) if status.step else _decide_first_step(canary, observed)


def _decide_first_step(canary: ServiceCanary, observed: Observation) -> Decision:
    """Decides whether to take the first rollout step. A first step of 100 % would leave the old version no
    calls, so it waits until that version is measured."""
    calls = observed.step.old.confirmed
    interval_s = canary.interval_ms / 1000
    wait_s = min(interval_s, math.inf if calls else IDLE_S)
    is_measured = calls >= canary.min_requests or observed.waited_s >= wait_s
    if canary.steps[0] < 100 or canary.no_compare or is_measured:
        return Decision(Action.ADVANCE, "begins")
    return Decision(Action.HOLD, f"measuring the old version, {calls} of {canary.min_requests} calls")


def _rollback_reason(canary: ServiceCanary, observed: Observation) -> str:
    step = observed.step
    if observed.met:
        return f"the stop condition {observed.met} is met"
    if not observed.has_instances and (lost := step.waiting + step.recent_new.failures.sure) >= LOST_MIN:
        return f"{canary.subset} has no healthy instance, and {lost} calls have failed or wait"
    if step.worst_operation and not step.worst_operation.doubt:
        return describe(step.worst_operation, OLD_VERSION)
    if step.hung and _waiting_significance(step, step.hung, WAITING_MIN) > CERTAIN:
        return _describe_waiting(step)
    if step.span_s > RECENT_S and (reason := _check_open_calls(canary, step)):
        return reason
    if reason := _find_regression(canary, step, step.new, compared_measures(canary, step.baseline)):
        return f"{reason} since the step began"
    if step.span_s > RECENT_S and (
        reason := _find_regression(canary, step, step.recent_new, _recent_comparisons(step))
    ):
        return f"{reason} in the last {RECENT_S} s"
    return ""


def _recent_comparisons(step: StepStats) -> Iterable[Compared]:
    """Returns the comparisons of the new with the old version for the most recent calls (RECENT_S seconds).

    Only the failure rate is compared, to halve the leader's work.
    """
    first = next(compared_measures(step.canary, step.baseline), None)
    if first is None or first.measure is not ERRORS:
        return ()
    if step.has_baseline(step.recent_new, step.recent_old):
        return (Compared(ERRORS, OldCalls(step.recent_old.failures)),)
    return (first,)


def _find_regression(canary: ServiceCanary, step: StepStats, new: Calls, measures: Iterable[Compared]) -> str:
    """Returns a reason to roll back if chance cannot explain the bad calls, or "". Unconfirmed calls count as
    good. The total counts as at least MinRequests, which tolerates a cold start."""
    calls = max(new.by_callers.calls, canary.min_requests)
    for limit in limits(canary, step.baseline):
        count = new.count(limit.measure.axis)
        if excess_over_expected(count.sure, calls * limit.share).neg_log_p > CERTAIN:
            return describe_over_limit(limit, count.confirmed, step.statuses)
    for compared in measures:
        if compared.measure.axis(new.by_callers)[1]:
            count = new.count(compared.measure.axis)
            old = compared.old.calls.confirmed
            if step.compare(compared.measure, Share(count.sure, calls), old).surprise > CERTAIN:
                return describe_regression(compared, count.confirmed, old, step.statuses)
    return ""


def _waiting_significance(step: StepStats, waiting: int, minimum: float = 0.0) -> float:
    return excess_over_expected(waiting, max(minimum, step.expected_waiting * WAITING_FACTOR)).neg_log_p


def _describe_waiting(step: StepStats) -> str:
    calls = "1 call waits" if step.waiting == 1 else f"{step.waiting} calls wait"
    operation = name_most(step.waiting_by_operation, step.waiting)
    text = f"{calls} unanswered, where about {step.expected_waiting:.0f} would be normal"
    return f"{operation}: {text}" if operation else text


def _check_open_calls(canary: ServiceCanary, step: StepStats) -> str:
    """Returns a reason to roll back if the new version has far more open calls than the old, else "". Only a
    comparison with the old version can distinguish hung responses from long-lived streams."""
    if not step.open or canary.no_compare or not step.baseline:
        return ""
    normal = max(OPEN_MIN, step.expected_open * WAITING_FACTOR)
    if excess_over_expected(step.open, normal).neg_log_p <= CERTAIN:
        return ""
    return f"{step.open} calls stay open, where about {step.expected_open:.0f} would be normal"


def _find_broken_instance(name: str, new: Calls) -> str:
    """Describes one failing instance of the new version, or returns "". Callers eject such an instance, so
    its failures barely show in the version's overall error rate."""
    good, bad = new.worst_instance
    share = max(BROKEN_SHARE, new.by_callers.failed / max(1, new.by_callers.calls))
    if not bad or excess_over_expected(bad, (good + bad) * share).neg_log_p <= LIKELY:
        return ""
    return f"one instance failed {bad} of its {good + bad} calls (see: weft top {name})"


def _decide_step(canary: ServiceCanary, observed: Observation) -> Decision:
    step = observed.step
    interval_s = canary.interval_ms / 1000
    if step.waiting and _waiting_significance(step, step.waiting) > LIKELY:
        return _hold_or_roll_back(canary, observed, _describe_waiting(step), is_urgent=bool(step.hung))
    if reason := _check_open_calls(canary, step):
        return _hold_or_roll_back(canary, observed, reason)
    if observed.blind:
        return _hold_or_roll_back(canary, observed, f"the stop condition {observed.blind} cannot be judged")
    watched_s = min(step.watched_s, observed.waited_s)
    good = step.new.failures.good
    if good >= canary.min_requests and watched_s >= interval_s:
        return _evaluate_step(canary, observed)
    if watched_s >= interval_s and _should_skip_step(canary, step):
        few = f"{canary.weight:g} % of {_call_rate(step):.2g} calls a second is too little to judge"
        return Decision(Action.ADVANCE, f"{few}: {good} of {canary.min_requests} calls")
    progress = "good so far" if good >= canary.min_requests else _describe_shortfall(canary, step)
    reason_to_wait = f"{progress}, {_format_seconds(watched_s)} of {_format_seconds(interval_s)}"
    return _hold_or_roll_back(canary, observed, reason_to_wait)


def _describe_shortfall(canary: ServiceCanary, step: StepStats) -> str:
    lacking = f"{canary.subset} has {step.new.failures.good} of {canary.min_requests} calls that are needed"
    if step.new.by_callers.calls >= canary.min_requests and step.new.undelivered > step.new.confirmed:
        reported = step.new.by_callers.calls
        return f"{lacking} (callers report {reported}, the sidecars of {canary.subset} do not)"
    if canary.interval_ms / 1000 < (needed_s := _time_to_min_requests(canary, step)) < math.inf:
        return f"{lacking} (they take about {_format_seconds(needed_s)} at this rate)"
    return lacking


def _call_rate(step: StepStats) -> float:
    """Calls per second to both versions together."""
    return (step.new.confirmed + step.old.confirmed) / max(1.0, step.span_s)


def _time_to_min_requests(canary: ServiceCanary, step: StepStats) -> float:
    rate = _call_rate(step) * step.traffic_share
    return canary.min_requests / rate if rate else math.inf


def _should_skip_step(canary: ServiceCanary, step: StepStats) -> bool:
    """Whether to skip this rollout step for too little traffic. The step before 100 % is never skipped."""
    following = canary.steps[canary.state.step :]
    is_skippable = bool(following and following[0] < 100)
    return is_skippable and canary.step_timeout_ms / 2000 < _time_to_min_requests(canary, step) < math.inf


def _evaluate_step(canary: ServiceCanary, observed: Observation) -> Decision:
    step = observed.step
    new = observed.step.new
    doubt = ""
    for limit in limits(canary, step.baseline):
        confirmed, *sides = new.count(limit.measure.axis).shares
        if confirmed.bad > confirmed.calls * limit.share + 1e-9:
            return Decision(Action.ROLL_BACK, describe_over_limit(limit, confirmed, step.statuses))
        worst = max(sides)
        if worst.bad > worst.calls * limit.share + 1e-9:
            doubt = DOUBT + describe_over_limit(limit, worst, step.statuses)
    compares_latency = not (canary.no_compare or canary.max_p99_ms)
    if compares_latency and (slow := [found for found in step.operations.slow_findings() if not found.doubt]):
        return Decision(Action.ROLL_BACK, describe(slow[0], OLD_VERSION))
    recent = step.recent_new
    interval_s = canary.interval_ms / 1000
    unseen = _undelivered_calls(*step.last_interval, min(step.span_s, interval_s))
    if unseen := unseen or _undelivered_calls(
        recent.confirmed, recent.undelivered, min(step.span_s, RECENT_S / 2)
    ):
        may_be_late = (
            unseen <= LATE_CALLS_MAX and observed.waited_s < canary.step_timeout_ms / 1000 + RECENT_S
        )
        if may_be_late and not doubt:
            return Decision(Action.HOLD, f"{unseen} calls for {canary.subset} did not reach it")
        doubt = doubt or f"{unseen} calls for {canary.subset} did not reach it"
    if doubt := doubt or _find_broken_instance(canary.name, new) or _find_far_worse(canary, step):
        return _hold_or_roll_back(canary, observed, doubt)
    surprise, finding = max(
        _possible_regressions(canary, step), key=lambda regression: regression[0], default=(0.0, "")
    )
    if surprise > LIKELY or (surprise > SUSPECT and not _has_timed_out(canary, observed)):
        return _hold_or_roll_back(canary, observed, finding)
    operation = step.worst_operation
    may_wait = not _has_timed_out(canary, observed, is_urgent=True)
    if operation and operation.doubt == Doubt.FEW_CALLS and may_wait:
        return Decision(Action.HOLD, PERHAPS + describe(operation, OLD_VERSION))
    act = Action.FINISH if canary.state.step == len(canary.steps) else Action.ADVANCE
    calls = new.confirmed
    (p99_s,) = new.by_callers.quantiles_s(P99)
    reason = f"good: {calls} calls, {new.failures.sure / calls:.2%} failed, p99 {p99_s * 1000:.1f} ms"
    if new.by_callers.cancelled:
        reason += f", {new.by_callers.cancelled} more were cancelled unanswered"
    if operation:
        reason += f"; not judged: {describe(operation, OLD_VERSION)}"
    is_alone = not step.baseline and not canary.no_compare
    return Decision(act, f"{reason}; the old version had no calls to compare with" if is_alone else reason)


def _find_far_worse(canary: ServiceCanary, step: StepStats) -> str:
    """Describes a share of bad calls that is far above the old version's, or returns "".

    Latency is left out, because few calls give too low a p99.
    """
    for compared in compared_measures(canary, step.baseline):
        new = step.new.count(compared.measure.axis).confirmed
        old = compared.old.calls.confirmed
        if not compared.old.seconds and is_far_worse(new, old):
            return PERHAPS + describe_regression(compared, new, old, step.statuses)
    return ""


def _undelivered_calls(confirmed: int, unseen: int, span_s: float) -> int:
    """Returns `unseen`, the calls that never reached the version, or 0 if late reports can explain them."""
    share = min(0.5, UNSEEN_SHARE + REPORT_SKEW_S / span_s)
    return unseen if unseen > (confirmed + unseen) * share else 0


def _possible_regressions(canary: ServiceCanary, step: StepStats) -> Iterable[tuple[float, str]]:
    """Yields (significance as -log p, message) for each measure by which the new version may be worse.

    It tests each estimate of the bad calls: the confirmed ones, the callers' count and the called side's.
    """
    for compared in compared_measures(canary, step.baseline):
        shares = zip(step.new.count(compared.measure.axis).shares, compared.old.calls.shares, strict=True)
        words = PERHAPS  # becomes DOUBT if the confirmed bad calls (the first count) look normal
        for at, (new, old) in enumerate(shares):
            if (surprise := step.compare(compared.measure, new, old).surprise) > SUSPECT:
                yield surprise, words + describe_regression(compared, new, old, step.statuses)
            elif not at:
                words = DOUBT


def _has_timed_out(canary: ServiceCanary, observed: Observation, *, is_urgent: bool = False) -> bool:
    """Whether the rollout step has timed out. With little traffic, the default timeout grows to twice the
    time needed to collect MinRequests calls."""
    if observed.waited_s < canary.step_timeout_ms / 1000:
        return False
    interval_s = canary.interval_ms / 1000
    if is_urgent or canary.patience_ms or observed.waited_s >= STRETCHED_INTERVALS * interval_s:
        return True
    needed_s = _time_to_min_requests(canary, observed.step)
    is_hopeless = needed_s > STRETCHED_INTERVALS * interval_s
    return observed.step.span_s >= 2 * (interval_s if is_hopeless else max(interval_s, needed_s))


def _hold_or_roll_back(
    canary: ServiceCanary, observed: Observation, why: str, *, is_urgent: bool = False
) -> Decision:
    if _has_timed_out(canary, observed, is_urgent=is_urgent):
        reason = f"{why}, and the new version did not pass within {_format_seconds(observed.waited_s)}"
        return Decision(Action.ROLL_BACK, reason)
    return Decision(Action.HOLD, why)


def _format_seconds(seconds: float) -> str:
    return format_duration(max(0, int(seconds)))
