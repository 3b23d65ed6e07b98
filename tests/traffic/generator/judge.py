"""Compares what the clients saw through Weft with what they saw directly."""

import math
import statistics
from dataclasses import dataclass, replace
from functools import partial

from tests.traffic.generator.draw import draw_scene
from tests.traffic.generator.play import MakeSide, Run, play
from tests.traffic.generator.scene import Action, Scene
from tests.traffic.generator.sides import NO_INSTANCE, RoundRobin, ShuffledRounds, Weft

DEVIATIONS = 3.0
CONTROL_RUNS = 8
BAD_INSTANCE_SHARE = 1 / 5  # of the direct failures
# The other instances can carry the load if they alone fail no more than this share of the direct failures.
CARRIED_SHARE = 1 / 25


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
class Trial:
    scene: Scene
    direct: Run
    weft: Run
    without_bad_instance: Run | None  # a direct run in which the lasting fault is known at once
    control_variance: float = 0.0  # measured only if the verdict depends on it

    @property
    def margin(self) -> float:
        return chance_margin(len(self.weft.failed ^ self.direct.failed), self.control_variance)

    @property
    def is_worse(self) -> bool:
        return len(self.weft.failed) > len(self.direct.failed) + self.margin

    @property
    def has_one_bad_instance(self) -> bool:
        """Whether one of several instances is bad for long, and the others can carry the load."""
        rest = self.without_bad_instance
        return rest is not None and len(rest.failed) <= CARRIED_SHARE * len(self.direct.failed)

    def broken_rules(self) -> dict[str, str]:
        """The name of each rule that Weft breaks, and by how much."""
        weft, direct, broken = len(self.weft.failed), len(self.direct.failed), {}
        if self.is_worse:
            broken["worse"] = f"{weft - direct} more failures, and the margin is {self.margin:.1f}"
        if refused := sum(it.failure == NO_INSTANCE and it.had_passing_instance for it in self.weft.outcomes):
            broken[NO_INSTANCE] = f"{refused} times beside a passing instance"
        if self.has_one_bad_instance and weft > BAD_INSTANCE_SHARE * direct:
            broken["fifth"] = f"{weft / max(direct, 1):.0%} of the direct failures"
        return broken


def run_trial(seed: int, tried: MakeSide = Weft) -> Trial:
    scene, without_bad_instance = draw_scene(seed), None
    if fault := scene.lasting_fault:
        steps = (fault._replace(action=Action.CRITICAL), *scene.steps)
        without_bad_instance = play(replace(scene, steps=steps), RoundRobin)
    trial = Trial(scene, play(scene, RoundRobin), play(scene, tried), without_bad_instance)
    return replace(trial, control_variance=_control_variance(scene)) if trial.is_worse else trial


def _control_variance(scene: Scene) -> float:
    controls = (play(scene, partial(ShuffledRounds, variant=n + 1)) for n in range(CONTROL_RUNS))
    return statistics.variance(len(it.failed) for it in controls)
