"""A pure function from a canary's measurements to its next action.

A step passes once this leader has watched it for a full interval, the new version has enough successes, and
the judge finds nothing. If the new version is worse, it is rolled back at once. While that is not known, the
step waits, and is rolled back when its patience ends.
"""

import math
from dataclasses import dataclass
from enum import Enum, auto

from weft.kernel.durations import format_duration
from weft.protocol.findings import Doubt, Kind, RolloutFinding

from ...config_entries.canary import PAUSED, ServiceCanary
from ...measurements.calls import FAILED, WAITING
from ..judge.chance import FAINT, LIKELY
from ..judge.compare import BAD_CALLS_MIN, FAILED_SHARE_MAX, by_gravity
from ..judge.sentences import bad_call_words, describe
from .past import QUANTILES
from .trial import StepStats

STRETCHED_INTERVALS = 100  # with few calls, a step's default time limit may grow to this many intervals
IDLE_S = 5.0  # the leader stops measuring an old version that gets no call for this long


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
    findings: tuple[RolloutFinding, ...] = ()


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
    step = observed.step
    is_final = not _describe_progress(canary, observed) and status.phase != PAUSED
    is_patient = is_final and not _has_timed_out(canary, observed)
    standard = step.standard(FAINT if is_patient else LIKELY, is_final=is_final)
    of_version = step.judge_version(step.new, standard)
    findings = by_gravity((*step.judge_operations(standard), *of_version))
    if status.step and (rollback := _roll_back_at_once(canary, observed, findings)):
        return rollback
    if status.phase == PAUSED:
        return Decision(Action.HOLD, "paused")
    if not observed.has_instances:
        reason = f"{canary.candidate} has no healthy instance"
        return _hold_or_roll_back(canary, observed, reason, is_urgent=True)
    if observed.fails_checks:
        reason = f"every instance of {canary.candidate} fails a caller's health check"
        return _hold_or_roll_back(canary, observed, reason, is_urgent=True)
    if not status.step:
        return _decide_first_step(canary, observed)
    # One lying caller among several must not hold a release up.
    doubts = of_version and step.judge_version(step.new.without_lone_claims(), standard)
    return _wait(canary, observed, doubts) or _pass_step(canary, observed, findings)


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


def _roll_back_at_once(
    canary: ServiceCanary, observed: Observation, findings: tuple[RolloutFinding, ...]
) -> Decision | None:
    step = observed.step
    if observed.met:
        return Decision(Action.ROLL_BACK, f"the stop condition {observed.met} is met")
    if not observed.has_instances:
        lost = step.new.count(WAITING).bad + step.recent_new.count(FAILED).bad
        if lost >= BAD_CALLS_MIN:
            reason = f"{canary.candidate} has no healthy instance, and {lost} calls have failed or wait"
            return Decision(Action.ROLL_BACK, reason, (RolloutFinding(Kind.FAILED, lost, lost),))
    if findings and not findings[0].doubt:
        return Decision(Action.ROLL_BACK, _describe(step, findings[0]), findings[:1])
    return None


def _wait(
    canary: ServiceCanary, observed: Observation, doubts: tuple[RolloutFinding, ...]
) -> Decision | None:
    """Returns the decision if something speaks against the new version, or is not known."""
    step = observed.step
    if doubt := next(iter(doubts), None) or step.undelivered():
        return _hold_or_roll_back(canary, observed, _describe(step, doubt), doubt)
    if observed.blind:
        return _hold_or_roll_back(canary, observed, f"the stop condition {observed.blind} cannot be judged")
    # Callers eject a failing instance, so it barely shows in the share of the whole version.
    instances = step.new.by_instance()
    for calls in instances if len(instances) > 1 else ():
        if max(BAD_CALLS_MIN, calls.successes + 1) <= calls.failed <= step.new.by_callers.failed:
            reason = f"one instance failed {calls.failed} of its {calls.ended} calls"
            return _hold_or_roll_back(canary, observed, f"{reason} (see: weft top {canary.name})")
    return None


