"""The simulator's command line. A wrong word exits with 2, so that it cannot pass for a finding."""

import argparse

from . import kinds  # noqa: F401 - registers the kinds
from .planted import PLANTED
from .steps import HEAL, KINDS, Step


def parse(arguments: list[str], fresh_seed: int) -> argparse.Namespace:
    operations, faults = (
        [name for name in sorted(KINDS) if KINDS[name].is_fault is it] for it in (False, True)
    )
    parser = argparse.ArgumentParser(
        "python -m tests.simulation.mesh",
        description="Runs the whole mesh under drawn steps. Exits with 1 if an invariant breaks.",
        epilog=f"Operations: {', '.join(operations)}. Faults: {', '.join(faults)}.",
    )
    add = parser.add_argument
    add("--kinds", type=_kinds, help="draw only from these kinds of steps, such as crash,scale")
    add(
        "--plant",
        choices=sorted(PLANTED),
        metavar="FAULT",
        help=f"first put back one of: {', '.join(PLANTED)}",
    )
    add = parser.add_argument_group("a search").add_argument
    add("--first", type=int, default=fresh_seed, help="the first seed; by default a fresh one")
    add("--seeds", type=int, default=10**9, help="stop after this many seeds")
    add("--minutes", type=float, default=10, help="stop after this much CPU time")
    add("--keep-going", action="store_true", help="go on after a failure, and do not shrink it")
    add = parser.add_argument_group("one seed").add_argument
    add("--seed", type=int, help="run only this seed, and print its commands")
    add("--steps", type=_steps, help="these steps instead of the seed's, such as crash:1,heal,scale:7")
    add("--logs", action="store_true", help="also print logs and failed calls")
    add("--shrink", action="store_true", help="shrink a failure")
    options = parser.parse_args(arguments)
    if options.seed is None and (options.steps is not None or options.logs or options.shrink):
        parser.error("--steps, --logs and --shrink need --seed")
    if options.seeds < 1:
        parser.error("--seeds must be at least 1")
    return options


def _kinds(text: str) -> list[str]:
    return [_known(name) for name in text.split(",")]


def _steps(text: str) -> list[Step]:
    words = (word.partition(":") for word in text.split(",") if word)
    return [Step(kind if kind == HEAL else _known(kind), int(seed or 0)) for kind, _, seed in words]


def _known(kind: str) -> str:
    if kind not in KINDS:
        raise argparse.ArgumentTypeError(f"no kind is called {kind!r}; --help lists them")
    return kind
