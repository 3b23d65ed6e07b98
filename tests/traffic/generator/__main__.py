"""Sends generated traffic through Weft and directly. Exits with 1 if too many seeds break a rule."""

import argparse
import gc
import logging
import multiprocessing
import sys
import time
import traceback
from collections.abc import Callable
from functools import partial

import structlog

from tests.support import own_network
from tests.traffic.generator import report
from tests.traffic.generator.judge import Trial, run_trial
from tests.traffic.generator.sides import RoundRobin, ShuffledRounds, Weft

BALANCERS = {"weft": Weft, "rotated": partial(RoundRobin, variant=1), "shuffled": ShuffledRounds}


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


def try_seed(judge_seed: Callable[[int], Trial], seed: int) -> tuple[Trial | str, float]:
    """The trial or what it raised, and its CPU time in seconds."""
    began = time.process_time()
    try:
        result = judge_seed(seed)
    except Exception:
        result = f"seed {seed} raises: {traceback.format_exc()}"
    return result, time.process_time() - began


def run_many(seeds: range, judge_seed: Callable[[int], Trial], jobs: int | None) -> bool:
    totals, cpu_s, has_raised = report.Totals(), 0.0, False
    with multiprocessing.Pool(jobs, prepare_worker) as pool:
        for result, took_s in pool.imap(partial(try_seed, judge_seed), seeds):
            cpu_s += took_s
            has_raised |= isinstance(result, str)
            if isinstance(result, Trial):
                totals.add(result)
                result = result.broken_rules() and report.summary(result)
            if result:
                print(result, flush=True)
    print(f"\n{totals}\nA seed takes {cpu_s / len(seeds):.2f} s of CPU time. `--seed N` shows one.")
    return has_raised or not totals.is_acceptable


def run_one(seed: int, judge_seed: Callable[[int], Trial], with_logs: bool) -> bool:
    configure_logs(with_logs)
    trial = judge_seed(seed)
    print(*report.timeline(trial), report.summary(trial), sep="\n")
    return bool(trial.broken_rules())


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=1000)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--jobs", type=int, help="the number of processes; by default one for each core")
    parser.add_argument("--seed", type=int, help="run only this seed, and print its timeline")
    parser.add_argument("--logs", action="store_true", help="with --seed: print the sidecars' logs too")
    parser.add_argument(
        "--balancer",
        choices=BALANCERS,
        default="weft",
        help="judge another in Weft's place, to see what chance does",
    )
    parser.add_argument("--limit", action="store_true", help="set MaxInboundRequests")
    given = parser.parse_args()
    judge_seed = partial(run_trial, tried=BALANCERS[given.balancer], is_limited=given.limit)
    if given.seed is not None:
        return run_one(given.seed, judge_seed, given.logs)
    return run_many(range(given.first, given.first + given.seeds), judge_seed, given.jobs)


if __name__ == "__main__":
    sys.exit(main())
