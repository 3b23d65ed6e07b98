"""The calls of the scenes with uneven and overloaded instances, their figures, and their tables."""

from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest
from click.testing import CliRunner

from bench.__main__ import main
from bench.errors import LoadFailed
from bench.uneven import figures, replay, report, sides
from bench.uneven.figures import Outcome
from bench.uneven.scenes import LONG_REQUESTS, OVERLOAD, SCENES, SLOW_INSTANCE, VARIANTS, Arrival, Play

HTTP = VARIANTS["http"]
REFUSED, TIMED_OUT = Outcome("refused", "overloaded", 1, 0), Outcome("timed out", "", 1000, 0)


def served(took_ms: float, late_ms: float = 0) -> Outcome:
    return Outcome("served", "", took_ms, late_ms)


def figures_of(scene, measured, afterwards=(), long=()):
    """The figures of a scene whose only side is Weft."""
    groups = [
        ("warm-up", False, [served(999)]),
        ("measured", False, measured),
        ("measured", True, long),
        ("afterwards", False, afterwards),
    ]
    arrivals = [Arrival(0, phase, 0, 0, is_long) for phase, is_long, calls in groups for _ in calls]
    outcomes = [it for _, _, calls in groups for it in calls]
    return figures.of_scene(Play(scene, HTTP), arrivals, {"weft": outcomes})


def test_the_seed_decides_the_calls() -> None:
    play = Play(SLOW_INSTANCE, HTTP)
    assert play.arrivals(1) == play.arrivals(1) != play.arrivals(2)


@pytest.mark.parametrize("variant", VARIANTS.values(), ids=list(VARIANTS))
def test_each_variant_keeps_the_utilisation(variant) -> None:
    play = Play(OVERLOAD, variant)
    work_s = Counter()
    for arrival in play.arrivals(1):
        work_s[arrival.phase] += arrival.work_s
    workers_s = variant.instances * OVERLOAD.workers * play.burst_s
    assert work_s["measured"] / workers_s == pytest.approx(variant.overload, rel=0.1)
    assert work_s["afterwards"] / workers_s == pytest.approx(0.625, rel=0.15)


@pytest.mark.parametrize(("variant", "slow"), [("http", 1), ("2-instances", 1), ("30-instances", 7)])
def test_a_quarter_of_the_instances_are_slow_and_at_least_one(variant, slow) -> None:
    play = Play(SLOW_INSTANCE, VARIANTS[variant])
    assert Counter(play.slowness()) == {10: slow, 1: play.variant.instances - slow}


def test_each_caller_goes_round_robin_by_itself() -> None:
    entrances = sides.round_robin(ExitStack(), Path(), Play(OVERLOAD, HTTP), [10, 11, 12])
    arrivals = [Arrival(0, "measured", caller, 0, False) for caller in (0, 1, 0, 1, 1, 3)]
    assert replay.ports_of(arrivals, entrances) == [10, 11, 11, 12, 10, 10]


def test_the_mean_leaves_out_long_calls_and_counts_a_refusal_as_the_deadline() -> None:
    found = figures_of(LONG_REQUESTS, [served(20), served(40), served(60), REFUSED], long=[served(1000)])
    assert found["sides"]["weft"] == {
        "mean_ms": (20 + 40 + 60 + 5000) / 4,
        "p99_ms": 5000,
        "failed_share": 0.25,
        "failures": {"refused (overloaded)": 1},
    }


def test_a_burst_is_judged_by_the_capacity_and_the_time_after_it_by_its_calls() -> None:
    burst = [served(300)] * 400 + [REFUSED] * 900 + [TIMED_OUT] * 300
    found = figures_of(OVERLOAD, burst, [served(100)] * 9 + [TIMED_OUT])["sides"]["weft"]
    shares = [found[f"{it}_share"] for it in ("capacity", "refused", "afterwards")]
    assert (shares, found["p99_ms"]) == ([0.5, 0.75, 0.9], 300)


def test_a_burst_in_which_no_call_is_served_has_no_p99() -> None:
    found = figures_of(OVERLOAD, [TIMED_OUT], [TIMED_OUT])
    assert found["sides"]["weft"]["p99_ms"] is None
    assert "served calls, ms |  |  |  |  |  |  |  |\n" in report.of_variant(HTTP, {"overload": found})


def test_a_side_that_never_worked_fails_the_run() -> None:
    with pytest.raises(LoadFailed, match="weft served no call"):
        figures.of_scene(Play(OVERLOAD, HTTP), [Arrival(0, "warm-up", 0, 0, False)], {"weft": [REFUSED]})


@pytest.mark.parametrize(("late_ms", "warns"), [(2, False), (60, True)])
def test_the_report_warns_of_a_late_generator(late_ms, warns) -> None:
    found = figures_of(SLOW_INSTANCE, [served(50, late_ms)])
    assert ("ran late" in report.of_variant(HTTP, {"slow-instance": found})) is warns
    assert bool(report.lateness({"slow-instance": found})) is warns


def test_the_report_compares_weft_with_both_envoys() -> None:
    found = figures_of(SLOW_INSTANCE, [served(50)])
    found["sides"] |= {"envoy": {"mean_ms": 100}, "envoy-best": {"mean_ms": 80}}
    assert "| 100 | 80 | 50 |  | 0.50× | 0.62× |\n" in report.of_variant(HTTP, {"slow-instance": found})


@pytest.mark.parametrize("flag", ["--variant=grpc", f"--scene={next(iter(SCENES))}", "--seed=1"])
def test_the_options_of_the_scenes_need_their_part(flag, monkeypatch) -> None:
    monkeypatch.setattr("bench.__main__.end_on_signals", lambda: None)
    result = CliRunner().invoke(main, [flag])
    assert (result.exit_code, "need --only load" in result.output) == (2, True)
