"""A short chain. Its seed draws short faults."""

import os
import sys

import pytest

from tests.proving.sites.__main__ import PROGRAMS
from tests.support.processes import Child
from tests.support.sources import PROJECT

pytestmark = [pytest.mark.long, pytest.mark.alone, *map(pytest.mark.peer, PROGRAMS)]
STEPS = "knock,forget-flows-east,drain-west,replace-unheard,lose-west"


@pytest.mark.skipif(os.geteuid() != 0, reason="hosts of their own need root")
def test_fixed_fault_sequence_passes_all_checks() -> None:
    command = [sys.executable, "-m", "tests.proving.sites", "--seed=37", f"--steps={STEPS}"]
    with Child(command, cwd=PROJECT) as run:  # on SIGTERM, it ends its hosts
        assert run.wait() == 0
