"""Sends generated traffic through Weft and directly. Exits with 1 if too many seeds break a rule.

With --save it plays only one side, and --compare judges such files. --property checks a property instead.
"""

import argparse
import gc
import logging
import multiprocessing
import sys
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

import structlog

from tests.support.plugins import own_network
from tests.traffic.generator import comparison, properties, report
from tests.traffic.generator.draw import kind_of
from tests.traffic.generator.judge import Trial, run_trial
from tests.traffic.generator.probe import Probe
from tests.traffic.generator.scene import SceneKind, scene_kinds
from tests.traffic.generator.sides import RoundRobin, ShuffledRounds, Weft

SIDES = {
    "weft": Weft,
    "rr": RoundRobin,
    "probe": Probe,
    "rotated": partial(RoundRobin, variant=1),
    "shuffled": ShuffledRounds,
}
PROPERTIES = {
    "noise": (properties.measure_noise, properties.judge_noise),
    "forgetting": (properties.measure_forgetting, properties.judge_forgetting),
}


def log_line(_logger: object, level: str, event: dict) -> str:
    at_s, text = time.monotonic() - event.pop("began"), event.pop("event")
    return f"{at_s:7.2f} s  {level:7} {text}  {' '.join(f'{key}={it}' for key, it in event.items())}"


def configure_logs(are_shown: bool) -> None:
    structlog.configure(
        processors=[structlog.contextvars.merge_contextvars, structlog.processors.format_exc_info, log_line],
        wrapper_class=structlog.make_filtering_bound_logger(logging.DEBUG if are_shown else logging.CRITICAL),
    )


def prepare_worker() -> None:
    own_network.enter()
    configure_logs(are_shown=False)
    gc.freeze()
    gc.set_threshold(20_000)


def try_seed[Result](play_seed: Callable[[int], Result], seed: int) -> tuple[Result | None, float]:
    """Returns the result and its CPU time in seconds. If the seed raises, prints that, and returns None."""
    began = time.process_time()
    try:
        result = play_seed(seed)
    except Exception:
        print(f"seed {seed} raises: {traceback.format_exc()}", flush=True)
        result = None
    return result, time.process_time() - began


def play_seeds[Result](
    seeds: Sequence[int], play_seed: Callable[[int], Result], jobs: int | None
) -> Iterator[Result | None]:
    """Yields each seed's result in order, or None if it raises."""
    cpu_s = 0.0
    # A worker that is not forked lacks the functions of a package's `__main__`.
    with multiprocessing.get_context("fork").Pool(jobs, prepare_worker) as pool:
        for result, took_s in pool.imap(partial(try_seed, play_seed), seeds):
            cpu_s += took_s
            yield result
    print(f"A seed takes {cpu_s / len(seeds):.2f} s of CPU time. `--seed N` shows one.")


def run_many(seeds: Sequence[int], judge_seed: Callable[[int], Trial], jobs: int | None) -> bool:
    totals = report.Totals()
    has_raised = False
    for trial in play_seeds(seeds, judge_seed, jobs):
        if trial is None:
            has_raised = True
            continue
        totals.add(trial)
        if trial.broken_rules():
            print(report.summary(trial), flush=True)
    print(f"\n{totals}")
    return has_raised or not totals.is_acceptable


def save_side(seeds: Sequence[int], given: argparse.Namespace) -> bool:
    measure = partial(comparison.measure, side=SIDES[given.side], is_limited=given.limit)
    results = dict(zip(seeds, play_seeds(seeds, measure, given.jobs), strict=True))
    comparison.save(given.save, results)
    print(f"{sum(result.failed for result in results.values() if result)} calls fail.")
    return None in results.values()


def check_property(seeds: Sequence[int], given: argparse.Namespace) -> bool:
    measure, judge = PROPERTIES[given.property]
    measure_seed = partial(measure, side=SIDES[given.side], is_limited=given.limit)
    if given.seed is None:
        results = list(play_seeds(seeds, measure_seed, given.jobs))
    else:
        configure_logs(given.logs)
        results = [measure_seed(given.seed)]
        print(results[0])
    verdict = judge([result for result in results if result])
    print(verdict)
    return None in results or not verdict.holds


def run_one(seed: int, judge_seed: Callable[[int], Trial], with_logs: bool) -> bool:
    configure_logs(with_logs)
    trial = judge_seed(seed)
    print(*report.timeline(trial), report.summary(trial), sep="\n")
    return bool(trial.broken_rules())


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=1000)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--kinds", type=scene_kinds, help=f"only the seeds of some of {','.join(SceneKind)}")
    parser.add_argument("--jobs", type=int, help="the number of processes; by default one for each core")
    parser.add_argument("--seed", type=int, help="run only this seed, and print its timeline")
    parser.add_argument("--logs", action="store_true", help="with --seed: print the sidecars' logs too")
    parser.add_argument("--side", "--balancer", choices=SIDES, default="weft", help="play it in Weft's place")
    parser.add_argument("--limit", action="store_true", help="set MaxInboundRequests")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--save", type=Path, metavar="FILE", help="play only one side, and save its figures")
    mode.add_argument("--compare", type=Path, nargs="+", metavar="FILE", help="judge the last saved file")
    mode.add_argument("--property", choices=PROPERTIES, help="check it over scenes of its own")
    given = parser.parse_args()
    if given.kinds and given.property:
        parser.error("a property has scenes of its own; leave out --kinds")
    return given


def main() -> bool:
    """Returns whether the run has failed."""
    given = parse_arguments()
    if given.compare:
        sides = {path.stem: comparison.load(path) for path in given.compare}
        verdict = comparison.compare(sides, given.kinds or list(SceneKind))
        print(verdict)
        return not verdict.holds
    seeds = list(range(given.first, given.first + given.seeds))
    if given.kinds:
        seeds = [seed for seed in seeds if kind_of(seed) in given.kinds]
    if not seeds:
        sys.exit("No seed is selected; raise --seeds.")
    if given.property:
        return check_property(seeds, given)
    judge_seed = partial(run_trial, tried=SIDES[given.side], is_limited=given.limit)
    if given.seed is not None:
        return run_one(given.seed, judge_seed, given.logs)
    if given.save:
        return save_side(seeds, given)
    return run_many(seeds, judge_seed, given.jobs)


if __name__ == "__main__":
    sys.exit(main())
