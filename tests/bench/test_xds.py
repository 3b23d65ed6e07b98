"""The benchmark of simulated Envoys runs to its end."""

import subprocess
import sys

import pytest

from tests.support.sources import PROJECT


@pytest.mark.long
def test_xds_bench_runs_to_completion_with_simulated_envoys():
    command = [sys.executable, "-m", "bench.xds", "--envoys", "12", "--idle", "0", "--rounds", "1"]
    last = subprocess.check_output(command, cwd=PROJECT, text=True).splitlines()[-1].split(" | ")
    assert last[0] == "| a new instance for all" and all(last)
