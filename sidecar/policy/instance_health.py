# Hot path: bench/switch.py
"""What a calling sidecar knows of one instance's health, and the state that follows from it. Sans-IO.

There are two sources. *Facts* come from the registry, the instance's own sidecar, and our checks and probes.
The *score* comes from the results of our calls, and `scoreboard` derives it for all instances together.

Only the registry excludes an instance. If it has merely lost the instance's agent, that holds only while the
instance does not answer us. All else ranks it, and expires unless repeated. Times are monotonic seconds.
"""

from weft.protocol.instance_states import Rank, State
from weft.proxy_rules.targets import EJECTION_FAILURES

from ..config.traffic import EjectionPolicy
from .ejection import Breaker, Phase
from .failing_users import FailingUsers
from .latency import Timings
from .results import Result, Verdict
from .score import MEMORY_S, Record

LONG_AGO = float("-inf")
REPORT_S = 2.5  # how long a report or a refusal for load holds; sidecars repeat their reports each second
LOWEST_WEIGHT = 1e-9  # of an instance with a penalty; even the open calls of a burst do not outweigh it
LATELY_S = 5.0  # how long a success or a failure is recent


class InstanceHealth:
    """The methods are events, and each brings `state` up to date."""

    __slots__ = (
        "_answers_until", "_busy_until", "_failed_checks", "_is_passing", "_is_reachable", "_is_unknown",
        "_report", "_report_until", "answered_at", "answered_up_to", "breaker", "error_at", "failed_at",
        "failing_users", "failures", "has_open_failures", "idle_streams", "is_failing", "rank", "record",
        "rejected_at", "short_connections", "state", "succeeded_at", "succeeded_up_to",
        "timings", "weight",
    )  # fmt: skip

    def __init__(self, is_passing: bool = True, is_unknown: bool = False) -> None:
        # Facts.
        self._is_passing = is_passing  # according to the registry
        self._is_unknown = is_unknown and not is_passing  # the registry has only lost its agent
        self._answers_until = LONG_AGO  # for so long an unknown instance counts as answering
        self._is_reachable = True  # False while every dial to an instance in another cluster fails
        self._failed_checks: tuple[object, ...] = ()  # our active check, and the application's Watch calls
        self._report = State.SERVING  # what its sidecar has said, or the silence of that sidecar
        self._report_until = LONG_AGO
        self._busy_until = LONG_AGO

        # Our calls.
        self.answered_at: float = LONG_AGO  # when it last began a response
        self.answered_up_to: float = LONG_AGO  # when the newest call began whose good response has begun
        self.succeeded_at: float = LONG_AGO  # when a call last ended well
        self.succeeded_up_to: float = LONG_AGO  # when the newest call began that has ended well
        self.rejected_at = LONG_AGO  # its first recent rejection, or the last one that has counted
        self.failed_at = LONG_AGO
        self.error_at = LONG_AGO  # when its application last answered with a failure
        self.failures = 0  # ever
        self.idle_streams = 0  # open calls that are no load, such as watches
        self.short_connections = 0  # TCP connections that have just ended, and still count as load

        # The score.
        self.record = Record()
        self.timings = Timings()
        self.breaker = Breaker()
        self.failing_users = FailingUsers()
        self.has_open_failures = False  # a success would close the breaker, or end a user's failures
        self.weight = 1.0  # a factor to the configured weight, above 0 and up to 1
        self.is_failing = False

        self.state = self._derive_state()
        self.rank = self.state.rank

    def _derive_state(self) -> State:
        if not self.is_eligible:
            return State.UNKNOWN if self._is_unknown else State.CRITICAL
        if not self._is_reachable:
            return State.UNREACHABLE
        if self._report is not State.SERVING:
            return self._report
        if self._failed_checks:
            return State.CHECK_FAILED
        if self.breaker.phase.was_ejected:
            return State.EJECTED
        if self.is_failing:
            return State.FAILING
        if self.is_busy:
            return State.BUSY
        return State.UNCHECKED if self._is_unknown else State.SERVING

    def update_state(self) -> None:
        self.state = self._derive_state()
        # An ejected instance gets a call again when its time is over, but keeps the name until one succeeds.
        is_due = self.state is State.EJECTED and not self.is_ejected
        self.rank = Rank.PREFERRED if is_due else self.state.rank
        self.has_open_failures = self.has_streak or bool(self.failing_users) or not self.is_clear

    @property
    def reason(self) -> str:
        if self.state is State.EJECTED:
            return f"{self.state.reason}: {self.breaker.cause}"
        return self.state.reason

    @property
    def is_ejected(self) -> bool:
        return self.breaker.phase is Phase.EJECTED

    @property
    def is_clear(self) -> bool:
        return self.breaker.phase is Phase.CLEAR

    @property
    def has_streak(self) -> bool:
        """Whether it has failed since its last success."""
        return self.breaker.streak.count > 0

    @property
    def is_busy(self) -> bool:
        """Whether it queues or sheds calls, and also answers others successfully."""
        return self._busy_until != LONG_AGO

    @property
    def is_passing(self) -> bool:
        return self._is_passing

    @property
    def is_unknown(self) -> bool:
        return self._is_unknown

    @property
    def is_eligible(self) -> bool:
        """Whether it may get calls at all: it passes its checks, or it is unknown and answers."""
        return self._is_passing or self._answers_until != LONG_AGO

    @property
    def is_reachable(self) -> bool:
        return self._is_reachable

    def has_failed_lately(self, now: float) -> bool:
        return now - self.failed_at < LATELY_S

    def has_succeeded_lately(self, now: float) -> bool:
        return now - self.succeeded_at < LATELY_S

    # --- facts ---------------------------------------------------------------------------------------

    def set_passing(self, is_passing: bool, is_unknown: bool = False) -> None:
        if (is_passing, is_unknown) == (self._is_passing, self._is_unknown):
            return
        was_eligible = self.is_eligible
        self._is_passing = is_passing
        self._is_unknown = is_unknown
        self._answers_until = LONG_AGO
        if is_passing and not was_eligible:
            self._is_reachable = True
            self.start_anew()
        self.update_state()

    def on_heard_from(self, now: float) -> None:
        """Records that an unknown instance's sidecar has sent something."""
        self._answers_until = now + REPORT_S
        self.update_state()

    def mark_silent(self) -> None:
        """Records that an unknown instance no longer answers."""
        self._answers_until = LONG_AGO
        self.update_state()

    def has_fallen_silent(self, now: float) -> bool:
        """Whether an unknown instance still counts as answering, but has not been heard from for too long."""
        return LONG_AGO < self._answers_until <= now

    def set_reachable(self, is_reachable: bool) -> None:
        self._is_reachable = is_reachable
        self.update_state()

    def set_check_result(self, passes: bool, check: object = None) -> None:
        """Records the result of an active check. `check` tells several apart; the instance must pass all."""
        if passes and self._failed_checks == (check,):
            self.start_anew()
        others = tuple(other for other in self._failed_checks if other is not check)
        self._failed_checks = others if passes else (*others, check)
        self.update_state()

    def on_report(self, state: State, now: float) -> None:
        """Records a report of the instance's sidecar. It says SERVING once, after a recovery or a restart."""
        if state is State.SERVING:
            self.start_anew()
        elif state is State.BUSY:
            self._report = State.SERVING
            self._busy_until = now + REPORT_S
        else:
            self._report = state
            self._report_until = now + REPORT_S
        self.update_state()

    def start_anew(self) -> None:
        """Forgets what earlier calls have shown, because the instance has restarted or recovered."""
        self._report = State.SERVING
        self._busy_until = LONG_AGO
        self.failed_at = LONG_AGO
        self.record = Record()
        self.timings = Timings()
        self.breaker = Breaker()
        self.failing_users = FailingUsers()
        self.weight = 1.0
        self.is_failing = False
        self.update_state()

    def expire(self, now: float) -> None:
        """Ends the reports that were not repeated. Called each second."""
        self.short_connections //= 2
        if self._report is State.SERVING and not self.is_busy:
            return
        if now >= self._busy_until:
            self._busy_until = LONG_AGO
        if now >= self._report_until:
            self._report = State.SERVING
        self.update_state()

    # --- our calls -----------------------------------------------------------------------------------

    def on_success(self, started: float, now: float, open_before: int) -> None:
        """Records a call that has ended well. With `has_open_failures`, it must go to `add_success`."""
        self.succeeded_at = now
        if started > self.succeeded_up_to:
            self.succeeded_up_to = started
        self.record.add_good(open_before)

    def add_success(self, result: Result) -> None:
        """Like `on_success`, and closes the breaker unless the call is older than the ejection."""
        breaker = self.breaker
        self.failing_users.add_success(result.user)
        if self.is_ejected and result.started < breaker.began_at:
            return
        if breaker.phase.was_ejected:  # it has been repaired
            self.record = Record()
            self.is_failing = False
        else:
            self.record.end_streak(breaker.streak.count)
        breaker.close()
        self.on_success(result.started, result.ended, result.open_before)
        self.update_state()

    def add_bad_answer(self, result: Result, served_at: float) -> None:
        """Records a result that is neither good nor a failure. The pool last succeeded at `served_at`."""
        now = result.ended
        if result.verdict is Verdict.BAD:
            self.record.add_bad(now)
        elif now - self.rejected_at > MEMORY_S:
            self.rejected_at = now
        elif self.rejected_at < served_at:
            # Only a rejection that recurs while the pool serves counts. A burst of mistakes says nothing.
            self.rejected_at = now
            is_long_run = self.record.bad_in_a_row >= EJECTION_FAILURES
            if result.verdict is Verdict.NO_SUCH_PATH and is_long_run:  # it has lost its routes
                self.record.add_bad(now)
            else:
                self.record.add_rejection(now)

    def add_failure(self, result: Result, policy: EjectionPolicy, usual_failure_rate: float) -> None:
        """`usual_failure_rate` is that of the other instances, and tells whether chance explains a streak."""
        now = result.ended
        breaker = self.breaker
        streak = breaker.streak
        self.failed_at = now
        self.record.continue_bad_run(now)
        if self.failing_users.add_failure(result.user, policy, now) or breaker.phase.was_ejected:
            self.record.add_failure(result.part)
            streak.add(result.http_status, result.grpc_status, now)
            if not breaker.phase.has_penalty and streak.is_beyond_chance(policy, usual_failure_rate):
                breaker.suspect(str(streak), policy, now)
                self.weight = LOWEST_WEIGHT
        self._score_streak(policy, now)
        self.update_state()

    def _score_streak(self, policy: EjectionPolicy, now: float) -> None:
        if self.breaker.streak.counts_for_score(policy, now, self.record.bad_in_a_row):
            self.record.score_failures()

    def set_score(self, weight: float, has_low_score: bool, policy: EjectionPolicy) -> None:
        """Takes the scoreboard's comparison. One bad answer is too little to call an instance `failing`."""
        self.weight = LOWEST_WEIGHT if self.breaker.phase.has_penalty else max(weight, LOWEST_WEIGHT)
        in_a_row = self.record.bad_in_a_row
        has_failed_often = bool(self.failing_users) and in_a_row >= policy.consecutive_failures
        is_failing = (
            self.breaker.streak.length(policy) >= 1 or has_failed_often or (in_a_row > 1 and has_low_score)
        )
        if is_failing != self.is_failing:
            self.is_failing = is_failing
            self.update_state()

    def fade(self, half_lives: float, policy: EjectionPolicy, now: float) -> None:
        """Lets the results of our calls fade, and a penalty end. Called each second while any is bad."""
        self.record.tick(half_lives)
        self.failing_users.forget_old(now)
        if now - self.timings.answered_at > MEMORY_S:
            self.timings = Timings()
        if self.breaker.tick(half_lives, policy, now):
            self.record = Record(now)  # it gets its full weight, until its next failure
        if now - self.record.bad_at > MEMORY_S and not self.breaker.phase.has_penalty:
            self.record.forget_bad_results()
            self.breaker.close()
        self._score_streak(policy, now)
        self.update_state()

    def on_shed(self, now: float) -> None:
        """Records an answer with which an overloaded instance refuses calls, such as 429 or 503."""
        if self.has_succeeded_lately(now):
            self._busy_until = now + REPORT_S
            self.update_state()
