"""Draws what happens to the instances, as steps that both sides replay."""

import math
import random

from tests.traffic.generator.scene import Action, Step

CRASH_NOTICED_S = 1.0, 5.0
START_NOTICED_S = 0.2, 1.5
DOWN_S = 0.5, 6.0
DRAIN_S = 2.0, 6.0  # fixed in advance, so that both sides have the same timeline
ERROR_VERBS = {
    Action.FAIL: "gives errors",
    Action.FAIL_SLOWLY: "gives slow errors",
    Action.FAIL_SOME: "fails some calls",
    Action.LOSE_ROUTES: "answers 404",
    Action.RAISE: "raises exceptions",
    Action.ANSWER_WRONGLY: "gives wrong 200s",
    Action.ADMIT_ALL: "rejects nothing",
    Action.REJECT_ALL: "answers 403",
}


class Events:
    """Each method adds one event. The events of one instance do not overlap."""

    def __init__(self, rng: random.Random, instances: int) -> None:
        self._rng = rng
        self._free_at_s = dict.fromkeys(range(instances), 0.0)  # without those that are bad for good
        self.steps: list[Step] = []
        self.words: list[str] = []

    @property
    def has_instance_left(self) -> bool:
        return bool(self._free_at_s)

    def restart(self, at_s: float) -> None:
        instance, at_s = self._pick(at_s)
        with_sidecar = self._rng.random() < 0.3
        self._restart(instance, at_s, Action.KILL_SIDECAR if with_sidecar else None, is_drained=False)
        self.words.append(f"#{instance} restarts{' with its sidecar' * with_sidecar} at {at_s:.0f} s")

    def deploy(self, at_s: float) -> None:
        """The next instance goes out soon after the last one passes."""
        is_drained, with_sidecars = self._rng.random() < 0.7, self._rng.random() < 0.6
        drained_as = self._rng.choice((Action.UNLISTED, Action.CRITICAL))
        self.words.append(
            f"deploy{' with sidecars' * with_sidecars}{' undrained' * (not is_drained)} from {at_s:.0f} s"
        )
        for instance, free_at_s in self._free_at_s.items():
            at_s = max(at_s, free_at_s)
            if is_drained:
                self.steps.append(Step(at_s, instance, drained_as))
                at_s += self._rng.uniform(*DRAIN_S)
            self._restart(instance, at_s, Action.STOP_SIDECAR if with_sidecars else None, is_drained)
            at_s = self._free_at_s[instance] + self._rng.uniform(0.1, 3)

    def crash(self, at_s: float, is_noticed: bool = True) -> None:
        instance, at_s = self._pick(at_s)
        del self._free_at_s[instance]
        self.steps.append(Step(at_s, instance, Action.STOP))
        if with_sidecar := self._rng.random() < 0.3:
            self.steps.append(Step(at_s, instance, Action.KILL_SIDECAR))
        if is_noticed:
            self.steps.append(Step(at_s + self._rng.uniform(*CRASH_NOTICED_S), instance, Action.CRITICAL))
        how = " with its sidecar" * with_sidecar + " unnoticed" * (not is_noticed)
        self.words.append(f"#{instance} crashes{how} at {at_s:.0f} s")

    def freeze(self, at_s: float, for_s: float = math.inf) -> None:
        self._fault("freezes", at_s, for_s, Action.FREEZE, Action.THAW)

    def errors(self, at_s: float, for_s: float = math.inf, how: Action = Action.FAIL) -> None:
        self._fault(ERROR_VERBS[how], at_s, for_s, how, Action.MEND)

    def slow_down(self, at_s: float, for_s: float = math.inf) -> None:
        self._fault("is ten times slower", at_s, for_s, Action.SLOW_DOWN, Action.SPEED_UP)

    def _fault(self, verb: str, at_s: float, for_s: float, begin: Action, end: Action) -> None:
        instance, at_s = self._pick(at_s)
        self.steps.append(Step(at_s, instance, begin))
        if for_s == math.inf:
            del self._free_at_s[instance]
            self.words.append(f"#{instance} {verb} from {at_s:.0f} s")
        else:
            self._free_at_s[instance] = at_s + for_s
            self.steps.append(Step(at_s + for_s, instance, end))
            self.words.append(f"#{instance} {verb} from {at_s:.0f} to {at_s + for_s:.0f} s")

    def _pick(self, at_s: float) -> tuple[int, float]:
        instance = self._rng.choice(list(self._free_at_s))
        return instance, max(at_s, self._free_at_s[instance])

    def _restart(self, instance: int, at_s: float, sidecar_end: Action | None, is_drained: bool) -> None:
        up_s = at_s + self._rng.uniform(*DOWN_S)
        noticed_s = at_s + self._rng.uniform(*CRASH_NOTICED_S)
        passing_s = self._free_at_s[instance] = up_s + self._rng.uniform(*START_NOTICED_S)
        steps = [(at_s, Action.STOP), (up_s, Action.START), (passing_s, Action.PASSING)]
        if sidecar_end:
            steps += [(at_s, sidecar_end), (up_s, Action.START_SIDECAR)]
        if not is_drained and noticed_s < up_s:
            steps.append((noticed_s, Action.CRITICAL))
        self.steps += [Step(when_s, instance, action) for when_s, action in steps]
