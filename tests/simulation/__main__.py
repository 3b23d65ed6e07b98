"""Simulates clusters from seeds: `python -m tests.simulation --seed N`, `--seeds N` or `--mutants`.

There are two worlds. By default, Raft's cores run under faults of single messages, disks and clocks. With
`--servers`, whole servers run under an operator who replaces, copies and moves them.

Everything of a run, chance included, comes from its seed: a failing one is replayed by its number.
"""

import argparse
import sys

from .campaign import run_mutants, run_seed, run_seeds
from .mutants import MUTANTS
from .options import draw_options
from .servers.seeds import draw_operations


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    what = parser.add_mutually_exclusive_group(required=True)
    what.add_argument("--seed", type=int, nargs="+", help="run these, and print what happened")
    what.add_argument("--seeds", type=int, help="run so many, from --first on")
    what.add_argument("--mutants", action="store_true", help="plant each known bug and hunt it")
    parser.add_argument("--servers", action="store_true", help="simulate whole servers, and their operator")
    parser.add_argument("--first", type=int, default=1)
    parser.add_argument("--mutant", choices=sorted(MUTANTS), default="", help="plant this bug")
    parser.add_argument("--hunt", type=int, default=1000, help="with --mutants: seeds to try on each")
    parser.add_argument("--jobs", type=int, default=0, help="processes; 0 is one per core")
    parser.add_argument("--quiet", action="store_true", help="with --seed: only the verdict")
    chosen = parser.parse_args()
    if chosen.seeds is not None:
        seeds = range(chosen.first, chosen.first + chosen.seeds)
        return min(1, run_seeds(seeds, chosen.jobs, servers=chosen.servers))
    if chosen.mutants:
        names = [chosen.mutant] if chosen.mutant else list(MUTANTS)
        return min(1, run_mutants(names, chosen.first, chosen.hunt, chosen.jobs))
    return max(_one(seed, chosen.mutant, servers=chosen.servers, quiet=chosen.quiet) for seed in chosen.seed)


def _one(seed: int, mutant: str, *, servers: bool, quiet: bool) -> int:
    outcome = run_seed(seed, mutant, servers, trace=not quiet)
    for line in outcome.trace:
        print(line)
    print(f"seed {seed}: {draw_operations(seed) if servers else draw_options(seed)}")
    print(outcome.detail or "all held")
    return 1 if outcome.rule else 0


if __name__ == "__main__":
    sys.exit(main())
