"""Runs seeds one after another, and reports the first that breaks an invariant."""

import argparse
from functools import partial

from .journal import Journal
from .planted import plant
from .routes import declared_by
from .run import Result, run
from .shrink import shrink
from .steps import draw_plan, parse_plan


def search(options: argparse.Namespace) -> int:
    """Returns the exit code."""
    if options.plant:
        plant(options.plant)
    kinds = options.kinds.split(",") if options.kinds else None
    if options.seed is not None:
        plan = draw_plan(options.seed, kinds) if options.steps is None else parse_plan(options.steps)
        result = run(options.seed, plan, Journal(shows_logs=options.logs, is_printed=not options.shrink))
        print(_summary(options.seed, result))
        if result.invariant and options.shrink:
            _shrink_and_tell(options, options.seed, result)
        return bool(result.invariant)
    results: list[Result] = []
    for seed in range(options.first, options.first + options.seeds):
        results.append(result := run(seed, draw_plan(seed, kinds)))
        print(_summary(seed, result), flush=True)
        cpu_s = sum(it.cpu_s for it in results)
        if result.invariant and not options.keep_going:
            print(f"found after {cpu_s / 60:.1f} minutes of CPU; shrinking", flush=True)
            _shrink_and_tell(options, seed, result)
            break
        if cpu_s > 60 * options.minutes:
            break
    failed, steps = sum(bool(it.invariant) for it in results), sum(it.steps for it in results)
    print(
        f"{failed} of {len(results)} seeds failed; {steps} steps in {cpu_s / 60:.1f} minutes of CPU,"
        f" {steps / cpu_s * 3600:,.0f} an hour; {sum(it.judged_calls for it in results):,} calls judged"
    )
    declared = declared_by(step.kind for it in results for step in it.taken)
    if unused := declared.difference(*(it.routes for it in results)):
        print(f"routes that these steps declare, but have not sent: {', '.join(sorted(unused))}")
    return bool(failed)


def _summary(seed: int, result: Result) -> str:
    verdict = f"{result.invariant}: {result.text}" if result.invariant else "passed"
    kinds = ",".join(sorted({step.kind for step in result.taken} - {"heal"}))
    figures = f"{result.steps} steps, {result.cpu_s:.1f} s, trace {result.digest[:8]}"
    return f"seed {seed} ({kinds}): {figures}: {verdict}"


def _shrink_and_tell(options: argparse.Namespace, seed: int, failure: Result) -> None:
    failure = shrink(failure, partial(run, seed))
    planted = f" --plant {options.plant}" if options.plant else ""
    steps = ",".join(map(str, failure.taken))
    print(*failure.lines, sep="\n")
    print(f"replay: python -m tests.simulation.mesh{planted} --seed {seed} --steps '{steps}' --logs")
