"""Shares the upstreams' listening sockets with the supervisor, which keeps them open for the next sidecar."""

import asyncio
import contextlib
import os
import socket

import structlog

from weft.host import socket_channel
from weft.kernel.aio import Tasks

from ..config.snapshot import Snapshot
from .sockets import Sockets

log = structlog.get_logger(__name__)


class SupervisorLink:
    """Does nothing without a supervisor."""

    def __init__(self, sockets: Sockets, supervisor_pid: int) -> None:
        self._sockets = sockets
        self._supervisor_pid = supervisor_pid
        self._address = os.environ.get(socket_channel.VARIABLE, "") if supervisor_pid else ""
        self._opening = asyncio.Lock()
        self._channel: socket.socket | None = None
        self._shared: dict[str, list[socket.socket]] = {}  # what the supervisor holds, by address
        self._is_sharing = False
        self._tasks = Tasks()

    async def open(self) -> None:
        """Fetches the last sidecar's sockets, once. Call it just before the listeners start, because the
        supervisor cannot refuse connections while we have them."""
        async with self._opening:
            address = self._address
            self._address = ""
            if not address:
                return
            try:
                await self._fetch(address)
            except OSError as error:
                log.warning("failed to get the upstreams' sockets from the supervisor", error=str(error))
                await self._close()

    def follow(self, snapshot: Snapshot) -> None:
        """Has the supervisor hold the sockets of exactly these upstreams and rows."""
        if (channel := self._channel) is None:
            return
        upstreams = snapshot.upstreams.values()
        addresses = [upstream.listen for upstream in upstreams if upstream.has_listener]
        self._sockets.keep({str(address) for address in (*addresses, *snapshot.row_listeners)})
        if not self._is_sharing:
            self._is_sharing = True
            self._tasks.spawn_loop(lambda: self._share(channel), "sockets for the supervisor")

    async def close(self) -> None:
        """Leaves the sockets to the supervisor. Call it when the listeners stop."""
        async with self._opening:
            self._address = ""
            await self._close()

    async def _close(self) -> None:
        await self._tasks.close()
        self._sockets.close_kept()
        if self._channel is not None:
            self._channel.close()
            self._channel = None

    async def _fetch(self, address: str) -> None:
        self._channel = channel = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        channel.setblocking(False)
        channel.connect(f"\0{address}")
        if socket_channel.peer_pid(channel) != self._supervisor_pid:
            raise ConnectionError("another process has its address")
        while True:
            name, sockets = await socket_channel.receive(channel)
            if not name:
                raise ConnectionError("it has closed the channel")
            if name == socket_channel.END:
                break
            self._sockets.adopt(name, sockets)
            self._shared[name] = sockets

    async def _share(self, channel: socket.socket) -> None:
        with contextlib.suppress(ConnectionError):  # the supervisor has gone
            await socket_channel.send(channel, socket_channel.END)
            while True:
                self._sockets.changed.clear()
                for name in self._shared.keys() | self._sockets.kept:
                    sockets = self._sockets.kept_at(name)
                    if sockets != self._shared.get(name, []):
                        await socket_channel.send(channel, name, sockets)
                        self._shared[name] = sockets
                self._shared = {name: sockets for name, sockets in self._shared.items() if sockets}
                await self._sockets.changed.wait()
