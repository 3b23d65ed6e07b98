"""Removes steps from a plan for as long as the same invariant breaks."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from .steps import Step

if TYPE_CHECKING:
    from .run import Result

RUNS_MAX = 40


def shrink(failure: Result, run: Callable[[list[Step]], Result]) -> Result:
    """Tries without the first half, then without ever smaller parts."""
    runs, size = 0, len(failure.taken) // 2
    while size and runs < RUNS_MAX:
        at = 0
        while at < len(failure.taken) and runs < RUNS_MAX:
            runs += 1
            result = run(failure.taken[:at] + failure.taken[at + size :])
            if result.invariant == failure.invariant:
                failure = result
            else:
                at += size
        size = min(size // 2, len(failure.taken))
    return failure
