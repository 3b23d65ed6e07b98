"""Compares what the clients saw through Weft with what they saw directly."""

import math
import statistics
from dataclasses import dataclass, replace
from functools import cached_property, partial

from tests.traffic.generator.draw import draw_scene, with_request_limit
from tests.traffic.generator.play import MakeSide, Run, mean_latency_s, misplaced_calls, play
from tests.traffic.generator.scene import Action, Scene, SceneKind
from tests.traffic.generator.sides import NO_INSTANCE, RoundRobin, ShuffledRounds, Weft

DEVIATIONS = 3.0
CONTROL_RUNS = 8
BAD_INSTANCE_SHARE = 1 / 5  # of the direct failures
NOISE_FACTOR = 2  # noise may multiply what a bad instance costs by so much
# An instance that fails unseen and at once has no open calls, and wins whenever it is one of the two choices.
HIDDEN_ERRORS_FACTOR = 2
# No share is promised where a bad instance serves most calls, or each caller sends it only a few.
KINDS_WITHOUT_SHARE = SceneKind.FLAKY, SceneKind.MANY_CALLERS
# In these kinds, many calls are under way before the first one fails. So only the later calls are judged, and
# may fail this share of the direct failures.
LEARNING_S = 25.0
LATE_SHARES = {SceneKind.NAMED_POLICY: 0.1, SceneKind.HASHED_USERS: 0.1, SceneKind.LONG_CALLS: 0.5}
# The other instances can carry the load if they alone fail no more than this share of the direct failures.
CARRIED_SHARE = 1 / 25
SHED, LONG_WAIT_S = "overloaded", 3.0  # the wait that the guide allows a queue
SLOWER_MAX = 1.2  # times the direct latency, beside the margin for chance
SLOW_INSTANCE_SHARE = 1 / 2  # of the latency that a slow instance adds directly


def chance_margin(discordant: int, control_variance: float) -> float:
    """Three standard deviations of the difference between the failures of two equally good balancers.

    Two parts make up its variance:

    - `discordant` calls fail on exactly one side. Each is as likely to do so on either, and adds 1, as in
      McNemar's test. Calls that fail on both sides, such as those of a broken path, add nothing.
    - Near the capacity, one unlucky choice fails a whole queue. Direct runs in shuffled rounds measure that
      for the scene, and each side adds their variance. Their mean does not count.
    """
    return DEVIATIONS * math.sqrt(discordant + 2 * control_variance)


@dataclass(frozen=True)
class Verdict:
    """The figures of many seeds in words, and the aims that they miss."""

    lines: list[str]
    misses: list[str]

    @property
    def holds(self) -> bool:
        return not self.misses

    def __str__(self) -> str:
        conclusion = [f"MISSED: {miss}" for miss in self.misses] or ["All aims are met."]
        return "\n".join(self.lines + conclusion)