def _pass_step(
    canary: ServiceCanary, observed: Observation, unproven: tuple[RolloutFinding, ...]
) -> Decision:
    """Passes the step if its time has come. The `unproven` findings cannot keep it from that for ever."""
    step = observed.step
    count = step.new.count(FAILED)
    if progress := _describe_progress(canary, observed):
        if _should_skip_step(canary, observed):
            few = f"{canary.weight:g} % of {_call_rate(step):.2g} calls a second is too little to judge"
            return Decision(Action.ADVANCE, f"{few}: {count.good} of {canary.min_requests} calls")
        so_far = _describe(step, unproven[0]) if unproven else _describe_successes(canary, step)
        return _hold_or_roll_back(canary, observed, f"{so_far}, {progress}")
    rare = next((finding for finding in unproven if finding.operation), None)
    if rare and not _has_timed_out(canary, observed, is_urgent=True):
        return Decision(Action.HOLD, _describe(step, rare))
    calls = step.new.confirmed
    p99_s = step.new.by_callers.quantile_s(QUANTILES["p99"])
    reason = f"good: {calls} calls, {count.bad / calls:.2%} failed, p99 {p99_s * 1000:.1f} ms"
    if step.new.by_callers.cancelled:
        reason += f", {step.new.by_callers.cancelled} more were cancelled unanswered"
    if unproven:
        reason += f"; not judged: {_describe(step, unproven[0])}"
    if not step.baseline and not canary.no_compare:
        reason += "; the old version had no calls to compare with"
    act = Action.FINISH if canary.state.step == len(canary.steps) else Action.ADVANCE
    return Decision(act, reason, (RolloutFinding(Kind.NO_WORSE, count.bad, calls, edges=1), *unproven[:1]))


def _describe(step: StepStats, finding: RolloutFinding) -> str:
    text = describe(finding, "for the old version")
    limit = next((measure.limit for measure in step.measures if measure.kind == finding.kind), None)
    if limit is not None and not finding.operation:
        calls = f"{finding.bad} of {finding.calls} calls {bad_call_words(finding)}"
        text = f"{calls} ({finding.bad / max(1, finding.calls):.2%}), but the limit is {limit * 100:g} %"
        if finding.kind == Kind.FAILED and step.canary.max_error_percent is None:
            text += " without a comparison to the old version"
    if finding.doubt == Doubt.ONE_SIDE:
        return f"in doubt, as only callers or only instances report it: {text}"
    return f"perhaps worse: {text}" if finding.doubt else text


def _describe_progress(canary: ServiceCanary, observed: Observation) -> str:
    """Says how long the step has been watched, or returns "" if it has had its time and its calls."""
    watched_s = min(observed.step.watched_s, observed.waited_s)
    interval_s = canary.interval_ms / 1000
    if watched_s >= interval_s and observed.step.new.count(FAILED).good >= canary.min_requests:
        return ""
    return f"{_format_seconds(min(watched_s, interval_s))} of {_format_seconds(interval_s)}"


def _describe_successes(canary: ServiceCanary, step: StepStats) -> str:
    good = step.new.count(FAILED).good
    if good >= canary.min_requests:
        old = step.recent_old.by_callers
        fails = f", but {old.failed} of the last {old.ended} calls to the old version failed"
        return "no worse so far" + (fails if old.share(FAILED).value > FAILED_SHARE_MAX else "")
    lacking = f"{canary.candidate} has {good} of {canary.min_requests} calls that are needed"
    if canary.interval_ms / 1000 < (needed_s := _time_to_min_requests(canary, step)) < math.inf:
        return f"{lacking} (they take about {_format_seconds(needed_s)} at this rate)"
    return lacking


def _call_rate(step: StepStats) -> float:
    """Calls per second to both versions together."""
    return (step.new.confirmed + step.old.confirmed) / max(1.0, step.new.span_s)


def _time_to_min_requests(canary: ServiceCanary, step: StepStats) -> float:
    rate = _call_rate(step) * step.traffic_share
    return canary.min_requests / rate if rate else math.inf


def _should_skip_step(canary: ServiceCanary, observed: Observation) -> bool:
    """Whether to skip this rollout step for too little traffic. The step before 100 % is never skipped."""
    step = observed.step
    following = canary.steps[canary.state.step :]
    if (
        not following
        or following[0] >= 100
        or min(step.watched_s, observed.waited_s) < canary.interval_ms / 1000
    ):
        return False
    return canary.step_timeout_ms / 2000 < _time_to_min_requests(canary, step) < math.inf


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
    return observed.step.new.span_s >= 2 * (interval_s if is_hopeless else max(interval_s, needed_s))


def _hold_or_roll_back(
    canary: ServiceCanary, observed: Observation, why: str, *findings: RolloutFinding, is_urgent: bool = False
) -> Decision:
    if _has_timed_out(canary, observed, is_urgent=is_urgent):
        reason = f"{why}, and the new version did not pass within {_format_seconds(observed.waited_s)}"
        return Decision(Action.ROLL_BACK, reason, findings)
    return Decision(Action.HOLD, why)


def _format_seconds(seconds: float) -> str:
    return format_duration(max(0, int(seconds)))
