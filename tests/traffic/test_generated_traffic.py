"""Generated traffic, through Weft and directly. `make sim-traffic` tries many more seeds."""

import pytest

from tests.traffic.generator import report
from tests.traffic.generator.judge import run_trial


@pytest.mark.parametrize("seed", range(50))
def test_weft_fails_no_more_calls_than_round_robin(seed):
    trial = run_trial(seed)
    replay = f"python -m tests.traffic.generator --seed {seed} --logs"
    assert not trial.broken_rules(), f"{report.summary(trial)}\nReplay it with: {replay}"
