"""Plays fresh seeds on a commit's sidecars and on today's, and prints where today's do worse beyond chance.

Some of the many comparisons look bad by chance. So a kind of scene that looks bad is played again with
further seeds, and only those decide. Exits with 1 if they confirm a loss.
"""

import argparse
import random
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.support.real_processes.released import PREVIOUS_RELEASE, ROOTS, released_source
from tests.support.sources import PROJECT
from tests.traffic.generator import comparison
from tests.traffic.generator.judge import Verdict
from tests.traffic.generator.scene import SceneKind, scene_kinds

GENERATOR = "tests/traffic/generator"
SCENES_MIN = 8
SUSPECT_DEVIATIONS = 1.5
CONFIRMING_FACTOR = 2  # times as many seeds
FRESH_SEEDS = 10**6, 10**9  # far from those that tests and tuning use


def tree_of(commit: str, folder: Path) -> Path:
    """Returns the commit's product and the helpers that fit it, with today's generator."""
    tree = released_source(folder, commit, (*ROOTS, "tests"))
    shutil.rmtree(tree / GENERATOR, ignore_errors=True)
    shutil.copytree(PROJECT / GENERATOR, tree / GENERATOR)
    return tree


def play_tree(tree: Path, options: Sequence[str], saved: Path) -> comparison.Results:
    """Plays in a process of its own, which imports everything from `tree`."""
    saved.unlink(missing_ok=True)
    command = sys.executable, "-m", "tests.traffic.generator", *options, f"--save={saved}"
    done = subprocess.run(command, cwd=tree, capture_output=True, text=True)
    if done.returncode:
        sys.exit(f"{done.stdout}{done.stderr}The generator has failed in {tree.name}; see above.")
    return comparison.load(saved)


def compare_with(given: argparse.Namespace, folder: Path) -> Verdict:
    name = given.commit[:12]
    trees = {name: tree_of(given.commit, folder), "today": PROJECT}

    def play_both(first: int, scenes: int, kinds: Sequence[SceneKind]) -> dict[str, comparison.Results]:
        options = [f"--first={first}", f"--seeds={scenes * len(SceneKind)}", f"--kinds={','.join(kinds)}"]
        print(f"Playing {' '.join(options)}", flush=True)
        if given.jobs:
            options.append(f"--jobs={given.jobs}")
        return {side: play_tree(tree, options, folder / "saved.json") for side, tree in trees.items()}

    sides = play_both(given.first, given.scenes, given.kinds)
    print(*comparison.table(sides, given.kinds), sep="\n")
    suspects = comparison.losses(sides[name], sides["today"], SUSPECT_DEVIATIONS)
    if not suspects:
        return Verdict([], [])
    print(*(f"Perhaps worse in {loss}" for loss in suspects), sep="\n")
    kinds = list(dict.fromkeys(loss.kind for loss in suspects))
    further = given.first + given.scenes * len(SceneKind)
    return comparison.compare(play_both(further, CONFIRMING_FACTOR * given.scenes, kinds), kinds)


def main() -> bool:
    """Returns whether the run has failed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit", nargs="?", default=PREVIOUS_RELEASE, help="by default the last release")
    parser.add_argument("--scenes", type=int, default=30, help="of each kind")
    parser.add_argument("--first", type=int, default=random.randrange(*FRESH_SEEDS), help="repeats a run")
    parser.add_argument("--kinds", type=scene_kinds, default=list(SceneKind))
    parser.add_argument("--jobs", type=int, help="the number of processes; by default one for each core")
    given = parser.parse_args()
    if given.scenes < SCENES_MIN:
        parser.error(f"so few scenes cannot show a loss; give --scenes {SCENES_MIN} or more")
    found = subprocess.run(
        ["git", "-C", PROJECT, "rev-parse", "-q", "--verify", f"{given.commit}^{{commit}}"],
        capture_output=True,
        text=True,
    )
    if found.returncode:
        parser.error(f"{given.commit} is no commit of this clone; try git fetch --unshallow")
    given.commit = found.stdout.strip()
    with tempfile.TemporaryDirectory() as folder:
        verdict = compare_with(given, Path(folder))
    print(verdict)
    return not verdict.holds


if __name__ == "__main__":
    sys.exit(main())
