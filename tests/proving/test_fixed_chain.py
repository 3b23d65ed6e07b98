"""The short chain of CI. It outlasts the first certificates, and its readers pause for more than a minute."""

import sys

import pytest

from tests.support.machines import nspawn_container
from tests.support.processes import Child
from tests.support.sources import PROJECT

pytestmark = [pytest.mark.system, pytest.mark.peer("go")]
STEPS = (
    "rotate-root,reload-nginx,rotate-gunicorn-log,kill-leader,restart-agent,"
    "rotate-management-token,replace-first-server,back-up"
)


def test_fixed_fault_sequence_passes_all_checks() -> None:
    nspawn_container.require()
    command = [sys.executable, "-m", "tests.proving", "--seed=1", "--minutes=1.25", f"--steps={STEPS}"]
    with Child(command, cwd=PROJECT) as run:  # on SIGTERM, it ends its hosts
        assert run.wait() == 0
