"""Forked workers lose no test and no failure."""

import signal
import subprocess
import sys

import pytest

from tests.support.processes import Child
from tests.support.sources import PROJECT
from tests.support.waiting import eventually

pytestmark = pytest.mark.system

PLUGINS = ("--disable-plugin-autoload", "-ptests.support.plugins.workers")
PYTEST = (sys.executable, "-m", "pytest", *PLUGINS, "-Werror", "--workers=2")
PASSES = "def test_passes(tmp_path): print('of another test')"
SLEEPS = """
import pathlib, time, pytest

@pytest.fixture
def running():
    mark = pathlib.Path(__file__).with_name("running")
    mark.touch()
    yield
    mark.unlink()

def test_sleeps(running):
    time.sleep(600)
"""


@pytest.mark.parametrize(
    ("body", "code", "expected"),
    [
        ("pass", 0, "4 passed"),
        ("print('its' + ' output'); assert 1 == 2", 1, "\nits output\n"),
        ("import warnings; warnings.warn('old')", 1, "1 failed, 3 passed"),
        ("import os; os._exit(3)", 1, "test_0.py::test_it; "),
        ("import os; os._exit(0)", 1, "tests have no result"),
        ("(", 2, "1 error during collection"),
    ],
    ids=["passes", "fails", "warns", "dies", "exits", "is_not_collected"],
)
def test_run_ends_as_its_worst_test(tmp_path, body, code, expected):
    for number, text in enumerate([f"def test_it(): {body}", PASSES, PASSES, PASSES]):
        (tmp_path / f"test_{number}.py").write_text(text)
    run = subprocess.run([*PYTEST, tmp_path], cwd=PROJECT, capture_output=True, text=True)
    assert run.returncode == code, run.stdout + run.stderr
    assert expected in run.stdout
    assert "of another test" not in run.stdout


def test_interrupted_run_ends_the_fixtures_of_its_workers(tmp_path):
    (tmp_path / "test_sleeps.py").write_text(SLEEPS)
    handles_sigterm = "import signal; signal.signal(signal.SIGTERM, signal.default_int_handler)"
    (tmp_path / "conftest.py").write_text(handles_sigterm)
    with Child([*PYTEST, tmp_path], tmp_path / "log", cwd=PROJECT) as run:
        eventually((tmp_path / "running").exists, "the test runs", child=run)
        run.signal(signal.SIGTERM)
        assert run.wait() == pytest.ExitCode.INTERRUPTED
    assert not (tmp_path / "running").exists()
