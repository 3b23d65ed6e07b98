"""A run of the churn. docs/design/benchmarking.md has the figures of twenty-four."""

import subprocess
import sys

import pytest

from tests.support.machines.isolated import can_isolate
from tests.support.sources import PROJECT

RUN_S = 300


@pytest.mark.long
@pytest.mark.parametrize("seed", [101])
def test_catalog_converges_to_agent_state_under_churn(seed: int) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "tests.e2e.agent.churn", "--seed", str(seed), "--seconds", "60"],
        cwd=PROJECT,
        capture_output=True,
        text=True,
        timeout=RUN_S,
        check=False,
    )
    print(done.stdout)
    assert done.returncode == 0, done.stderr
    if not can_isolate():
        pytest.skip("this machine allows no network namespaces: nobody was cut off; the rest passed")
