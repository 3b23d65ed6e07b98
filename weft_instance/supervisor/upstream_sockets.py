"""Holds the listening sockets of the upstreams, so that the application's connections wait for a new sidecar.

The runner or systemd gets copies, so that the sockets also outlive this process.
"""

import asyncio
import contextlib
import os
import socket
from collections.abc import Awaitable, Callable, Collection

import structlog

from sidecar.lifecycle.sockets import Sockets
from weft.host.unix_sockets import UNIX
from weft.kernel.aio import Tasks, Work

from ..runner.held_sockets import HOLD_S, REFUSING, HeldSockets
from .stored_sockets import Changes

START_S = 10.0  # what the first new sidecar gets at least, if a silent agent has delayed its start

Store = Callable[[Changes], None]
"""Replaces the copies of the sockets that another process keeps."""

log = structlog.get_logger(__name__)


class UpstreamSockets:
    """Lends the sockets to one sidecar at a time.

    `settled` returns once no hot restart is under way, whose sidecar may serve the same sockets.
    `user_id` is the application's, if it differs from ours. It becomes the owner of the Unix sockets.
    """

    def __init__(self, settled: Callable[[], Awaitable[object]], user_id: int | None = None) -> None:
        self._settled = settled
        self._user_id = user_id
        self._held = HeldSockets()
        self._lent: Sockets | None = None
        self._has_served = False  # the sidecar that has them
        self._pinned: dict[str, list[socket.socket]] = {}
        self._store: Store | None = None
        self._stored: dict[str, list[socket.socket] | None] = {}  # None: they must be stored again
        self._tasks = Tasks()  # its own, because it outlasts the supervisor's other work
        self._task: asyncio.Task[None] | None = None  # follows the sidecar, or waits for one
        self._refuse_at = 0.0
        self._is_prolonged = False

    @property
    def addresses(self) -> Collection[str]:
        return self._held.keys()

    def open(self, store: Store | None, held: HeldSockets, hold_s: float = HOLD_S) -> None:
        """`held` is what the `store` has of the last process."""
        self._held = held
        self._stored = dict(held)
        self._begin_hold(hold_s)
        self.use_store(store)

    def use_store(self, store: Store | None) -> None:
        self._store = store
        self._update_store()

    def retain(self, wanted: Collection[str]) -> None:
        """Frees the other addresses of the last process."""
        for address in self._held.keys() - wanted:
            self._held.release(address)
        self._update_store()

    def pin(self, address: str, bind: Callable[[], socket.socket]) -> socket.socket:
        """Returns a listener of the supervisor itself: the last process's, or else a new one."""
        self._pinned[address] = self._held.take(address) or [bind()]
        self._stored[address] = None
        self._update_store()
        return self._pinned[address][0]

    def unpin_all(self) -> None:
        """Call it before those listeners close, or connections would wait at their copies."""
        self._pinned = {}
        self._update_store()

    def on_sidecar_starts(self) -> None:
        if not self._is_prolonged:
            self._is_prolonged = True
            self._refuse_at = max(self._refuse_at, asyncio.get_running_loop().time() + START_S)

    def lend(self, sockets: Sockets) -> None:
        if self._lent is None:
            for address in list(self._held):
                if taken := self._held.take(address):
                    sockets.adopt(address, taken)
                    self._stored[address] = None  # systemd drops a socket that has stopped listening
            self._lent = sockets
            self._has_served = False
            self._replace_task(lambda: self._follow(sockets), "upstreams' sockets")

    def on_serving(self) -> None:
        self._has_served = True
        self._update_store()

    def take_back(self) -> None:
        if (sockets := self._lent) is not None:
            self._lent = None
            self._held.update(sockets.take_kept())
            self._update_store()
            if self._has_served:
                self._begin_hold(HOLD_S)
            else:  # sidecars that never serve do not prolong the wait
                self._replace_task(self._refuse_when_due, "time for a sidecar")

    async def close(self, *, removes_files: bool, leaves_stored: bool = False) -> None:
        """Frees all addresses, also those of a sidecar, whose listeners have their own descriptors."""
        self.take_back()
        await self._tasks.close()
        if leaves_stored:
            self._store = None
        for address in list(self._held):
            self._held.release(address, removes_file=removes_files)
        self._update_store()
        self._store = None

    def _replace_task(self, work: Work, name: str) -> None:
        if self._task is not None:
            self._task.cancel()
        self._task = self._tasks.spawn_loop(work, name)

    def _begin_hold(self, hold_s: float) -> None:
        self._refuse_at = asyncio.get_running_loop().time() + hold_s
        self._is_prolonged = False
        self._replace_task(self._refuse_when_due, "time for a sidecar")

    async def _refuse_when_due(self) -> None:
        for _ in range(2):  # the time may be prolonged once
            await asyncio.sleep(self._refuse_at - asyncio.get_running_loop().time())
        await self._settled()
        if self._held:
            log.error(REFUSING, waited_s=HOLD_S)
        self._held.refuse()
        self._update_store()

    async def _follow(self, sockets: Sockets) -> None:
        while True:
            sockets.changed.clear()
            self._update_store()
            await sockets.changed.wait()

    def _update_store(self) -> None:
        lent = {address: self._lent.kept_at(address) for address in self._lent.kept} if self._lent else {}
        current = {address: list(its) for address, its in (self._held | lent | self._pinned).items() if its}
        sockets = {address: current.get(address, []) for address in self._stored.keys() | current.keys()}
        changes = {address: its for address, its in sockets.items() if its != self._stored.get(address)}
        for address, its in changes.items():
            if self._user_id is not None and its and address.startswith(UNIX):
                with contextlib.suppress(OSError):
                    os.lchown(address.removeprefix(UNIX), self._user_id, -1)
        if self._store and changes:
            self._store(changes)
            self._stored = dict(current)
