"""Background tasks: none forgotten, none dead in silence."""

import asyncio
import contextlib

import pytest
import structlog

from weft.kernel import aio
from weft.kernel.aio import Tasks


async def test_close_cancels_running_tasks_and_awaits_them() -> None:
    tasks, ended = Tasks(), []

    async def work() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0)  # cleaning up takes its turn of the loop
            ended.append("cleaned up")

    task = tasks.spawn(work(), "work")
    await asyncio.sleep(0)
    await tasks.close()
    assert task.cancelled()
    assert ended == ["cleaned up"]


async def test_a_task_that_fails_is_logged_by_name() -> None:
    tasks = Tasks()

    async def work() -> None:
        raise ValueError("no")

    with structlog.testing.capture_logs() as logs:
        task = tasks.spawn(work(), "renewal")
        with pytest.raises(ValueError, match="no"):
            await task
        await asyncio.sleep(0)
    assert [(entry["log_level"], entry["task"]) for entry in logs] == [("error", "renewal")]


async def test_close_logs_nothing_for_finished_task() -> None:
    tasks = Tasks()

    async def work() -> int:
        return 7

    assert await tasks.spawn(work(), "work") == 7
    await asyncio.sleep(0)
    with structlog.testing.capture_logs() as logs:
        await tasks.close()
    assert logs == []


async def test_task_swallowing_cancellation_is_cancelled_again() -> None:
    tasks = Tasks()

    async def forgetful() -> None:
        for _ in range(3):
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.Event().wait()

    running = tasks.spawn(forgetful(), "forgetful")
    await asyncio.sleep(0)
    await asyncio.wait_for(tasks.close(), 4 * aio.RETRY_DELAY_S)
    assert running.done()


async def test_periodic_tasks_wake_together_regardless_of_start_time() -> None:
    now, woken = asyncio.get_running_loop().time, {}

    async def work(delay_s: float, period_s: float) -> None:
        await asyncio.sleep(delay_s)
        while True:
            await aio.next_tick(period_s)
            woken.setdefault(delay_s, []).append(round(now() - began, 1))
            await asyncio.sleep(0.2)  # the work itself does not shift the beat

    tasks, began = Tasks(), now()
    for delay_s, period_s in ((0.0, 1), (0.3, 1), (0.7, 1), (0.4, 2)):
        tasks.spawn(work(delay_s, period_s), "work")
    await asyncio.sleep(4.5)
    await tasks.close()
    assert woken == {0.0: [1, 2, 3, 4], 0.3: [1, 2, 3, 4], 0.7: [2, 3, 4], 0.4: [2, 4]}


@pytest.mark.invariant("liveness")
@pytest.mark.parametrize("late_s", [0.4, 0.99, 7.9])
async def test_ticks_missed_in_a_stall_are_skipped(late_s: float) -> None:
    """Whoever counts seconds of silence by the beat must have had time to listen in between."""
    await aio.next_tick(1)
    await asyncio.sleep(late_s)
    assert 0.5 <= aio.time_to_next_tick(1) <= 1.5
