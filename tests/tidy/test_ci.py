"""`.ci/run`: what it runs, and that its exit code is theirs."""

import json
import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.support.plugins import external_programs
from tests.support.sources import PROJECT

FIRST = "minimal" if os.geteuid() == 0 else "test"


@pytest.fixture
def ci(tmp_path: Path) -> Runner:
    return Runner(tmp_path)


class Runner:
    """Runs a copy of `.ci/run` with every program present. What it starts only writes down that it ran."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.asked = folder / "asked"
        script = (PROJECT / ".ci" / "run").read_text()
        self._write(".ci/run", script)
        for name in re.findall(r"^  \[([\w-]+)\]=", script, re.M):
            self._program(f"bin/{name}", "exit 0")
        for name in re.findall(r"^ *(tests/\S+)", script, re.M):
            self._program(name, f'[ "{name}" != "$FAILING" ] || exit 2')
        self._program(".venv/bin/python", "exit 0")

    def run(self, *arguments: str, failing: str = "") -> int:
        step = f'echo "$1 peers=$WEFT_REQUIRE_PEERS" >> {self.asked}; [ "$1" != "{failing}" ] || exit 2'
        self._program("bin/make", step)
        self._program(".ci/minimal", f"set minimal; {step}")
        env = {"PATH": f"{self.folder / 'bin'}:{os.environ['PATH']}", "FAILING": failing}
        env |= {"PYTHON": "true", "DEBIAN_PYTHON": "true"}
        return subprocess.run([self.folder / ".ci" / "run", *arguments], env=env, cwd="/").returncode

    def _program(self, name: str, does: str) -> None:
        self._write(name, f"#!/bin/sh\n{does}\n")

    def _write(self, name: str, text: str) -> None:
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o755)


def test_cheap_checks_run_first_and_external_programs_are_required(ci: Runner) -> None:
    assert ci.run() == 0
    steps, required = zip(*map(str.split, ci.asked.read_text().splitlines()), strict=True)
    assert (steps[0], steps[-1], set(required)) == ("check", "test-system", {"peers=1"})
    assert FIRST in steps


def test_minimal_debian_installs_only_packages_in_readme() -> None:
    (packages,) = re.findall(r"--include=(\S+)", (PROJECT / ".ci" / "minimal").read_text())
    readme = (PROJECT / "README.md").read_text()
    assert {name for name in packages.split(",") if f"`{name}`" not in readme} <= {"ca-certificates"}


@pytest.mark.parametrize("step", ["check", "docs", FIRST, "tests/interop/install-honcho"])
def test_failing_step_stops_ci_with_its_exit_code(ci: Runner, step: str) -> None:
    assert ci.run(failing=step) == 2
    assert "test-system" not in ci.asked.read_text()


@pytest.mark.parametrize(("arguments", "target"), [(["long"], "test-long"), (["long", "soak"], "soak")])
def test_long_runs_the_whole_tier_or_the_named_part(ci: Runner, arguments: list[str], target: str) -> None:
    assert ci.run(*arguments, failing=target) == 2
    assert ci.asked.read_text().splitlines() == ["check peers=1", f"{target} peers=1"]


def test_nightly_jobs_cover_the_long_tier() -> None:
    (parts,) = re.findall(r"^test-long:.*\n.*--keep-going (.*)", (PROJECT / "Makefile").read_text(), re.M)
    (jobs,) = re.findall(r"'schedule' && '(\[.*?\])'", (PROJECT / ".github/workflows/ci.yml").read_text())
    assert json.loads(jobs) == parts.split()


def test_ci_installs_every_program_that_tests_need() -> None:
    script = (PROJECT / ".ci" / "run").read_text()
    for package in external_programs.DEBIAN_PACKAGES.values():
        assert f"={package}\n" in script
    for program, toolchain in external_programs.TOOLCHAINS.items():
        assert f"[{program}]='{toolchain}'\n" in script


def test_missing_toolchain_stops_ci_in_one_line(ci: Runner) -> None:
    programs = ci.folder / "bin"
    (programs / "mvn").unlink()
    for name in ("bash", "dirname"):
        (programs / name).symlink_to(external_programs.require(name))
    done = subprocess.run([ci.folder / ".ci/run"], env={"PATH": programs}, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (1, "mvn is missing: install Maven 3.10\n")
