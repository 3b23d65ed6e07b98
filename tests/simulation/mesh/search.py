"""Runs seeds one after another, and reports the first that breaks an invariant."""

import argparse
from functools import partial

from .journal import Journal
from .planted import plant
from .routes import declared_by
from .run import Result, run
from .shrink import shrink
from .steps import draw_plan

SEEDS_FOR_ROUTES = 100  # fewer miss the rare routes


def search(options: argparse.Namespace) -> int:
    """Returns the exit code: 1 if an invariant broke."""
    if options.plant:
        plant(options.plant)
    if options.seed is not None:
        plan = draw_plan(options.seed, options.kinds) if options.steps is None else options.steps
        result = run(options.seed, plan, Journal(shows_logs=options.logs, is_printed=not options.shrink))
        print(_summary(options.seed, result))
        if result.invariant and options.shrink:
            _shrink_and_tell(options, options.seed, result)
        return bool(result.invariant)
    results: list[Result] = []
    try:
        _run_seeds(options, results)
    finally:
        _print_totals(results)
    return any(it.invariant for it in results)


def _run_seeds(options: argparse.Namespace, results: list[Result]) -> None:
    for seed in range(options.first, options.first + options.seeds):
        results.append(result := run(seed, draw_plan(seed, options.kinds)))
        print(_summary(seed, result), flush=True)
        minutes = sum(it.cpu_s for it in results) / 60
        if result.invariant and not options.keep_going:
            print(f"found after {minutes:.1f} minutes of CPU; shrinking", flush=True)
            _shrink_and_tell(options, seed, result)
            return
        if minutes > options.minutes:
            return


def _print_totals(results: list[Result]) -> None:
    failed, steps = sum(bool(it.invariant) for it in results), sum(it.steps for it in results)
    if cpu_s := sum(it.cpu_s for it in results):
        print(
            f"{failed} of {len(results)} seeds failed; {steps} steps in {cpu_s / 60:.1f} minutes of CPU,"
            f" {steps / cpu_s * 3600:,.0f} an hour; {sum(it.judged_calls for it in results):,} calls judged"
        )
    declared = declared_by(step.kind for it in results for step in it.taken)
    if len(results) >= SEEDS_FOR_ROUTES and (unused := declared.difference(*(it.routes for it in results))):
        print(f"routes that these steps declare, but have not sent: {', '.join(sorted(unused))}")


def _summary(seed: int, result: Result) -> str:
    verdict = f"{result.invariant}: {result.text}" if result.invariant else "passed"
    kinds = ",".join(sorted({step.kind for step in result.taken} - {"heal"}))
    figures = (
        f"{result.steps} steps, {result.judged_calls} calls, {result.cpu_s:.1f} s, trace {result.digest[:8]}"
    )
    return f"seed {seed} ({kinds}): {figures}: {verdict}"


def _shrink_and_tell(options: argparse.Namespace, seed: int, failure: Result) -> None:
    failure = shrink(failure, partial(run, seed))
    planted = f" --plant {options.plant}" if options.plant else ""
    steps = ",".join(map(str, failure.taken))
    print(*failure.lines, sep="\n")
    print(f"replay: python -m tests.simulation.mesh{planted} --seed {seed} --steps '{steps}' --logs")
