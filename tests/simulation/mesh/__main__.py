"""Runs the whole mesh under drawn operations and faults: python -m tests.simulation.mesh --help"""

import argparse
import os
import sys
import time

ENVIRONMENT = {"PYTHONHASHSEED": "0", "WEFT_PLAIN": "1"}


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser("python -m tests.simulation.mesh", description=__doc__.partition(":")[0])
    parser.add_argument("--seed", type=int, help="run only this seed, and print its commands")
    parser.add_argument(
        "--steps", help="with --seed: these steps instead of the seed's, as a failure prints them"
    )
    parser.add_argument("--logs", action="store_true", help="with --seed: also print logs and failed calls")
    parser.add_argument(
        "--first", type=int, default=int(time.time()), help="the first seed; default: a fresh one"
    )
    parser.add_argument("--seeds", type=int, default=10**9, help="stop after this many seeds")
    parser.add_argument("--minutes", type=float, default=10, help="stop after this much CPU time")
    parser.add_argument("--kinds", help="draw only from these kinds of steps, such as crash,scale")
    parser.add_argument(
        "--keep-going", action="store_true", help="go on after a failure, and do not shrink it"
    )
    parser.add_argument("--shrink", action="store_true", help="with --seed: shrink a failure")
    parser.add_argument("--plant", help="first put back this fault of planted.py")
    return parser.parse_args()


def main() -> int:
    options = parse()
    if not ENVIRONMENT.items() <= os.environ.items():
        os.execve(sys.executable, sys.orig_argv, {**os.environ, **ENVIRONMENT})
    from ..system import install

    install()
    from .search import search

    return search(options)


if __name__ == "__main__":
    code = main()
    sys.stdout.flush()
    os._exit(code)  # Python would wait for threads, with the simulated locks
