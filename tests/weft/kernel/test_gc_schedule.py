"""Full collections happen when they are asked for, and never look at what has lived long."""

import asyncio
import gc
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import pytest

from tests.support.waiting import until
from weft.kernel import gc_schedule
from weft.kernel.aio import Tasks
from weft.kernel.gc_schedule import Collector


@pytest.fixture(autouse=True)
def collector_as_before() -> Iterator[None]:
    thresholds = gc.get_threshold()
    yield
    gc.set_threshold(*thresholds)


def test_automatic_gc_collects_only_youngest_generation() -> None:
    Collector()
    before = [gc.get_stats()[it]["collections"] for it in (1, 2)]
    kept = [[number] for number in range(300_000)]
    assert [gc.get_stats()[it]["collections"] for it in (1, 2)] == before
    assert len(kept) == 300_000


async def test_surviving_objects_are_frozen_at_growth_threshold() -> None:
    collector, tasks = Collector(), Tasks()
    frozen = gc.get_freeze_count()
    tasks.spawn(collector.run(), "collection")
    try:
        async with asyncio.timeout(10):
            kept = []
            while gc.get_freeze_count() < frozen + gc_schedule.GROWTH_OBJECTS:
                kept += [[number] for number in range(10_000)]
                await asyncio.sleep(gc_schedule.PERIOD_S)
    finally:
        await tasks.close()


@pytest.mark.parametrize(("share", "looks"), [(0.01, 20), (0.5, 100)])
async def test_idle_process_polls_less_often(share: float, looks: int) -> None:
    loop, tasks = asyncio.get_running_loop(), Tasks()
    with patch.object(gc_schedule, "time") as clock:
        clock.process_time.side_effect = lambda: loop.time() * share
        tasks.spawn(Collector().run(), "collection")
        await asyncio.sleep(10)
        await tasks.close()
    assert clock.process_time.call_count == pytest.approx(looks, abs=3)


def test_garbage_is_collected_before_gc_freeze() -> None:
    class Cycle:
        ended = 0

        def __init__(self) -> None:
            self.me = self

        def __del__(self) -> None:
            Cycle.ended += 1

    Cycle()
    gc_schedule.collect_and_freeze()
    assert Cycle.ended == 1


@pytest.mark.invariant("event-loop")
async def test_allocation_burst_is_frozen_without_full_collection() -> None:
    collector, tasks = Collector(), Tasks()
    kept = [[number] for number in range(gc_schedule.BURST_OBJECTS + 50_000)]
    before, frozen = gc.get_stats()[2]["collections"], gc.get_freeze_count()
    tasks.spawn(collector.run(), "collection")
    try:
        await asyncio.sleep(2 * gc_schedule.PERIOD_S)  # each count walks all frozen objects
        await until(lambda: gc.get_freeze_count() >= frozen + len(kept) - 50_000, "the burst is frozen")
    finally:
        await tasks.close()
    assert gc.get_stats()[2]["collections"] == before


def test_counting_objects_is_safe_while_other_thread_builds_tuple() -> None:
    def build() -> None:
        for _ in range(50):
            assert len(tuple(time.sleep(0) for _ in range(2))) == 2

    with ThreadPoolExecutor() as threads:
        building = threads.submit(build)
        while not building.done():
            assert gc_schedule.count_unfrozen()
    building.result()
