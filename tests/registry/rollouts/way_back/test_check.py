"""A step is reversed if callers fare worse after it, and only then. Calls arrive and fail by chance."""

import random
from collections.abc import Callable
from typing import NamedTuple

import pytest

from registry.measurements.tally import Edge, Tally
from registry.rollouts.way_back.check import Check, measure_before

EDGE = Edge(False, "web", "orders")
BEFORE_S = 20
SEEDS = 20


class Scene(NamedTuple):
    """`before` and `after` give the share of bad calls in each second. The step is taken at second 0."""

    before: Callable[[int], float]
    after: Callable[[int], float]
    reversed_by_s: int | None = None
    rate: int = 10
    bad: str = "failed"
    scans: int = 0  # bad calls a second that an outsider adds after the step


def always(share: float) -> Callable[[int], float]:
    return lambda _: share


SCENES = {
    "mended": Scene(always(0.4), always(0.01)),
    "no better": Scene(always(0.3), always(0.3), rate=100),
    "the harm was slowness": Scene(always(0.01), always(0.02), rate=100),
    "a short outage": Scene(always(0.1), lambda second: 3 < second < 11),
    "an outage that outlasts its cause": Scene(lambda second: second > -2, lambda second: second < 20),
    "a scanner": Scene(always(0.1), always(0), rate=40, scans=40),
    "dead": Scene(always(0.4), always(1), 13),
    "frozen, with impatient clients": Scene(always(0.4), always(1), 13, bad="unanswered"),
    "dies later": Scene(always(0.4), lambda second: second > 25, 38),
    "dead, with few calls": Scene(always(0.3), always(1), 35, rate=3),
    "dead, after most calls failed": Scene(always(0.75), always(1), 13),
    "dead since just before the step": Scene(lambda second: 0.65 if second > -3 else 0.15, always(1), 13, 16),
    "dead, at a step of 20 %": Scene(always(0.86), always(1), 13, rate=20),
    "nearly dead, after most calls failed": Scene(always(0.75), always(0.97), 13, rate=30),
    "a long outage that outlasts its cause": Scene(lambda second: second > -12, lambda second: second < 20),
    "a retry is gone": Scene(always(0.28), always(0.43), 45, rate=50),
}


class Calls:
    def __init__(self, scene: Scene, seed: int) -> None:
        self._scene = scene
        self._draw = random.Random(seed)
        self._tallies: list[Tally] = []

    def pass_second(self, share: float, scans: int = 0) -> None:
        ended = sum(self._draw.random() < 0.25 for _ in range(4 * self._scene.rate))
        tally = Tally(ended + scans)
        tally.client_errors = scans
        setattr(tally, self._scene.bad, sum(self._draw.random() < share for _ in range(ended)))
        self._tallies.append(tally)

    def reports(self, span_s: float) -> dict[Edge, Tally]:
        return {EDGE: Tally.merge(self._tallies[-round(span_s) :])}


def play(scene: Scene, seed: int) -> tuple[int | None, int | None]:
    """Returns the seconds at which the step is reversed, and at which it is first said to be no worse."""
    calls = Calls(scene, seed)
    for second in range(-BEFORE_S, 0):
        calls.pass_second(scene.before(second))
    check = Check(measure_before(calls.reports, BEFORE_S), 0, counts_refusals=True)
    said_s = None
    for second in range(1, 100):
        calls.pass_second(scene.after(second), scene.scans)
        if check.find_harm(calls.reports, second):
            return second, said_s
        if check.is_no_worse or check.is_over:
            said_s = said_s or second
        if check.is_over:
            return None, said_s
    raise AssertionError("the check never ends")


def is_right(scene: Scene, seed: int) -> bool:
    reversed_s, _ = play(scene, seed)
    if scene.reversed_by_s is None:
        return reversed_s is None
    return reversed_s is not None and reversed_s <= scene.reversed_by_s


@pytest.mark.parametrize("scene", SCENES.values(), ids=SCENES)
def test_step_is_reversed_only_if_callers_fare_worse(scene):
    assert [seed for seed in range(SEEDS) if not is_right(scene, seed)] == []


def test_step_that_mends_is_soon_said_to_be_no_worse():
    assert max(play(SCENES["mended"], seed)[1] for seed in range(SEEDS)) <= 6


@pytest.mark.parametrize("name", ["dead", "a retry is gone"])
def test_step_that_harms_is_never_said_to_be_no_worse(name):
    assert {play(SCENES[name], seed)[1] for seed in range(SEEDS)} == {None}
