"""Waits for a condition instead of sleeping: `until` on an event loop, and `eventually` outside of one."""

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable
from typing import Any

from examples.demo.processes import Child
from tests.support.virtual_time import is_virtual

POLL_S = 0.02
HANG_S = 90.0  # of real time; only a test that fails waits so long
VIRTUAL_S = 10.0  # short, or an unrelated time-out of the product could bring the condition about


async def until(condition: Callable[[], Any], what: str = "the condition holds", within_s: float = 0) -> Any:
    """Returns the first true value of `condition`, which may be asynchronous."""
    began = time.monotonic()
    while True:
        value = condition()
        if inspect.isawaitable(value):
            value = await value
        if value:
            return value
        limit_s, waited_s = within_s or (VIRTUAL_S if is_virtual() else HANG_S), time.monotonic() - began
        assert waited_s < limit_s, f"not within {limit_s:g} s: {what}"
        await asyncio.sleep(_pause_s(waited_s))


def eventually(
    condition: Callable[[], Any],
    what: str,
    within_s: float = HANG_S,
    *,
    despite: type[Exception] | tuple[()] = (),
    child: Child | None = None,
) -> Any:
    """Returns the first true value of `condition`. An error of the type `despite` counts as false.

    Fails at once if `child` exits, and shows its output.
    """
    began, last_error = time.monotonic(), ""
    while True:
        try:
            if value := condition():
                return value
        except despite as error:
            last_error = f"\nlast error: {error}"
        waited_s = time.monotonic() - began
        assert not child or child.exit_code is None, f"{what}: exit code {child.exit_code}\n{child.said()}"
        assert waited_s < within_s, (
            f"not within {within_s:g} s: {what}{last_error}\n{child.said() if child else ''}"
        )
        time.sleep(max(POLL_S, _pause_s(waited_s)))


def _pause_s(waited_s: float) -> float:
    """Short waits end promptly, and long ones cost little CPU time."""
    return min(0.005 + waited_s / 10, 0.25)


def unchanged(value: Callable[[], Awaitable[Any]]) -> Callable[[], Awaitable[bool]]:
    """A condition for `until`: `value` has been the same for half a second and ten polls."""
    same: list[tuple[float, Any]] = []

    async def holds() -> bool:
        found = await value()
        if same and same[0][1] != found:
            same.clear()
        same.append((time.monotonic(), found))
        return len(same) >= 10 and same[-1][0] - same[0][0] >= 0.5

    return holds
