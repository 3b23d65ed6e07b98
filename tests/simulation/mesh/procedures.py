"""Work on the servers that takes several commands. The operator does one such procedure at a time.

A procedure is a generator, which yields what it waits for. Other steps may come between two of its attempts.
"""

import random
from collections.abc import Callable, Iterator
from contextlib import suppress

from ..system.kernel import Process
from .cluster import NotPossible
from .world import World

Procedure = Iterator[str]
PATIENCE_S = (0, 5, 60, 60)  # the operator then turns to other steps
FINISH_S = 240.0  # longer than any fault and the healing after it
ATTEMPT_S = 2.0


def begin(world: World, draw: random.Random, procedure: Procedure) -> None:
    """Finishes the last procedure, and works on this one for a while."""
    finish(world)
    if world.wait_until(lambda: not next(procedure, ""), draw.choice(PATIENCE_S), ATTEMPT_S):
        return
    world.notes["procedure"] = procedure
    world.chores.insert(0, lambda: finish(world))


def finish(world: World) -> None:
    procedure = world.notes.pop("procedure", iter(()))
    if not world.wait_until(lambda: not next(procedure, ""), FINISH_S, ATTEMPT_S):
        awaited = next(procedure, "")
        world.check(not awaited, "healing", f"the operator has waited for {FINISH_S:g} s until {awaited}")


def carry_out(world: World, procedure: Procedure) -> None:
    """Lets no other step come between."""
    finish(world)
    world.notes["procedure"] = procedure
    finish(world)


def until[T](attempt: Callable[[], T], what: str) -> Procedure:
    """Returns the first result that is true."""
    while True:
        with suppress(NotPossible):  # all machines are off
            if result := attempt():
                return result
        yield what


def succeed(world: World, draw: random.Random, command: str) -> Procedure:
    """Repeats a command until it succeeds, and returns that run."""

    def attempt() -> Process | None:
        done = world.cluster.run(draw, command)
        return None if done.exit_code else done

    return until(attempt, f"`{command}` succeeds")