@dataclass(frozen=True)
class Trial:
    scene: Scene
    direct: Run
    weft: Run
    without_bad_instance: Run | None  # a direct run in which the lasting fault is known at once
    controls: tuple[Run, ...] = ()  # played only if the verdict depends on them

    @cached_property
    def refused_as_told(self) -> set[int]:
        """The shed calls that a direct client got only after a long wait. A limit asks for their refusal."""
        calls = zip(self.scene.calls, self.weft.outcomes, self.direct.outcomes, strict=True)
        return {
            call.number
            for call, weft, direct in calls
            if weft.failure == SHED and not direct.failure and direct.latency_s - call.cost_s > LONG_WAIT_S
        }

    @property
    def weft_failed(self) -> set[int]:
        return self.weft.failed - self.refused_as_told

    @property
    def margin(self) -> float:
        variance = statistics.variance(len(it.failed) for it in self.controls) if self.controls else 0.0
        return chance_margin(len(self.weft_failed ^ self.direct.failed), variance)

    @property
    def is_worse(self) -> bool:
        factor = HIDDEN_ERRORS_FACTOR if self.scene.has_hidden_errors else 1
        return len(self.weft_failed) > factor * len(self.direct.failed) + self.margin

    def latency_s(self, run: Run) -> float:
        return mean_latency_s(self.scene, run, left_out=self.refused_as_told)

    @property
    def is_slower(self) -> bool:
        if self.scene.has_hidden_errors:
            return False  # the failures that `is_worse` allows would count with their deadlines
        variance = statistics.variance(map(self.latency_s, self.controls)) if self.controls else 0.0
        allowed_s = self.latency_s(self.direct) * SLOWER_MAX + DEVIATIONS * math.sqrt(2 * variance)
        return self.latency_s(self.weft) > allowed_s

    @property
    def has_one_slow_instance(self) -> bool:
        fault = self.scene.lasting_fault
        return fault is not None and fault.action is Action.SLOW_DOWN

    @property
    def has_one_bad_instance(self) -> bool:
        """Whether one of several instances is visibly bad for long, and the others can carry the load."""
        rest = self.without_bad_instance
        if rest is None or self.has_one_slow_instance:
            return False
        if self.scene.has_hidden_errors or self.scene.kind in KINDS_WITHOUT_SHARE:
            return False
        return len(rest.failed) <= CARRIED_SHARE * len(self.direct.failed)

    def broken_rules(self) -> dict[str, str]:
        """The name of each rule that Weft breaks, and by how much."""
        weft, direct, broken = len(self.weft_failed), len(self.direct.failed), {}
        if self.is_worse:
            broken["worse"] = f"{weft - direct} more failures, and the margin is {self.margin:.1f}"
        if refused := sum(it.failure == NO_INSTANCE and it.had_passing_instance for it in self.weft.outcomes):
            broken[NO_INSTANCE] = f"{refused} times beside a passing instance"
        share_max = BAD_INSTANCE_SHARE * (NOISE_FACTOR if self.scene.kind is SceneKind.NOISE else 1)
        if self.scene.kind in LATE_SHARES:
            broken |= self._broken_late_rule()
        elif self.has_one_bad_instance and weft > share_max * direct:
            broken["fifth"] = f"{weft / max(direct, 1):.0%} of the direct failures"
        if misplaced := misplaced_calls(self.scene, self.weft):
            broken["denied"] = f"healthy instances are denied {misplaced} calls"
        return broken | self._broken_latency_rules()

    def _broken_late_rule(self) -> dict[str, str]:
        if not self.has_one_bad_instance:
            return {}
        learnt_s = self.scene.lasting_fault.at_s + LEARNING_S
        late = {call.number for call in self.scene.calls if call.at_s > learnt_s}
        weft = len(self.weft_failed & late)
        direct = len(self.direct.failed & late)
        if weft <= LATE_SHARES[self.scene.kind] * direct + math.sqrt(direct):
            return {}
        return {"unlearnt": f"{weft} calls fail from {learnt_s:.0f} s on, and directly {direct}"}

    def _broken_latency_rules(self) -> dict[str, str]:
        weft_s, direct_s = self.latency_s(self.weft), self.latency_s(self.direct)
        words = f"calls take {weft_s:.3g} s, and directly {direct_s:.3g} s"
        if self.is_slower:
            return {"slower": words}
        if self.has_one_slow_instance:
            best_s = self.latency_s(self.without_bad_instance)
            if weft_s > best_s * SLOWER_MAX + SLOW_INSTANCE_SHARE * max(direct_s - best_s, 0):
                return {"half": f"{words}, or {best_s:.3g} s without the slow instance"}
        return {}


def run_trial(seed: int, tried: MakeSide = Weft, is_limited: bool = False) -> Trial:
    scene, without_bad_instance = draw_scene(seed), None
    if is_limited:
        scene = with_request_limit(scene)
    if fault := scene.lasting_fault:
        steps = (fault._replace(action=Action.CRITICAL), *scene.steps)
        without_bad_instance = play(replace(scene, steps=steps), RoundRobin)
    trial = Trial(scene, play(scene, RoundRobin), play(scene, tried), without_bad_instance)
    if not (trial.is_worse or trial.is_slower):
        return trial
    controls = (play(scene, partial(ShuffledRounds, variant=n + 1)) for n in range(CONTROL_RUNS))
    return replace(trial, controls=tuple(controls))
