"""The kinds of steps, and the plan that a seed draws from them."""

import random
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from .world import World

Action = Callable[["World", random.Random], None]
HEAL = "heal"
ROUNDS = 4  # the mesh must heal after each
STEPS_PER_ROUND = (4, 12)


class Kind(NamedTuple):
    action: Action
    is_fault: bool
    weight: float


KINDS: dict[str, Kind] = {}


class Step(NamedTuple):
    """`seed` draws its details. They depend on no other step, so a plan can lose steps and stay alike."""

    kind: str
    seed: int

    def __str__(self) -> str:
        return f"{self.kind}:{self.seed}"


def _kind(*, is_fault: bool) -> Callable[..., Callable[[Action], Action]]:
    def with_weight(weight: float = 1.0) -> Callable[[Action], Action]:
        def register(action: Action) -> Action:
            KINDS[action.__name__.replace("_", "-")] = Kind(action, is_fault, weight)
            return action

        return register

    return with_weight


operation = _kind(is_fault=False)
fault = _kind(is_fault=True)


def draw_plan(seed: int, only: list[str] | None = None) -> list[Step]:
    """Draws a few operations and faults, and then steps of only those kinds, so that pairs meet often."""
    draw = random.Random(f"plan {seed}")
    kinds = only or [*_draw_kinds(draw, 3, 5, are_faults=False), *_draw_kinds(draw, 2, 3, are_faults=True)]
    weights = [KINDS[name].weight for name in kinds]
    plan = []
    for _ in range(ROUNDS):
        names = draw.choices(kinds, weights, k=draw.randint(*STEPS_PER_ROUND))
        plan += [*(Step(name, draw.randrange(1000)) for name in names), Step(HEAL, 0)]
    return plan[:-1]


def _draw_kinds(draw: random.Random, fewest: int, most: int, *, are_faults: bool) -> list[str]:
    """A weight counts here only by its root, because it also counts for each step."""
    names = sorted(name for name, kind in KINDS.items() if kind.is_fault is are_faults)
    names.sort(key=lambda name: draw.expovariate(KINDS[name].weight ** 0.5))
    return names[: draw.randint(fewest, most)]
