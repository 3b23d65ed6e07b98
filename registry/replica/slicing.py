"""Runs long work in slices, because a blocked event loop misses heartbeats and causes elections."""

import asyncio

from weft.kernel.gc_schedule import freeze
from weft.kernel.steps import Steps


async def run_in_slices[T](steps: Steps[T], slice_s: float, *, lasting: bool = True) -> T:
    """Runs the generator, yields to the event loop every `slice_s`, and returns the generator's result.

    `lasting` freezes the new objects, so that the garbage collector never walks them.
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
