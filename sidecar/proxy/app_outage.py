"""Notices that nothing listens at the application's address, and when something does again."""

import asyncio
import contextlib
from collections.abc import Callable

import structlog

from weft.host.listening import listeners
from weft.kernel.aio import Tasks

from ..config.traffic import Address
from ..policy.instance_wait import PAUSE_S, RESTART_WAIT_S
from .app_pools import AppPools, connect

SLOW_PAUSE_S = 1.0  # between probes, once no request waits any longer
PROBE_S = 1.0

log = structlog.get_logger(__name__)


class AppOutage:
    """Watches one port. Calls `changed` when `is_down` changes."""

    def __init__(self, app: AppPools, tasks: Tasks, changed: Callable[[], None]) -> None:
        self._app = app
        self._tasks = tasks
        self._changed = changed
        self.is_down = False

    def on_dial_refused(self) -> None:
        if not self.is_down:
            self.is_down = True
            log.warning(
                "the application is down: nothing listens at its address", address=str(self._app.address)
            )
            self._changed()
            self._tasks.spawn_loop(self._wait_for_listener, "wait for the application")

    async def _wait_for_listener(self) -> None:
        app = self._app
        outbox = self._app.http2.outbox
        began = outbox.clock()
        while self.is_down and not app.http2.is_closed:
            await asyncio.sleep(PAUSE_S if outbox.clock() < began + RESTART_WAIT_S else SLOW_PAUSE_S)
            self.is_down = not await is_listening(app.address, PROBE_S)
        if not self.is_down:
            log.info("the application is listening again", seconds=round(outbox.clock() - began, 1))
            self._changed()
            outbox.flush()


async def is_listening(address: Address, timeout_s: float) -> bool:
    if _has_listener(address):
        return True
    with contextlib.suppress(OSError):  # includes TimeoutError
        _, writer = await connect(address, timeout_s)
        writer.close()
        return True
    return False


def _has_listener(address: Address) -> bool:
    """Whether the kernel lists a listener at `address`. This spares the application an empty connection."""
    if address.host not in ("127.0.0.1", "::1"):
        return False
    return any(listener.accepts_host(address.host) for listener in listeners(address.port))
