"""Compares a pool's instances: which weights they get, and which of them are ejected. Sans-IO.

An instance's weight is the product of two factors: `score` compares its share of good answers with the
median instance's, and `latency` its speed. Enough failures in a row (`ejection`) give it the
lowest weight at once, for a while. That is called *ejected* once another instance has done better meanwhile,
and it also takes the instance out of hashes, round robin and the count for fail-over.
"""

from collections.abc import Sequence

from weft.protocol.instance_states import Rank, State

from ..config.traffic import EjectionPolicy
from . import score
from .ejection import Phase, Rate, rate_outliers
from .instance_health import LONG_AGO, InstanceHealth
from .latency import Latencies
from .results import Result, Verdict
from .selection import Host

# Weighing takes time for each instance. So a pool waits for one more result for each so many instances.
INSTANCES_PER_RESULT = 16


class Scoreboard:
    def __init__(self) -> None:
        self.policy = EjectionPolicy()
        self.latencies: Latencies | None = None  # None: latency has no weight
        self.lacks_comparison = False  # an instance has a penalty, but no other has done better since
        self.is_split = False  # half of the instances reject far more than the others, and none does worse
        self._hosts: Sequence[Host] = ()
        self._total = score.Record()  # of the rated instances, at the last `weigh`
        self._served_at = LONG_AGO  # their last success by then
        self._can_fail_over = False
        self._is_clean = True  # nothing bad is on any record, so nothing needs to fade
        self._new_results = 0  # since `weigh`
        self._rated_at = 0.0
        self._counts: dict[str, tuple[int, int]] = {}  # each instance's requests and failures at that time

    def configure(
        self, hosts: Sequence[Host], policy: EjectionPolicy, *, weighs_latency: bool, can_fail_over: bool
    ) -> None:
        self._hosts = hosts
        self.policy = policy
        self._can_fail_over = can_fail_over
        self.latencies = (self.latencies or Latencies()) if weighs_latency and len(hosts) > 1 else None

    # --- recording -----------------------------------------------------------------------------------

    def record(self, health: InstanceHealth, result: Result) -> None:
        if result.verdict is Verdict.GOOD:
            health.add_success(result)
        elif result.verdict is Verdict.FAILURE:
            health.add_failure(result, self.policy, score.failure_rate_of_others(self._total, health.record))
        elif result.user is None:  # under a hash, a 404 or a 429 is the user's own
            health.add_bad_answer(result, self._served_at)
        self._is_clean = False
        self._new_results += 1

    def record_latency(self, health: InstanceHealth, started: float, ended: float) -> None:
        if self.latencies is not None:
            self.latencies.record(health.timings, started, ended)
            self._new_results += 1

    # --- weighing ------------------------------------------------------------------------------------

    def is_due(self) -> bool:
        """Whether enough has been recorded to call `weigh`. Each call counts towards that too."""
        self._new_results += 1
        return self._new_results > len(self._hosts) // INSTANCES_PER_RESULT

    def weigh(self, elsewhere: Sequence[Sequence[Host]]) -> bool:
        """Updates all weights and ejections. Returns whether the choice among the instances has changed.

        `elsewhere` has the live instances of each fail-over target.
        """
        self._new_results = 0
        rated = [host.health for host in self._hosts if _is_rated(host.health)]
        if not rated:
            return False
        self._total = score.total_of(health.record for health in rated)
        self._served_at = max(health.succeeded_at for health in rated)
        was_split = self.is_split
        has_changed = False
        self.lacks_comparison = False
        if any(health.breaker.phase.has_penalty for health in rated):
            has_changed = self._update_ejections(
                rated, [host.health for hosts in elsewhere for host in hosts]
            )
        self._update_weights(rated)
        return has_changed or self.is_split != was_split

    def _update_weights(self, rated: list[InstanceHealth]) -> None:
        records = [health.record for health in rated if not health.breaker.phase.has_penalty]
        total = score.total_of(records)
        usual = score.usual_share(total)
        median, strict_median = score.median_shares(records or [total], total)
        if self.latencies is None:
            slownesses = [1.0] * len(rated)
        else:
            slownesses = self.latencies.slownesses([health.timings for health in rated])
        for health, slowness in zip(rated, slownesses, strict=True):
            is_scored = self.policy.is_scored and not health.breaker.phase.has_penalty
            deficit = score.deficit_of(health.record, total, median) if is_scored else 0.0
            by_answers = score.weight_of(health.record.share(usual) / median, deficit)
            weight = by_answers if health.record.is_better_than(usual) else by_answers / slowness
            health.set_score(weight, by_answers < 1 and deficit > score.CERTAIN_DEVIATIONS, self.policy)
        are_equal = all(health.weight == 1 for health in rated)
        self._is_clean &= are_equal
        self.is_split = are_equal and strict_median > score.TOLERANCE**2 * median

    def _update_ejections(self, rated: list[InstanceHealth], elsewhere: list[InstanceHealth]) -> bool:
        others = [health for health in (*rated, *elsewhere) if not health.is_ejected]
        if others and all(health.breaker.phase.has_penalty for health in others):  # all fail alike
            ejected = [health for health in rated if health.is_ejected]
            for health in ejected:
                health.breaker.readmit()
                health.update_state()
            return bool(ejected)
        better_since = max(
            (health.succeeded_up_to for health in others if not health.has_streak), default=LONG_AGO
        )
        room = self._room_for_ejections()
        has_ejected = False
        for health in rated:
            breaker = health.breaker
            if breaker.phase not in (Phase.SUSPECT, Phase.RELAPSED):
                continue
            usual_failure_rate = score.failure_rate_of_others(self._total, health.record)
            if not breaker.streak.is_beyond_chance(self.policy, usual_failure_rate):
                breaker.release()  # others have turned out to fail such streaks, and to recover
            elif better_since < breaker.streak.began_at:
                self.lacks_comparison = True
            elif room > 0 or breaker.phase is Phase.RELAPSED:
                room -= breaker.phase is Phase.SUSPECT
                breaker.eject()
                has_ejected = True
            health.update_state()
        return has_ejected

    def _room_for_ejections(self) -> int:
        """How many more instances MaxEjectionPercent lets us eject. With a fail-over, all may be."""
        eligible = [host.health for host in self._hosts if host.health.is_eligible]
        allowed = len(eligible)
        if not self._can_fail_over:
            allowed = min(max(allowed * self.policy.max_percent // 100, 1), allowed - 1)
        return allowed - sum(health.breaker.phase.was_ejected for health in eligible)

    # --- every second --------------------------------------------------------------------------------

    def tick(self, elsewhere: Sequence[Sequence[Host]], now: float) -> bool:
        """Lets records fade and penalties end. Returns whether the choice among the instances has changed."""
        if self.latencies is not None:
            self.latencies.tick()
        has_changed = self._apply_rate_rules(now)
        if self._is_clean:
            return has_changed
        healths = [host.health for host in self._hosts]
        half_lives = score.half_lives_per_second([health.record for health in healths])
        for health in healths:
            before = health.state, health.rank
            health.fade(half_lives, self.policy, now)
            has_changed |= before != (health.state, health.rank)
        has_changed |= self.weigh(elsewhere)
        self._is_clean = all(map(_is_clean, healths))
        return has_changed

    def _apply_rate_rules(self, now: float) -> bool:
        """Ejects by FailurePercent and SuccessRateStdev, once in each interval. Returns whether it has."""
        if not self.policy.interval_s or now - self._rated_at < self.policy.interval_s:
            return False
        self._rated_at = now
        before = self._counts
        self._counts = {host.key: (host.opened, host.health.failures) for host in self._hosts}
        judged = {host.key: host.health for host in self._hosts if host.health.rank is Rank.PREFERRED}
        rates = []
        for key in judged:
            requests, failures = self._counts[key]
            old_requests, old_failures = before.get(key, (0, 0))
            rates.append(Rate(key, requests - old_requests, failures - old_failures))
        outliers = rate_outliers(rates, self.policy)[: max(self._room_for_ejections(), 0)]
        for outlier in outliers:
            cause = f"{outlier.failures} of {outlier.requests} requests failed in the interval"
            health = judged[outlier.key]
            health.breaker.suspect(cause, self.policy, now)
            health.breaker.eject()
            health.update_state()
            self._is_clean = False
        return bool(outliers)


def _is_rated(health: InstanceHealth) -> bool:
    """Whether the score decides on the instance, because no fact speaks against it."""
    return health.rank is Rank.PREFERRED or health.state is State.EJECTED


def _is_clean(health: InstanceHealth) -> bool:
    record = health.record
    has_failures = (
        health.has_open_failures or health.breaker.recent_penalties or record.calls - record.good >= 0.01
    )
    return health.weight == 1 and not has_failures
