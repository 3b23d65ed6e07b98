"""Background tasks: none forgotten, none dead in silence."""

import asyncio
import contextlib
import errno
import gc
import os

import pytest
import structlog

from weft.kernel import aio
from weft.kernel.aio import Tasks
from weft.kernel.troubles import TROUBLES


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


async def test_task_that_starts_now_is_owned_and_reported_like_any_other() -> None:
    tasks = Tasks()

    async def fail() -> None:
        raise ValueError("no")

    with structlog.testing.capture_logs() as logs:
        assert tasks.spawn_now(fail(), "request").done()
    assert [(entry["log_level"], entry["task"]) for entry in logs] == [("error", "request")]
    waiting = tasks.spawn_now(asyncio.Event().wait(), "watch")
    await tasks.close()
    assert waiting.cancelled()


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


def failing_tasks() -> list[str]:
    return [trouble.subject for trouble in TROUBLES.current() if trouble.part == "task"]


async def test_a_loop_restarts_with_back_off_and_is_reported_until_it_has_recovered() -> None:
    now = asyncio.get_running_loop().time
    began = now()
    starts = []

    async def renew() -> None:
        starts.append(round(now() - began, 2))
        if now() - began < 15:
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE), "/a/path")
        await asyncio.Event().wait()

    tasks = Tasks()
    tasks.spawn_loop(renew, "renewal")
    await asyncio.sleep(17 + aio.RECOVERED_S)
    assert starts == [0, 0.25, 0.75, 1.75, 3.75, 7.75, 12.75, 17.75]
    assert failing_tasks() == ["renewal: Too many open files"]
    await asyncio.sleep(1)
    assert failing_tasks() == []
    await tasks.close()


async def test_a_loop_that_returns_is_over_and_no_longer_reported() -> None:
    errors = [ValueError("a secret")]

    async def work() -> None:
        if errors:
            raise errors.pop()

    task = Tasks().spawn_loop(work, "work")
    await asyncio.sleep(0.1)
    assert failing_tasks() == ["work: ValueError"]
    await task
    assert failing_tasks() == []


async def test_a_loop_survives_the_cancellation_of_what_it_awaits() -> None:
    call = asyncio.get_running_loop().create_future()
    calls = [asyncio.sleep(0, "answer"), call]
    task = Tasks().spawn_loop(lambda: asyncio.wait_for(calls.pop(), None), "work")
    await asyncio.sleep(0)
    call.cancel()
    await task
    assert calls == []


@pytest.mark.parametrize("way", [Tasks.spawn_loop, Tasks.spawn_vital])
async def test_an_error_while_closing_neither_restarts_nor_ends_the_process(way) -> None:
    events = []

    async def work() -> None:
        events.append("started")
        try:
            await asyncio.Event().wait()
        finally:
            raise ValueError("in the clean-up")

    tasks = Tasks(events.append)
    way(tasks, work, "work")
    await asyncio.sleep(0)
    await tasks.close()
    assert events == ["started"]


async def test_only_the_failure_of_a_vital_task_ends_the_process() -> None:
    error = ValueError("no")
    ends: list[Exception] = []

    async def fail() -> None:
        raise error

    tasks = Tasks(ends.append)
    tasks.spawn(fail(), "request")
    tasks.spawn_loop(fail, "loop")
    await tasks.spawn_vital(lambda: asyncio.sleep(60), "returns")
    assert ends == []
    await tasks.spawn_vital(fail, "fails")
    assert ends == [error]
    await tasks.close()
    assert failing_tasks() == []


def test_a_vital_task_ends_the_process_even_if_its_owner_does_not_listen() -> None:
    async def fail() -> None:
        raise ValueError("no")

    async def main() -> None:
        Tasks().spawn_vital(fail, "log")
        await asyncio.sleep(5)

    with pytest.raises(SystemExit, match="1"):
        asyncio.run(main())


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


async def test_run_until_first_leaves_no_unread_error_when_cancelled_in_its_clean_up() -> None:
    is_cleaning_up = asyncio.Event()
    unread = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: unread.append(context["message"]))

    async def fail() -> None:
        raise ConnectionError

    async def end_slowly() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            is_cleaning_up.set()
            await asyncio.sleep(0.01)

    task = asyncio.create_task(aio.run_until_first(fail(), end_slowly()))
    await is_cleaning_up.wait()
    task.cancel()
    await asyncio.wait([task])
    await asyncio.sleep(0.02)
    del task
    gc.collect()
    assert unread == []
