"""Generated traffic, through Weft and directly. `make sim-traffic` tries many more seeds."""

import pytest

from tests.traffic.generator import report
from tests.traffic.generator.judge import run_trial

SEEDS = range(12)


@pytest.mark.parametrize("seed", SEEDS)
def test_weft_fails_no_more_calls_than_round_robin_and_is_no_slower(seed):
    is_limited = seed % 3 == 0
    trial = run_trial(seed, is_limited=is_limited)
    replay = f"python -m tests.traffic.generator --seed {seed} --logs{' --limit' * is_limited}"
    assert not trial.broken_rules(), f"{report.summary(trial)}\nReplay it with: {replay}"
