"""Who waits, who is woken, and how many at a time."""

import asyncio
import traceback

import pytest

from registry.catalog.tables.roots import WATCH_ROOTS
from registry.catalog.tables.services import watch_service
from registry.errors import NotReady
from registry.replica import limits
from registry.replica.watchers import Watchers

DEADLINE_S = 30.0
WEB, ROOTS = watch_service("web"), WATCH_ROOTS


def _park(watchers: Watchers, count: int, timeout_s: float = DEADLINE_S) -> list[asyncio.Future[bool]]:
    return [asyncio.ensure_future(watchers.wait((WEB, ROOTS), timeout_s)) for _ in range(count)]


async def test_wait_returns_true_on_change_and_false_on_timeout() -> None:
    watchers = Watchers()
    [moved, late] = _park(watchers, 1) + _park(watchers, 1, 0.0)
    assert await late is False
    watchers.notify((ROOTS,))
    assert await moved is True
    assert len(watchers) == 0


@pytest.mark.invariant("event-loop")
async def test_watchers_are_woken_in_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    """A restore wakes all: the loop, which is the election timer, runs between their answers."""
    monkeypatch.setattr(limits, "WAKE_BATCH", 4)
    watchers, count = Watchers(), 40
    waiting = _park(watchers, count)
    await asyncio.sleep(0)
    watchers.notify_all()
    most = done = 0
    async with asyncio.timeout(DEADLINE_S):
        while done < count:
            await asyncio.sleep(0)
            now = sum(it.done() for it in waiting)
            most, done = max(most, now - done), now
    assert most <= 4
    assert all([await it for it in waiting])


async def test_change_during_batched_wakeup_is_not_lost(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "WAKE_BATCH", 1)
    watchers = Watchers()
    first = _park(watchers, 3)
    await asyncio.sleep(0)
    watchers.notify((ROOTS,))
    second = _park(watchers, 3)
    await asyncio.sleep(0)
    first[2].cancel()
    watchers.notify((WEB,))
    async with asyncio.timeout(DEADLINE_S):
        found = await asyncio.gather(*first, *second, return_exceptions=True)
    assert [it for it in found if it is not True] == [found[2]]
    assert len(watchers) == 0


async def test_close_fails_current_and_future_waits() -> None:
    watchers = Watchers()
    waiting = _park(watchers, 3)
    await asyncio.sleep(0)
    watchers.close(NotReady("closing"))
    for each in (*waiting, *_park(watchers, 1)):
        with pytest.raises(NotReady, match="closing"):
            await each


async def test_close_error_traceback_does_not_grow_per_waiter() -> None:
    """10,000 parked queries would else print tracebacks of 10,000 frames each: hours of CPU."""
    watchers, reason = Watchers(), NotReady("closing")
    waiting = _park(watchers, 20)
    await asyncio.sleep(0)
    watchers.close(reason)
    await asyncio.gather(*waiting, *_park(watchers, 20), return_exceptions=True)
    assert sum(1 for _ in traceback.walk_tb(reason.__traceback__)) < 10
