"""Two random choices, and turns."""

import random
from collections import Counter
from dataclasses import dataclass, field

import pytest

from sidecar.policy.balance import TURNS_MAX, RoundRobin, build_schedule, least_request
from sidecar.policy.instance_health import InstanceHealth


@dataclass
class Endpoint:
    name: str
    active: int = 0
    health: InstanceHealth = field(default_factory=InstanceHealth)
    weight: int = 1


def test_single_endpoint_is_picked_without_randomness() -> None:
    def draw() -> float:
        raise AssertionError

    only = Endpoint("a", active=9)
    assert least_request([only], draw) is only


@pytest.mark.parametrize("draws", [(0.0, 0.0), (0.99, 0.0), (0.0, 0.99)])
def test_less_loaded_of_two_endpoints_is_picked(draws: tuple[float, float]) -> None:
    busy, idle = Endpoint("busy", active=3), Endpoint("idle", active=2)
    assert least_request([busy, idle], iter(draws).__next__) is idle
    assert least_request([idle, busy], iter(draws).__next__) is idle


def test_least_request_samples_two_distinct_endpoints() -> None:
    """The busiest of three can win only against itself, so it never does."""
    rng = random.Random(1)
    endpoints = [Endpoint("a"), Endpoint("b"), Endpoint("busy", active=5)]
    picked = Counter(least_request(endpoints, rng.random).name for _ in range(2000))
    assert set(picked) == {"a", "b"}
    assert abs(picked["a"] - picked["b"]) < 200


def test_least_request_distributes_load_by_weight() -> None:
    rng = random.Random(2)
    light, heavy = Endpoint("light"), Endpoint("heavy", weight=3)
    for _ in range(400):
        least_request([light, heavy], rng.random).active += 1
    assert (light.active, heavy.active) == (100, 300)


@pytest.mark.parametrize(("heavy", "light"), [(11, 10), (5, 1), (100, 1)])
def test_calls_one_at_a_time_are_shared_by_weight(heavy: int, light: int) -> None:
    rng = random.Random(2)
    endpoints = [Endpoint("light", weight=light), Endpoint("heavy", weight=heavy)]
    picked = Counter(least_request(endpoints, rng.random).name for _ in range(10_000))
    assert picked["light"] / 10_000 == pytest.approx(light / (heavy + light), rel=0.2)


def test_round_robin_cycles_through_endpoints() -> None:
    endpoints = [Endpoint("a"), Endpoint("b"), Endpoint("c")]
    turns = RoundRobin()
    picked = [turns.pick(endpoints).name for _ in range(6)]
    assert sorted(picked[:3]) == ["a", "b", "c"]
    assert picked[3:] == picked[:3]


def test_round_robin_follows_endpoint_changes() -> None:
    turns = RoundRobin()
    three = [Endpoint("a"), Endpoint("b"), Endpoint("c")]
    for _ in range(2):
        turns.pick(three)
    one = [Endpoint("d")]
    assert turns.pick(one) is one[0]


def test_weighted_round_robin_schedule_is_interleaved() -> None:
    assert build_schedule([5, 1, 1]) == [0, 0, 1, 0, 2, 0, 0]
    assert build_schedule([2, 2]) == [0, 1]


def test_round_robin_schedule_length_is_bounded() -> None:
    turns = build_schedule([65535, 65534, 1])
    assert len(turns) <= TURNS_MAX + 3
    assert Counter(turns)[2] == 1
