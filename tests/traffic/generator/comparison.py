"""Saves what one side does with each seed, and compares sides by kind of scene."""

import json
import math
import statistics
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from tests.traffic.generator.draw import draw_scene, with_request_limit
from tests.traffic.generator.judge import DEVIATIONS, Verdict
from tests.traffic.generator.play import MakeSide, mean_latency_s, misplaced_calls, play
from tests.traffic.generator.scene import SceneKind

SAME_LATENCY = 1.05  # times the other side's is no loss
WORST_SEEDS = 3


class Figures(NamedTuple):
    kind: str
    calls: int  # without noise
    failed: int
    latency_s: float
    misplaced: int


Results = dict[int, Figures | None]  # by seed; None if it raised


class Loss(NamedTuple):
    """A figure by which one side does worse than another in a kind of scene."""

    kind: SceneKind
    figure: str
    deviations: float
    worst_seeds: list[int]

    def __str__(self) -> str:
        seeds = ", ".join(map(str, self.worst_seeds))
        return f"{self.kind}: {self.figure}, by {self.deviations:.1f} deviations; most in the seeds {seeds}"


def measure(seed: int, side: MakeSide, is_limited: bool) -> Figures:
    scene = draw_scene(seed)
    if is_limited:
        scene = with_request_limit(scene)
    run = play(scene, side)
    calls = sum(not call.is_noise for call in scene.calls)
    return Figures(
        scene.kind, calls, len(run.failed), mean_latency_s(scene, run), misplaced_calls(scene, run)
    )


def save(path: Path, results: Results) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    by_seed = {seed: figures._asdict() if figures else None for seed, figures in results.items()}
    path.write_text(json.dumps(by_seed, indent=1) + "\n")


def load(path: Path) -> Results:
    by_seed = json.loads(path.read_text())
    return {int(seed): Figures(**fields) if fields else None for seed, fields in by_seed.items()}


def signed_rank_deviations(differences: Sequence[float]) -> float:
    """By how many standard deviations paired differences lie above 0 (Wilcoxon's signed-rank test).

    It ranks them, because one overloaded scene can fail more calls than all others together.
    """
    sizes = sorted(abs(difference) for difference in differences if difference)
    ranks = [
        math.copysign(sizes.index(abs(difference)) + (sizes.count(abs(difference)) + 1) / 2, difference)
        for difference in differences
        if difference
    ]
    return sum(ranks) / math.hypot(*ranks) if ranks else 0.0


def losses(other: Results, ours: Results, deviations_min: float = DEVIATIONS) -> list[Loss]:
    """Compares the sides seed by seed, over the seeds that both have."""
    found = []
    for kind in SceneKind:
        pairs = {seed: (other[seed], ours[seed]) for seed in _seeds_of([kind], [other, ours])}
        excesses = {
            "more calls fail": {seed: own.failed - their.failed for seed, (their, own) in pairs.items()},
            "healthy instances are denied more calls": {
                seed: own.misplaced - their.misplaced for seed, (their, own) in pairs.items()
            },
            "calls are slower": {
                seed: math.log(own.latency_s / their.latency_s / SAME_LATENCY)
                for seed, (their, own) in pairs.items()
            },
        }
        for figure, by_seed in excesses.items():
            deviations = signed_rank_deviations(list(by_seed.values()))
            if deviations > deviations_min:
                worst_seeds = sorted(by_seed, key=by_seed.get, reverse=True)[:WORST_SEEDS]
                found.append(Loss(kind, figure, deviations, worst_seeds))
    return found


def compare(sides: dict[str, Results], kinds: Sequence[SceneKind]) -> Verdict:
    """Judges the last side against each of the others. The keys are their names."""
    *other_names, name = sides
    misses = [f"seed {seed} raises" for seed, figures in sides[name].items() if figures is None]
    if not _seeds_of(kinds, list(sides.values())):
        return Verdict([], [*misses, "the sides have no seed in common"])
    for other in other_names:
        found = losses(sides[other], sides[name])
        misses += [f"worse than {other} in {loss}" for loss in found if loss.kind in kinds]
    return Verdict(table(sides, kinds), misses)


def table(sides: dict[str, Results], kinds: Sequence[SceneKind]) -> list[str]:
    names = "".join(f"{name:>24}" for name in sides)
    lines = [
        "Failed calls, calls that healthy instances are denied, and the geometric mean of the latencies",
        f"{'kind':17}{'seeds':>6}{'calls':>8}{names}",
    ]
    results = list(sides.values())
    for name, row_kinds in [*((kind, [kind]) for kind in kinds), ("sum", kinds)]:
        if seeds := _seeds_of(row_kinds, results):
            lines.append(_row(name, seeds, results))
    return lines


def _seeds_of(kinds: Sequence[SceneKind], sides: list[Results]) -> list[int]:
    shared = [seed for seed in sides[-1] if all(side.get(seed) for side in sides)]
    return [seed for seed in shared if sides[-1][seed].kind in kinds]


def _row(name: str, seeds: list[int], sides: list[Results]) -> str:
    row = f"{name:17}{len(seeds):6}{sum(sides[-1][seed].calls for seed in seeds):8}"
    for side in sides:
        failed = sum(side[seed].failed for seed in seeds)
        misplaced = sum(side[seed].misplaced for seed in seeds)
        latency_s = statistics.geometric_mean(side[seed].latency_s for seed in seeds)
        row += f"{failed:10}{misplaced or '':6}{latency_s:6.2f} s"
    return row
