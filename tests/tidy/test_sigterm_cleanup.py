"""A run of tests that is told to end leaves no process behind."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import Child
from tests.support.sources import PROJECT
from tests.support.waiting import eventually

SLOW = """
import subprocess
import time
from pathlib import Path

import pytest


@pytest.fixture
def child():
    with subprocess.Popen(["sleep", "60"]) as started:
        try:
            yield started
        finally:
            started.kill()


def test_slow(child):
    Path(__file__).with_name("pid").write_text(f"{child.pid}\\n")
    time.sleep(60)
"""


@pytest.mark.system
def test_sigterm_to_pytest_stops_child_processes(tmp_path: Path) -> None:
    (tmp_path / "test_slow.py").write_text(SLOW)
    told = tmp_path / "pid"
    command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.conftest", str(tmp_path)]
    with Child(command, graceful=False, cwd=PROJECT, stdout=subprocess.DEVNULL) as run:
        eventually(lambda: told.exists() and told.read_text().endswith("\n"), "the test has begun")
        run.stop(30)
    assert not Path(f"/proc/{told.read_text().strip()}").exists()
