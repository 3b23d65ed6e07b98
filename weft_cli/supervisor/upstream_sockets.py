"""Holds the listening sockets of the upstreams, so that the application's connections wait for a new sidecar.

The sidecar binds them, and passes copies here (`weft.host.socket_channel`). Under Weft's unit, systemd gets
copies of the TCP sockets in turn, so that they also outlive the supervisor.
"""

import asyncio
import contextlib
import os
import pwd
import secrets
import socket
from collections.abc import Awaitable, Callable, Collection

import structlog

from weft.host import open_files, socket_channel, systemd
from weft.host.socket_channel import UNIX
from weft.kernel.aio import Tasks

HOLD_S = 15.0  # how long connections wait for a sidecar; a restart takes 2 to 5 s
START_S = 10.0  # what the first new sidecar gets at least, if a silent agent has delayed its start
BACKLOG = 4096  # as the sidecar's
_STORED = "upstream-"  # how our names in systemd's store begin

log = structlog.get_logger(__name__)


class UpstreamSockets:
    """Lends the sockets to one sidecar at a time, the process that `sidecar_pid` names.

    `settled` returns once no hot restart is under way, whose sidecar may serve the same sockets.
    `user` is the application's, if it differs from ours. It becomes the owner of the Unix sockets.
    """

    def __init__(
        self,
        sidecar_pid: Callable[[], int],
        settled: Callable[[], Awaitable[object]],
        user: pwd.struct_passwd | None = None,
    ) -> None:
        self._sidecar_pid = sidecar_pid
        self._settled = settled
        self._user = user
        self._held: dict[str, list[socket.socket]] = {}
        self._listener: socket.socket | None = None
        self._tasks = Tasks()  # its own, because it outlasts the supervisor's other work
        self.environment: dict[str, str] = {}  # tells the sidecar where to ask
        self.has_store = False  # it runs under Weft's unit
        self._refuse_at = 0.0
        self._is_prolonged = False

    @property
    def addresses(self) -> Collection[str]:
        return self._held.keys()

    def open(self) -> None:
        name = f"weft-sockets-{secrets.token_hex(8)}"
        self._listener = listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        try:
            listener.bind(f"\0{name}")
            listener.listen()
        except OSError as error:  # a sandbox forbids it; the instance serves all the same
            log.warning("failed to hold the upstreams' sockets", error=str(error))
            return
        listener.setblocking(False)
        self.environment = {socket_channel.VARIABLE: name}
        self._begin_hold()
        self._tasks.spawn_loop(lambda: self._serve(listener), "upstreams' sockets")

    def use_store(self, wanted: Collection[str]) -> None:
        """Keeps the sockets in systemd's store from now on, if the unit has one. Call it as the main process.

        It takes those of the last supervisor, unless their addresses are no longer `wanted`.
        """
        self.has_store = systemd.has_store()
        for name, descriptor in systemd.passed_descriptors():
            if name.startswith(_STORED):
                listener = socket_channel.adopt(descriptor)
                host, port = listener.getsockname()[:2]
                self._held.setdefault(f"{host}:{port}", []).append(listener)
        for address in list(self._held):
            if address in wanted:
                self._store(address)
            else:
                self._replace(address, [])

    def on_sidecar_starts(self) -> None:
        if not self._is_prolonged:
            self._is_prolonged = True
            self._refuse_at = max(self._refuse_at, asyncio.get_running_loop().time() + START_S)

    def release(self, *, removes_files: bool = True) -> None:
        """Frees all addresses, also in systemd's store."""
        for address in list(self._held):
            self._replace(address, [])
            if removes_files:
                _remove_file(address)

    async def close(self, *, removes_files: bool, leaves_stored: bool = False) -> None:
        await self._tasks.close()
        if leaves_stored:
            self.has_store = False
        self.release(removes_files=removes_files)
        if self._listener is not None:
            self._listener.close()

    def _begin_hold(self) -> None:
        self._refuse_at = asyncio.get_running_loop().time() + HOLD_S
        self._is_prolonged = False

    async def _serve(self, listener: socket.socket) -> None:
        while True:
            timer = self._tasks.spawn(self._refuse_when_due(), "time for a sidecar")
            try:
                channel = await self._accept_sidecar(listener)
            finally:
                timer.cancel()
            try:
                with channel, contextlib.suppress(ConnectionError):
                    await self._lend(channel)
                    if (await socket_channel.receive(channel))[0] == socket_channel.END:  # it serves
                        await self._follow(channel)
                        self._begin_hold()
            except Exception:
                self.release(removes_files=False)  # the sidecar may serve on, so we must never shut them down
                raise

    async def _accept_sidecar(self, listener: socket.socket) -> socket.socket:
        while True:
            channel, _ = await asyncio.get_running_loop().sock_accept(listener)
            if (pid := socket_channel.peer_pid(channel)) and pid == self._sidecar_pid():
                return channel
            channel.close()
            await asyncio.sleep(0)  # a waiting client is accepted without a pause

    async def _lend(self, channel: socket.socket) -> None:
        for address in list(self._held):
            if not address.startswith(UNIX):
                self._listen_again(address)
            if sockets := self._held.get(address):
                await socket_channel.send(channel, address, sockets)
        await socket_channel.send(channel, socket_channel.END)

    async def _follow(self, channel: socket.socket) -> None:
        """Holds what the sidecar sends, until it stops accepting. Leaves descriptors for our other work."""
        has_warned = False
        while True:
            address, sockets = await socket_channel.receive(channel)
            if not address:
                return
            self._replace(address, sockets)
            if sockets and open_files.is_near_limit():  # some of the sockets may not even have arrived
                self._replace(address, [])
                if not has_warned:
                    problem = f"only {open_files.limit()} files may be open; raise LimitNOFILE, or ulimit -Hn"
                    log.warning("failed to hold the upstreams' sockets", error=problem)
                    has_warned = True
            if sockets and self._user is not None and address.startswith(UNIX):
                with contextlib.suppress(OSError):
                    os.lchown(address.removeprefix(UNIX), self._user.pw_uid, -1)

    async def _refuse_when_due(self) -> None:
        """Resets the waiting connections, and refuses new ones. TCP ports stay reserved."""
        for _ in range(2):  # the time may be prolonged once
            await asyncio.sleep(self._refuse_at - asyncio.get_running_loop().time())
        await self._settled()
        if self._held:
            log.error("no sidecar has returned; refusing the application's connections", waited_s=HOLD_S)
        for address, sockets in list(self._held.items()):
            if address.startswith(UNIX):
                self._replace(address, [])
                _remove_file(address)
                continue
            for listener in sockets:
                with contextlib.suppress(OSError):  # it does not listen
                    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)  # or others could bind
                    listener.shutdown(socket.SHUT_RD)

    def _listen_again(self, address: str) -> None:
        try:
            for listener in self._held.get(address, ()):
                listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # ignores closed connections
                listener.listen(BACKLOG)
        except OSError:
            self._replace(address, [])  # the sidecar binds anew, or says why it cannot
        else:
            self._store(address)  # systemd drops a socket that has stopped listening

    def _replace(self, address: str, sockets: list[socket.socket]) -> None:
        for listener in self._held.pop(address, ()):
            listener.close()
        if sockets:
            self._held[address] = sockets
        self._store(address)

    def _store(self, address: str) -> None:
        # Not Unix sockets, because systemd removes their directory at a restart.
        if self.has_store and not address.startswith(UNIX):
            descriptors = [listener.fileno() for listener in self._held.get(address, ())]
            systemd.store(_STORED + address.replace(":", "_"), descriptors)


def _remove_file(address: str) -> None:
    if address.startswith(UNIX):
        with contextlib.suppress(OSError):
            os.unlink(address.removeprefix(UNIX))  # noqa: PTH108
