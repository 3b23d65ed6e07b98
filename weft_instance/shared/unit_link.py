"""A shared proxy's connection to the systemd unit of one of its instances. It is that instance's `Home`.

The stand-in, a shell script in that unit, acts there for the instance.
"""

import asyncio
import contextlib
import json
import os
import shutil
import signal
import socket
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from sidecar.lifecycle.successor import Successor
from weft.host.private_socket import PrivateSocket, SocketFile, control_socket, handover_socket
from weft.kernel.aio import next_tick
from weft.kernel.blocking import on_disk_or

from ..runner.held_sockets import HeldSockets
from ..supervisor.home import Home
from ..supervisor.stored_sockets import Changes, Locker
from .protocol import Attachment, Descriptors

ANSWER_S = 10.0  # for the stand-in
OFFERED_S = 0.5  # for the rest of a handover, whose first packet has arrived; the loop waits meanwhile


class LentSocket:
    """A `PrivateSocket` in the unit's state directory, which this process cannot enter."""

    def __init__(
        self, file: SocketFile, user_id: int, folder: int, bound: int, connections: Sequence[int]
    ) -> None:
        self.path = file.path
        self.user_id = user_id
        self._folder = folder
        self._bound = socket.socket(fileno=os.dup(bound))
        self._bound.setblocking(False)
        self._connections = [socket.socket(fileno=os.dup(descriptor)) for descriptor in connections]

    def listen(self) -> socket.socket:
        self._bound.listen()
        return self._bound.dup()

    def connect(self, timeout_s: float) -> socket.socket | None:
        if not self._connections:
            return None
        connection = self._connections.pop(0)
        connection.settimeout(OFFERED_S if connection.type == socket.SOCK_SEQPACKET else timeout_s)
        return connection

    def version(self) -> object:
        with os.scandir(self._folder) as entries:
            return next((entry.inode() for entry in entries if entry.name == self.path.name), None)

    def remove(self) -> None:
        """The file stays, and refuses connections."""

    def close(self) -> None:
        for its in (self._bound, *self._connections):
            its.close()


class UnitLink(Home):
    """`passed` stays the caller's to close. `state_dir` is the proxy's for this instance."""

    def __init__(
        self,
        proxy: str,
        state_dir: Path,
        user_id: int,
        attachment: Attachment,
        passed: Sequence[int],
        writer: asyncio.StreamWriter,
    ) -> None:
        super().__init__()
        self.proxy = proxy
        self.user_id = user_id
        self.has_store = attachment.has_store
        self.is_claimed = False
        self._state_dir = state_dir
        self._watchdog_s = attachment.watchdog_s
        self._writer = writer
        own = Descriptors(*passed[: len(Descriptors._fields)])
        connections = passed[len(own) :]
        self._folder = folder = os.dup(own.state_dir)
        self._locker = Locker(os.dup(own.locker))
        self._control = LentSocket(control_socket(state_dir), user_id, folder, own.control, connections[:2])
        self._handover = LentSocket(
            handover_socket(state_dir), user_id, folder, own.handover, connections[2:]
        )
        self._on_signal: Callable[[int], None] = lambda _: None
        self.evict: Callable[[float], None] = lambda _: None
        self._answers = asyncio.Queue[str](1)
        self._is_ready = asyncio.Event()

    def close(self) -> None:
        for its in (self._control, self._handover, self._locker.socket):
            its.close()
        os.close(self._folder)

    def say(self, line: str) -> None:
        if not self._writer.is_closing():
            self._writer.write(f"{line}\n".encode(errors="replace"))

    async def ask(self, line: str) -> str:
        """Raises TimeoutError."""
        while not self._answers.empty():
            self._answers.get_nowait()
        self.say(line)
        return await asyncio.wait_for(self._answers.get(), ANSWER_S)

    async def listen(self, reader: asyncio.StreamReader) -> None:
        """Returns once the stand-in has gone. The instance then ends like a process that is killed."""
        await self._is_ready.wait()
        with contextlib.suppress(OSError, ValueError, KeyError):
            while line := await reader.readline():
                word, _, rest = line.decode().strip().partition(" ")
                if word == "signal":
                    self._on_signal(signal.Signals[rest])
                elif self._answers.empty():
                    self._answers.put_nowait(rest)
        self.evict(0.0)

    async def forget_state(self) -> None:
        await on_disk_or(None, self._state_dir, shutil.rmtree, self._state_dir, True)

    # --- for the supervisor ---

    def on_signals(self, handle: Callable[[int], None], evict: Callable[[float], None]) -> None:
        self.evict = evict
        self._on_signal = handle
        self._is_ready.set()

    async def watch_network(self) -> None:
        """A unit's network is the machine's."""

    def notify(self, *lines: str) -> None:
        for line in lines:
            self.say(f"notify {line}")

    async def feed_watchdog(self) -> None:
        while self._watchdog_s:
            self.notify("WATCHDOG=1")
            await next_tick(self._watchdog_s)

    def stored(self) -> HeldSockets:
        return self._locker.copy()

    def store(self, changes: Changes) -> None:
        self._locker.update(changes)

    def control_socket(self, state_dir: Path) -> PrivateSocket:
        return self._control

    def handover_socket(self, state_dir: Path) -> PrivateSocket:
        return self._handover

    async def before_takeover(self) -> None:
        await self.ask("publish")

    def on_claimed(self, state_dir: Path) -> None:
        self.is_claimed = True
        self.say("claimed")

    def on_in_service(self) -> None:
        """The proxy frees memory for all its instances."""

    def successor(self) -> Successor:
        return _SuccessorInUnit(self)

    async def hand_to(self, pid: int, proxy: str) -> None:
        self._control.close()
        self._handover.close()
        self.notify(f"MAINPID={pid}")
        with contextlib.suppress(TimeoutError):
            await self.ask("sync")  # systemd would ignore what the successor says before that
        if proxy != self.proxy:
            await self.forget_state()


class _SuccessorInUnit(Successor):
    def __init__(self, link: UnitLink) -> None:
        super().__init__()
        self._link = link

    async def _start(self, environment: Mapping[str, str] | None) -> int:
        if not (pid := int(await self._link.ask(f"succeed {json.dumps(environment)}"))):
            raise OSError("see the unit's log")
        return pid

    def _kill(self) -> None:
        self._link.say(f"kill {self.pid}")
