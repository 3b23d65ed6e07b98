"""Schedules the garbage collection of long-lived objects.

A full collection walks every object. With 100,000 rows it blocks the event loop, and so the election timer,
for 100 ms or more. Reference counting frees rows without that walk. So this module turns off the automatic
collection of older generations. It collects the survivors once, and then freezes them with `gc.freeze`.

Python's own trigger does not keep the youngest generation small either. It counts allocations minus
deallocations, which cancel out while new rows replace frozen rows. Tens of thousands of objects pile up.

A burst of new objects, as in a restore, consists of live rows. They are frozen without a collection.

A frozen reference cycle is never freed. Each freeze leaks the cycles of the connections that are open. One
without a collection, as in a long command, also leaks recent garbage. So a request must leave no cycle.
"""

import gc
import time

from .aio import next_tick

PERIOD_S = 0.1
IDLE_PERIOD_S = 0.5
IDLE_SHARE = 0.03  # of a core; a process that uses less looks only every IDLE_PERIOD_S
WORK_S = 0.15
"""CPU time between two counts of unfrozen objects. A count takes up to 2 ms; an idle process needs none."""

GROWTH_OBJECTS = 10_000
"""At this many unfrozen objects, collect garbage and freeze the rest. That takes about 5 ms."""

BURST_OBJECTS = 25_000
"""At this many unfrozen objects, freeze them all without a collection, which would take over 10 ms."""

_YOUNG = 2_000  # net allocations between two collections of the youngest generation
_NEVER = 1_000_000_000


class Collector:
    """Turns off Python's automatic garbage collection of older generations for the life of the process.

    Instead, `run` periodically collects the long-lived objects once, and freezes them with `gc.freeze`.
    """

    def __init__(self) -> None:
        gc.set_threshold(_YOUNG, _NEVER, _NEVER)
        freeze()  # the imported modules live for ever

    async def run(self) -> None:
        due_s = 0.0
        used_s = 0.0
        period_s = PERIOD_S
        while True:
            await next_tick(period_s)
            before_s, used_s = used_s, time.process_time()
            period_s = IDLE_PERIOD_S if used_s - before_s < period_s * IDLE_SHARE else PERIOD_S
            if used_s < due_s:
                continue
            due_s = used_s + WORK_S
            survivors = count_unfrozen()
            if survivors >= BURST_OBJECTS:
                freeze()
            elif survivors >= GROWTH_OBJECTS:
                collect_and_freeze()


def count_unfrozen() -> int:
    """Returns the number of objects that the garbage collector tracks and has not frozen.

    No bytecode runs between `get_objects` and `len`, so that no other thread runs while the list exists. A
    thread that is building a tuple gets a SystemError if the list refers to that tuple.
    """
    return sum(map(len, map(gc.get_objects, [None])))


def collect_and_freeze() -> None:
    gc.collect()
    gc.freeze()


def freeze() -> None:
    """Exempts all current objects, garbage included, from future garbage collections."""
    gc.freeze()
