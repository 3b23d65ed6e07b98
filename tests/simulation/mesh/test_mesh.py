"""The simulator takes over its process, so each test starts it as a command."""

import re
import subprocess
import sys

import pytest

from tests.simulation.mesh.planted import PLANTED
from tests.support.sources import PROJECT

CI_SEED = 4  # the old version's machine freezes around the time of a rollback
QUICK_KINDS = "allow-or-deny,deploy,drain,rotate-secret,back-up-or-restore,crash,partition,full-disk"


def simulate(*flags: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "tests.simulation.mesh", *flags]
    return subprocess.run(command, cwd=PROJECT, capture_output=True, text=True, check=False)


def test_mesh_keeps_its_invariants_under_drawn_steps():
    done = simulate("--first=1", "--seeds=2", "--keep-going", f"--kinds={QUICK_KINDS}")
    assert done.returncode == 0, done.stdout + done.stderr
    steps, calls = re.search(r"(\d+) steps in .* ([\d,]+) calls judged", done.stdout).groups()
    assert int(steps) >= 30
    assert int(calls.replace(",", "")) >= 100


@pytest.mark.invariant("revocation")
def test_instances_follow_new_tokens_and_the_new_key_of_their_agent():
    steps = "replace-token:1,replace-token:2,heal:0,wipe-agent:1"
    done = simulate("--seed=1", f"--steps={steps}")
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.system
def test_seed_replays_exactly():
    flags = ("--seed=5", "--steps=partition:1,deploy:2,crash:3,allow-or-deny:4", "--logs")
    first, second = (re.sub(r"[\d.]+ s, trace", "", simulate(*flags).stdout) for _ in range(2))
    assert "no packet passes" in first
    assert first == second


@pytest.mark.long
@pytest.mark.parametrize(
    "flags", ["--kinds=nope", "--seed=1 --steps=scale:x", "--steps=scale:1", "--plant=nope"]
)
def test_wrong_flag_is_no_finding(flags):
    done = simulate(*flags.split())
    assert done.returncode == 2
    assert "Traceback" not in done.stderr


@pytest.mark.long
@pytest.mark.parametrize("fault", PLANTED)
def test_planted_fault_replaces_code_that_exists(fault):
    done = simulate(f"--plant={fault}", "--seed=1", "--steps=")
    assert "seed 1 " in done.stdout, done.stderr


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=[pytest.mark.long] * (seed != CI_SEED)) for seed in range(1, 31)]
)
@pytest.mark.system
def test_automatic_step_beside_lost_machine_leaves_callers_no_worse_off(seed):
    """The first step that fits the layout is taken."""
    steps = ",".join(f"release-beside-lost-machine:{100 * seed + at}" for at in range(100))
    done = simulate(f"--seed={seed}", f"--steps={steps}")
    assert done.returncode == 0, done.stdout + done.stderr
    assert seed != CI_SEED or "callers were worse off for" in done.stdout
