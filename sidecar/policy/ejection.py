"""Applies the settings of `PassiveHealthCheck`: which failures take an instance out, and how long. Sans-IO.

By default, that takes five failures in a row. Where the instances that work fail some calls too, it takes so
many more that chance is an equally unlikely cause. So a broken page ejects nobody.

Each instance has a `Breaker`, which alone changes its phase:

    suspect   CLEAR -> SUSPECT, ON_TRIAL -> RELAPSED
    eject     SUSPECT or RELAPSED -> EJECTED
    readmit   EJECTED -> RELAPSED
    release   SUSPECT -> CLEAR, EJECTED or RELAPSED -> ON_TRIAL
    close     any phase -> CLEAR
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum
from math import ceil, inf, log, sqrt
from typing import NamedTuple

from weft.kernel.grpc_status import STATUSES
from weft.kernel.outcomes import NO_GRPC_STATUS

from ..config.traffic import EjectionPolicy
from .failures import GATEWAY_STATUSES, NO_RESPONSE

RARE_FAILURES = 0.05  # up to this rate of failures at working instances, the settings apply as they stand
# The longest ejection without BaseEjectionTime: in half-lives of the score, and in seconds. Each such time in
# service, or BaseEjectionTime, takes one off the recent penalties.
HALF_LIVES_MAX = 4
PENALTY_MAX_S = 30.0
PENALTIES_KEPT = 10
# A lower weight keeps a streak from growing. So by default a streak has this long to reach the length that
# ejects, before it lowers the score. With settings of the user's own, it has as long as it takes.
STREAK_GRACE_S = 1.0


@dataclass(slots=True)
class Streak:
    """An instance's failures since its last success."""

    began_at: float = inf  # when the first one ended
    count: int = 0
    gateway_errors: int = 0  # 502, 503, 504 or no response, in a row
    last_status: int = -1
    last_grpc_status: int = NO_GRPC_STATUS

    def add(self, http_status: int, grpc_status: int, now: float) -> None:
        self.began_at = min(self.began_at, now)
        self.count += 1
        is_gateway_error = http_status == NO_RESPONSE or http_status in GATEWAY_STATUSES
        self.gateway_errors = self.gateway_errors + 1 if is_gateway_error else 0
        self.last_status = http_status
        self.last_grpc_status = grpc_status

    def length(self, policy: EjectionPolicy) -> float:
        """The streak's length, where 1 is the length at which the settings eject."""
        gateway_max = policy.consecutive_gateway_failures
        by_gateway_errors = self.gateway_errors / gateway_max if gateway_max else 0
        return max(self.count / policy.consecutive_failures, by_gateway_errors)

    def counts_for_score(self, policy: EjectionPolicy, now: float, bad_in_a_row: int) -> bool:
        """Whether the streak's grace is over. `bad_in_a_row` includes results such as expired calls."""
        has_had_chance = now - self.began_at >= STREAK_GRACE_S or bad_in_a_row >= policy.consecutive_failures
        return self.length(policy) >= 1 or (policy.is_default and has_had_chance)

    def is_beyond_chance(self, policy: EjectionPolicy, usual_failure_rate: float) -> bool:
        """Whether the streak is as unlikely at this rate as one of the set length is at RARE_FAILURES."""
        surprise = log(max(usual_failure_rate, RARE_FAILURES)) / log(RARE_FAILURES)
        return self.length(policy) * surprise >= 1

    def __str__(self) -> str:
        if self.last_grpc_status != NO_GRPC_STATUS:
            last = STATUSES[self.last_grpc_status]
        else:
            last = f"status {self.last_status}" if self.last_status else "no answer"
        return f"{self.count} failures in a row, the last with {last}"


class Phase(Enum):
    """With a penalty, an instance has the lowest weight. It `was_ejected` until its next success."""

    CLEAR = (False, False, "its calls go by the score")
    SUSPECT = (True, False, "no other instance has done better yet, or MaxEjectionPercent is reached")
    EJECTED = (True, True, "it gets no calls while a better instance is left")
    ON_TRIAL = (False, True, "it gets one call at a time")
    RELAPSED = (True, True, "it is suspect again, and keeps its place within MaxEjectionPercent")

    def __init__(self, has_penalty: bool, was_ejected: bool, _meaning: str) -> None:
        self.has_penalty = has_penalty
        self.was_ejected = was_ejected


