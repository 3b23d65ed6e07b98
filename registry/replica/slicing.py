"""Long work between the turns of the event loop, which is the election timer (trap 24)."""

import asyncio
from collections.abc import Generator
from typing import TypeVar

from weft.kernel.gc_schedule import freeze

T = TypeVar("T")


async def in_slices(steps: Generator[None, None, T], slice_s: float, *, lasting: bool = True) -> T:
    """What the steps return at their end. Other work has its turn after every `slice_s` of them.

    If what they make is `lasting`, the garbage collector never walks it.
    """
    clock = asyncio.get_running_loop().time
    while True:
        end = clock() + slice_s
        try:
            next(steps)
            while clock() < end:
                next(steps)
        except StopIteration as done:
            result: T = done.value
            return result
        finally:
            if lasting:
                freeze()
        await asyncio.sleep(0)
