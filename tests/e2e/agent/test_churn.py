"""A run of the churn. docs/design/benchmarking.md has the figures of twenty-four."""

import subprocess
import sys

import pytest

from tests.e2e.cluster.network import command_inside
from tests.e2e.cluster.servers import ROOT

RUN_S = 300


@pytest.mark.long
@pytest.mark.parametrize("seed", [101])
def test_catalog_converges_to_agent_state_under_churn(seed: int) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "tests.e2e.agent.churn", "--seed", str(seed), "--seconds", "60"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=RUN_S,
        check=False,
    )
    print(done.stdout)
    assert done.returncode == 0, done.stderr
    if not command_inside():
        pytest.skip("this machine allows no network namespaces: nobody was cut off; the rest passed")