class Breaker:
    """Whether one instance is ejected. The scoreboard compares the instances, and calls the transitions."""

    __slots__ = ("began_at", "cause", "ends_at", "half_lives", "phase", "recent_penalties", "streak")

    def __init__(self) -> None:
        self.phase = Phase.CLEAR
        self.streak = Streak()
        self.recent_penalties = 0.0
        # The last penalty. It ends at `ends_at`, or when the score has faded by `half_lives`.
        self.cause = ""
        self.began_at = -inf
        self.ends_at = -inf
        self.half_lives = 0.0

    def close(self) -> None:
        """Ends the streak and all that has followed from it."""
        self.phase = Phase.CLEAR
        self.streak = Streak()

    def suspect(self, cause: str, policy: EjectionPolicy, now: float) -> None:
        """Begins a penalty. Each recent one lasts longer than the one before."""
        self.phase = Phase.RELAPSED if self.phase.was_ejected else Phase.SUSPECT
        self.recent_penalties = min(self.recent_penalties + 1, PENALTIES_KEPT)
        number = ceil(self.recent_penalties)
        self.cause = cause
        self.began_at = now
        self.ends_at = now + min(policy.base_s * number or PENALTY_MAX_S, policy.max_s)
        self.half_lives = inf if policy.base_s else min(number, HALF_LIVES_MAX)

    def eject(self) -> None:
        self.phase = Phase.EJECTED

    def readmit(self) -> None:
        """Ends an ejection, but not its penalty, because all instances fail alike."""
        self.phase = Phase.RELAPSED

    def release(self) -> None:
        """Ends the penalty."""
        self.phase = Phase.ON_TRIAL if self.phase.was_ejected else Phase.CLEAR

    def tick(self, half_lives: float, policy: EjectionPolicy, now: float) -> bool:
        """Called each second, in which the score has faded by `half_lives`. True if a penalty has ended."""
        if not self.phase.has_penalty:
            self.recent_penalties = max(self.recent_penalties - 1 / (policy.base_s or PENALTY_MAX_S), 0)
            return False
        self.half_lives -= half_lives
        if self.half_lives <= 0 or now >= self.ends_at:
            self.release()
        return not self.phase.has_penalty


# --- the optional rules on failure rates ---------------------------------------------------------------


class Rate(NamedTuple):
    """The counts of one instance in one interval."""

    key: str
    requests: int
    failures: int

    @property
    def success(self) -> float:
        return 1.0 - min(self.failures, self.requests) / self.requests


def rate_outliers(rates: Iterable[Rate], policy: EjectionPolicy) -> list[Rate]:
    """The instances that fail too often by FailurePercent or SuccessRateStdev, the worst first.

    FailurePercent spares instances that fail alike: some other one must fail less than half as often.
    """
    rates = [rate for rate in rates if rate.requests > 0]
    outliers = {rate for rate in rates if _exceeds_failure_percent(rate, policy)}
    if len(rates) > 1:
        least_failing = 1 - max(rate.success for rate in rates)
        outliers = {rate for rate in outliers if 1 - rate.success > 2 * least_failing}
    counted = [rate for rate in rates if rate.requests >= policy.success_rate_min_requests]
    if policy.success_rate_stdevs and len(counted) >= policy.success_rate_min_hosts:
        mean = sum(rate.success for rate in counted) / len(counted)
        deviation = sqrt(sum((rate.success - mean) ** 2 for rate in counted) / len(counted))
        outliers.update(
            rate for rate in counted if rate.success < mean - policy.success_rate_stdevs * deviation
        )
    return sorted(outliers, key=lambda outlier: (outlier.success, outlier.key))


def _exceeds_failure_percent(rate: Rate, policy: EjectionPolicy) -> bool:
    if not policy.failure_percent or rate.requests < policy.failure_percent_min_requests:
        return False
    return rate.failures * 100 > policy.failure_percent * rate.requests
