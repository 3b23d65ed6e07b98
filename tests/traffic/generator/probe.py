"""Direct clients that choose by one simple score, as a yardstick for Weft's own.

The score estimates each instance's recent share of good answers, and compares it with the best instance's.
What all instances do alike cancels out. It errs at low rates, where a repaired instance waits for its share.
"""

import asyncio
import random
from collections.abc import Sequence
from dataclasses import dataclass

from sidecar.config.snapshot import Protocol
from tests.traffic.generator.clients import CUT, OK, REFUSED, TIMEOUT, WRONG
from tests.traffic.generator.scene import Call, Scene
from tests.traffic.generator.sides import NO_INSTANCE, RoundRobin

MEMORY_CALLS = 30  # an instance's record covers about so many calls
# The record also fades, so that an avoided instance is tried again. A half-life lasts for both of these.
HALF_LIFE_S = 4.0
HALF_LIFE_CALLS = 8  # for each instance
TOLERANCE = 1.15  # an instance this close to the best one has its full weight
SHARPNESS = 8
WEIGHT_MIN = 0.01


@dataclass
class _Record:
    good: float = 0.0
    calls: float = 0.0

    @property
    def success_rate(self) -> float:
        """An instance without a record counts as good."""
        return (self.good + 1) / (self.calls + 1)

    def fade(self, factor: float) -> None:
        self.good *= factor
        self.calls *= factor


class _Score:
    """What one caller knows of the instances."""

    def __init__(self, instances: int, rng: random.Random) -> None:
        self.open_calls = [0] * instances
        self._records = [_Record() for _ in range(instances)]
        self._faded_at = 0.0
        self._rng = rng

    def pick(self, passing: list[int]) -> int:
        """Draws two distinct instances by weight, and returns the one with less load for its weight."""
        if len(passing) == 1:
            return passing[0]
        best_rate = max(self._records[instance].success_rate for instance in passing)
        weights = {instance: self._weight(instance, best_rate) for instance in passing}
        first = self._draw(passing, weights)
        second = self._draw([instance for instance in passing if instance != first], weights)
        return min(first, second, key=lambda instance: (self.open_calls[instance] + 1) / weights[instance])

    def record(self, instance: int, is_good: bool, calls_ahead: int, now: float) -> None:
        """Adds a result. One behind the caller's own open calls says less about the instance."""
        by_time = 0.5 ** ((now - self._faded_at) / HALF_LIFE_S)
        by_calls = 0.5 ** (1 / (HALF_LIFE_CALLS * len(self._records)))
        self._faded_at = now
        for record in self._records:
            record.fade(max(by_time, by_calls))
        part = 1 / (1 + calls_ahead)
        record = self._records[instance]
        record.fade(1 - part / MEMORY_CALLS)
        record.calls += part
        if is_good:
            record.good += part

    def _weight(self, instance: int, best_rate: float) -> float:
        closeness = min(1, TOLERANCE * self._records[instance].success_rate / best_rate)
        return max(WEIGHT_MIN, closeness**SHARPNESS)

    def _draw(self, instances: list[int], weights: dict[int, float]) -> int:
        return self._rng.choices(instances, [weights[instance] for instance in instances])[0]


class Probe(RoundRobin):
    """Each caller keeps a score. It learns only what a proxy could see, and cannot tell noise from faults."""

    def __init__(self, scene: Scene, app_ports: Sequence[int]) -> None:
        super().__init__(scene, app_ports)
        self._scores = [_Score(len(app_ports), self.rng) for _ in scene.callers_start_s]

    async def call(self, call: Call) -> str:
        passing = self.passing_for(call)
        if not passing:
            return NO_INSTANCE
        score = self._scores[call.caller]
        instance = score.pick(passing)
        calls_ahead = score.open_calls[instance]
        score.open_calls[instance] += 1
        failure = await self.call_instance(call, instance)
        score.open_calls[instance] -= 1
        score.record(instance, self._looks_good(failure), calls_ahead, asyncio.get_running_loop().time())
        return failure

    def _looks_good(self, failure: str) -> bool:
        if self.scene.service.protocol is Protocol.TCP:
            return failure not in (CUT, REFUSED, TIMEOUT)
        return failure in (OK, WRONG)
