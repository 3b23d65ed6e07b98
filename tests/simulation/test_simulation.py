"""A fixed number of seeds, their repeatability, and that the planted bugs can be planted."""

import functools
import os
import subprocess
import sys
from collections.abc import Mapping

import pytest

from tests.simulation import campaign
from tests.simulation.campaign import Outcome, hunt, run_seed
from tests.simulation.mutants import CONTROL, MUTANTS, planted
from tests.simulation.options import THEMES, draw_theme
from tests.simulation.servers.operations import OPERATIONS
from tests.simulation.servers.seeds import draw_operations
from tests.support.sources import PROJECT

SEEDS = range(1, 21)
KILLED_QUICKLY = ("votes_for_any_log", "commits_without_the_minimum", "applies_a_retry_again", "never_syncs")
HUNT_RUNS = 1_000


def test_no_seed_violates_an_invariant() -> None:
    failed = [outcome for seed in SEEDS if (outcome := run_seed(seed)).rule]
    assert not failed, "\n".join(f"{it.detail}\n  replay: {it.replay}" for it in failed)


def test_no_operation_on_servers_violates_an_invariant() -> None:
    """Runs each operation once, alone. It starts a command, because a worker with threads must not fork."""
    seeds = {names[0]: seed for seed in range(300, 0, -1) if len(names := draw_operations(seed)) == 1}
    assert seeds.keys() == OPERATIONS.keys()
    flags = ("--servers", "--quiet", "--seed", *map(str, seeds.values()))
    done = subprocess.run(
        [sys.executable, "-m", "tests.simulation", *flags], cwd=PROJECT, capture_output=True, text=True
    )
    assert done.stdout.count("all held") == len(seeds), done.stdout + done.stderr


def test_seeds_cover_every_fault_category() -> None:
    assert {draw_theme(seed) for seed in SEEDS} == {"", *THEMES}


@pytest.mark.invariant("determinism")
@pytest.mark.system
@pytest.mark.parametrize(("world", "lines_min"), [((), 1_000), (("--servers",), 100)])
def test_simulation_is_deterministic_under_any_pythonhashseed(world: tuple[str, ...], lines_min: int) -> None:
    command = [sys.executable, "-m", "tests.simulation", "--seed", "2", *world]
    traces = [
        subprocess.run(
            command, env={**os.environ, "PYTHONHASHSEED": hash_seed}, cwd=PROJECT, capture_output=True
        ).stdout
        for hash_seed in ("1", "2")
    ]
    assert traces[0] == traces[1]
    assert traces[0].count(b"\n") > lines_min and traces[0].endswith(b"all held\n")


def test_failure_output_includes_replay_command(capsys: pytest.CaptureFixture[str]) -> None:
    def failing(jobs: object, processes: int) -> list[Outcome]:
        return [Outcome(7, "", "election safety", "two leaders"), Outcome(8, "")]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(campaign, "run_jobs", failing)
        assert campaign.run_seeds(range(7, 9)) == 1
    assert "two leaders\n  replay: python -m tests.simulation --seed 7\n" in capsys.readouterr().out


@functools.cache
def namespaces() -> dict[int, Mapping[object, object]]:
    """What a bug can replace: the globals of the core and the simulator, their methods and their tables."""
    found = {}
    for name, module in list(sys.modules.items()):
        if not name.startswith(("registry.raft.", "registry.replica.", "tests.simulation.")):
            continue
        found[id(module)] = vars(module)
        for key, value in vars(module).items():
            members = vars(value) if isinstance(value, type) else value
            if isinstance(members, Mapping) and not key.startswith("__"):
                found[id(value)] = members
    return found


def code_in_force() -> dict[tuple[int, object], object]:
    return {
        (owner, name): member for owner, members in namespaces().items() for name, member in members.items()
    }


def replaced_since(before: dict[tuple[int, object], object]) -> set[tuple[int, object]]:
    return {place for place, value in code_in_force().items() if value is not before.get(place)}


@pytest.mark.parametrize("name", [it for it in MUTANTS if it != CONTROL])
def test_each_injected_bug_replaces_code_and_puts_it_back(name: str) -> None:
    before = code_in_force()
    with planted(CONTROL):
        by_control = replaced_since(before)
    with planted(name):
        assert replaced_since(before) not in (set(), by_control)
    assert not replaced_since(before)


@pytest.mark.parametrize("name", KILLED_QUICKLY)
@pytest.mark.system
def test_selected_injected_bugs_are_detected_within_40_seeds(name: str) -> None:
    assert hunt(name, first=1, runs=40, processes=1), f"{name} survived"


@pytest.mark.long
@pytest.mark.parametrize("name", [name for name in MUTANTS if name != CONTROL])
def test_every_injected_bug_is_detected(name: str) -> None:
    assert hunt(name, first=1, runs=HUNT_RUNS), f"{name} survived {HUNT_RUNS} seeds"


@pytest.mark.long
def test_no_violation_is_reported_without_injected_bug() -> None:
    killer = hunt(CONTROL, first=1, runs=60)
    assert killer is None, killer and killer.replay
