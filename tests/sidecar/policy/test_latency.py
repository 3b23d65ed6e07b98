"""The default balancer on one caller's calls, which do not overlap."""

import random
from collections import Counter
from dataclasses import dataclass, field

import pytest

from sidecar.policy.balance import least_request
from sidecar.policy.instance_health import InstanceHealth
from sidecar.policy.latency import KINDS_MAX, Latencies
from sidecar.policy.outlier import Call


@dataclass(eq=False)
class Instance:
    factor: float = 1.0
    active: int = 0
    weight: int = 1
    health: InstanceHealth = field(default_factory=InstanceHealth)


class Caller:
    def __init__(self, *factors, seed=0):
        self.instances = [Instance(it) for it in factors]
        self.latencies, self.rng, self.now = Latencies(), random.Random(seed), 0.0

    def answer(self, instance, kind, seconds):
        began = self.now
        self.now += seconds * instance.factor
        self.latencies.record(instance.health, Call(kind, began, self.now), len(self.instances))

    def shares(self, draw, count=2000):
        picked = Counter()
        for _ in range(count):
            instance = least_request(self.instances, self.rng.random)
            picked[instance] += 1
            self.answer(instance, *draw(self.rng))
        return [picked[it] / count for it in self.instances]


def varied(rng):
    return b"/items", rng.expovariate(20)


def with_reports(rng):
    return (b"/report", 5.0) if rng.random() < 0.6 else varied(rng)


def with_rare_long_calls(rng):
    return b"/graphql", 1.0 if rng.random() < 0.03 else 0.02


def with_long_polls(rng):
    return (b"/changes", rng.choice((0.01, rng.uniform(0, 60)))) if rng.random() < 0.5 else varied(rng)


def with_names_in_paths(rng):
    return b"/users/%x" % rng.getrandbits(40), rng.expovariate(20)


TRAFFIC = varied, with_reports, with_rare_long_calls, with_long_polls, with_names_in_paths


@pytest.mark.parametrize("draw", TRAFFIC)
def test_equal_instances_get_equal_shares(draw):
    for seed in range(3):
        assert Caller(1, 1, 1, 1, seed=seed).shares(draw) == pytest.approx([0.25] * 4, abs=0.035)


@pytest.mark.parametrize("draw", TRAFFIC)
def test_slow_instance_gets_few_calls_until_it_has_recovered(draw):
    caller = Caller(10, 1, 1, 1)
    assert 0 < caller.shares(draw)[0] < 0.05
    caller.instances[0].factor = 1
    caller.shares(draw, 300)
    assert caller.shares(draw)[0] > 0.22


def test_several_slow_instances_are_avoided_too():
    caller = Caller(10, 10, 10, 1, 1, 1)
    caller.shares(varied, 300)
    assert sum(caller.shares(varied)[:3]) < 0.17


def test_a_millisecond_more_makes_no_difference():
    assert Caller(10, 1).shares(lambda rng: (b"/", 0.0001))[0] == pytest.approx(0.5, abs=0.03)


def test_instance_that_alone_gets_a_slow_method_is_not_slow():
    caller = Caller(1, 1)
    for _ in range(100):
        caller.answer(caller.instances[0], b"/report", 5.0)
        caller.answer(caller.instances[1], b"/items", 0.01)
    assert caller.instances[0].health.slowness == 1


def test_calls_that_one_pause_has_delayed_count_once():
    caller = Caller(1, 1)
    caller.shares(varied, 10)
    paused = caller.instances[0].health
    for number in range(50):
        caller.latencies.record(paused, Call(b"/items", caller.now + number / 100, caller.now + 5), 2)
    assert paused.slowness == 1


def test_slow_instance_is_preferred_to_one_that_keeps_failing():
    caller = Caller(10, 1)
    caller.shares(varied, 30)
    slow, quick = caller.instances
    assert least_request(caller.instances, caller.rng.random) is quick
    quick.health.add_load()
    assert least_request(caller.instances, caller.rng.random) is slow


def test_memory_is_bounded():
    caller = Caller(1, 1)
    caller.shares(with_names_in_paths)
    assert len(caller.latencies._kinds) <= KINDS_MAX
