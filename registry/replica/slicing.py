"""Runs long work in slices, because a blocked event loop misses heartbeats and causes elections."""

import asyncio

from weft.kernel.gc_schedule import freeze
from weft.kernel.steps import Steps

from ..catalog.state import State
from . import limits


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


def free_in_slices(state: State) -> None:
    """Frees the rows that only `state` has, a few at a time. Freeing 100,000 rows at once takes 0.1 s.

    Call it before dropping a state that a restore has replaced, or may have replaced during long work.
    """
    asyncio.get_running_loop().call_later(limits.FREED_AFTER_S, _free_slice, state.tree_leaves())


def _free_slice(leaves: list[object]) -> None:
    del leaves[-limits.FREED_LEAVES :]
    if leaves:
        asyncio.get_running_loop().call_soon(_free_slice, leaves)
