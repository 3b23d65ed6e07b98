"""Generated traffic, through Weft and directly. `make sim-traffic` tries many more seeds."""

import pytest

from tests.traffic.generator import properties, report
from tests.traffic.generator.judge import run_trial
from tests.traffic.generator.scene import SceneKind

REPLAY = "Replay it with: python -m tests.traffic.generator"
QUICK_SEEDS = 1, 2, 3, 4, 6, 9
LONG_SEEDS = [
    pytest.param(seed, marks=pytest.mark.long) for seed in range(len(SceneKind)) if seed not in QUICK_SEEDS
]


@pytest.mark.parametrize("seed", [*QUICK_SEEDS, *LONG_SEEDS])
def test_weft_fails_no_more_calls_than_round_robin_and_is_no_slower(seed):
    is_limited = seed % 3 == 0
    trial = run_trial(seed, is_limited=is_limited)
    replay = f"{REPLAY} --seed {seed} --logs{' --limit' * is_limited}"
    assert not trial.broken_rules(), f"{report.summary(trial)}\n{replay}"


def test_throttled_client_matters_little_beside_a_bad_instance():
    verdict = properties.judge_noise([properties.measure_noise(0)], allows_chance=True)
    assert verdict.holds, f"{verdict}\n{REPLAY} --property noise --seed 0"


@pytest.mark.long
@pytest.mark.parametrize("noise", properties.NOISES)
def test_noise_at_most_doubles_what_a_bad_instance_costs(noise):
    seeds = range(properties.NOISES.index(noise), 36, len(properties.NOISES))
    verdict = properties.judge_noise([properties.measure_noise(seed) for seed in seeds])
    assert verdict.holds, f"{verdict}\n{REPLAY} --property noise --seeds 36"


def test_errors_are_forgotten_after_a_minute():
    verdict = properties.judge_forgetting([properties.measure_forgetting(0, is_limited=True)])
    assert verdict.holds, f"{verdict}\n{REPLAY} --property forgetting --seed 0 --limit"


@pytest.mark.long
@pytest.mark.parametrize("is_limited", [False, True])
def test_every_disturbance_is_forgotten_after_a_minute(is_limited):
    aftermaths = [properties.measure_forgetting(seed, is_limited=is_limited) for seed in range(24)]
    verdict = properties.judge_forgetting(aftermaths)
    assert verdict.holds, f"{verdict}\n{REPLAY} --property forgetting --seeds 24{' --limit' * is_limited}"
