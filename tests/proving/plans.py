"""Twenty chains of the manual's procedures and of faults, drawn from a seed."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import cycle
from random import Random

LENGTH = 8
ROTATIONS = (
    "rotate-key",
    "rotate-key-by-hand",
    "rotate-management-token",
    "rotate-management-token-by-hand",
    "rotate-agents-join",
    "rotate-services-token",
    "rotate-root",
)
REPLACEMENTS = (
    "replace-server",
    "replace-first-server",
    "replace-server-by-old-file",
    "replace-first-server-by-old-file",
)
RESTORES = ("restore", "restore-elsewhere")
FAULTS = (
    "lose-majority",
    "vm-off",
    "servers-off",
    "server-clock-ahead",
    "server-clock-back",
    "vm-clock-ahead",
    "vm-clock-back",
    "fill-disk",
)
KINDS = (*ROTATIONS, *REPLACEMENTS, *RESTORES, *FAULTS)
OF_THE_RELEASE = ("rotate-key-by-hand", "rotate-management-token-by-hand", "rotate-root")


@dataclass(frozen=True)
class Plan:
    steps: tuple[str, ...]
    variant: str = ""  # etcd, or peered, which has etcd too


def draw(seed: int) -> list[Plan]:
    """Each chain has a core of steps that meet badly, in its order. Other steps fall between them."""
    chance = Random(seed)
    replacements, restores, faults = (_deck(chance, it) for it in (REPLACEMENTS, RESTORES, FAULTS))
    fillers = _deck(chance, (*FAULTS, *KINDS))  # no backup, which could undo the order of a core

    def filled(*core: str, first: tuple[str, ...] = ()) -> tuple[str, ...]:
        steps = list(core)
        while len(first) + len(steps) < LENGTH:
            steps.insert(chance.randint(0, len(steps)), next(fillers))
        return (*first, *steps)

    plans = [Plan(filled(it, next(replacements), "back-up", next(restores))) for it in ROTATIONS]
    plans += [Plan(filled("back-up", it, next(restores), next(replacements))) for it in ROTATIONS]
    old_files = cycle(REPLACEMENTS[2:])
    plans += [Plan(filled(next(old_files), next(restores), first=(it, "upgrade"))) for it in OF_THE_RELEASE]
    for variant, rotation in zip(("etcd", "etcd", "peered"), chance.sample(ROTATIONS, 3), strict=True):
        plans.append(Plan(filled(rotation, next(replacements), next(faults), next(restores)), variant))
    return plans


def _deck(chance: Random, names: tuple[str, ...]) -> Iterator[str]:
    while True:
        yield from chance.sample(names, len(names))
