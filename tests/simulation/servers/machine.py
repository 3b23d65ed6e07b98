"""One simulated machine, which runs the product's own `Replica`, bootstrap, registration and leader's loop.

The stand-ins are the event loop, TCP, TLS, the disk and its thread. `substitutes` puts them in place.
"""

import asyncio
import itertools
import random
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest import mock

from registry.catalog.tables.nodes import Node
from registry.cluster.bootstrap import Bootstrap
from registry.cluster.rejoin import Rejoiner
from registry.cluster.self_registration import SelfRegistration
from registry.cluster.session_timers import SessionTimers
from registry.errors import NotReady
from registry.processes.leader_loop import LeaderLoop
from registry.replica import clock_poller, limits, listener, transport
from registry.replica import replica as replica_module
from registry.replica.connection import Connection
from registry.replica.disk_thread import DiskThread
from registry.replica.options import Options
from registry.replica.replica import Replica
from registry.replica.server_file import ServerFile, new_server_id
from registry.replica.store import ServerStore
from registry.replica.wal import Wal
from registry.replica.writer import Writer
from tests.support.faults.sim_disk import SimDisk
from weft.kernel.aio import Tasks

from ..clock import SECOND
from .tcp import Host, NetworkLoop

if TYPE_CHECKING:
    from .site import Site

# An election timeout of 0.75 to 1.5 s. The product's ticks are five times as many, and cost that much more.
TICK_S = 0.25
ELECTION_TICKS = 3
RESTART_S = 5  # as under systemd
EPOCH_S = 1_800_000_000


@dataclass
class Image:
    """All that a server keeps on its disk."""

    files: SimDisk = field(default_factory=SimDisk)
    ids: ServerFile | None = None
    has_diverged: bool = False

    def copy(self, draw: random.Random) -> "Image":
        """A snapshot of the disk, or the disk after a power cut."""
        return replace(self, files=self.files.crash(draw))


class Machine:
    """`expect` is the server's --bootstrap-expect. Its --retry-join names the machines in service."""

    def __init__(self, site: "Site", name: str, ip: str, expect: int = 0) -> None:
        self.site = site
        self.name = name
        self.ip = ip
        self.expect = expect
        self.image = Image()
        self.process: Process | None = None
        self.exits: list[BaseException] = []
        self.may_exit: tuple[type[BaseException], ...] = ()
        self._host: Host | None = None
        self._starts = 0

    def __str__(self) -> str:
        return f"{self.name}@{self.ip}"

    @property
    def address(self) -> str:
        return f"{self.ip}:8300"

    @property
    def id(self) -> str:
        return self.image.ids.server_id if self.image.ids else ""

    @property
    def replica(self) -> Replica | None:
        return self.process.replica if self.process else None

    def start(self) -> None:
        if self.process is None:
            self.site.note(self, "start")
            self._starts += 1
            self._host = self._host or Host(self.site.network, self.ip)
            self.process = Process(self, self._host)

    def kill(self) -> None:
        """kill -9, with the worst that a power cut could do to the disk."""
        self._starts += 1
        if process := self.process:
            self.site.note(self, "end of the process")
            self.process = None
            self.image = self.image.copy(self.site.draw)
            process.loop.is_connected = False
            process.loop.host.end_process()
            process.loop.kill()

    def power_off(self) -> None:
        if self._host:
            self._host.power_off()
            self._host = None
        self.kill()

    async def stop(self) -> None:
        """SIGTERM. Returns when the process has ended."""
        if process := self.process:
            self.site.note(self, "SIGTERM")
            process.loop.call_soon(process.end, None)
            await self.site.until(lambda: self.process is not process, f"{self} stops", 30)
        self._starts += 1

    def on_exit(self, error: BaseException | None) -> None:
        self.kill()
        if error:
            self.exits.append(error)
            self.site.on_exit(self, error)
            self.site.scheduler.after(RESTART_S * SECOND, self._restart, self._starts)

    def _restart(self, starts: int) -> None:
        if starts == self._starts:
            self.start()


class Process:
    """Composes a server as `registry.processes.server` does, without its API, CA and agents."""

    def __init__(self, machine: Machine, host: Host) -> None:
        self.machine = machine
        self.image = machine.image  # a process that was killed still writes here, and nobody reads it
        self.draw = random.Random(machine.site.draw.random())
        self.replica: Replica | None = None
        self.loop = NetworkLoop(machine.site.scheduler, machine.site.fail)
        self.loop.host = host
        self.loop.process = self
        self._tasks = Tasks(self.end)
        self._is_ending = False
        self.loop.call_soon(self._tasks.spawn_vital, self._run, "server")

    async def _run(self) -> None:
        machine = self.machine
        clock = SimpleNamespace(wall=lambda: EPOCH_S + self.loop.time(), monotonic=self.loop.time)
        timing = (TICK_S, ELECTION_TICKS, machine.site.snapshot_after_bytes, clock)
        replica = await Replica.start(Options(Path(), machine.address, None, "dc1", machine.address, *timing))
        self.writer = Writer(replica, replica.clock, self.draw.randbytes)
        self.replica = replica
        self._tasks.spawn_vital(self._wait_failed, "log")
        others = [other.address for other in machine.site.machines]
        await Bootstrap(replica, machine.expect, others, name=machine.name).run()
        self._tasks.spawn_vital(Rejoiner(replica, others, machine.name).run, "membership")
        while not await _has_caught_up(replica):  # noqa: ASYNC110 - as in the product
            await asyncio.sleep(0.5)
        node = Node(machine.name, machine.ip, "dc1", replica.server_id)
        registration = SelfRegistration(
            replica, self.writer, node, server_id=replica.server_id, port=8300, grpc_port=8502, raft=replica
        )
        await registration.register_with_retry()
        loop = LeaderLoop(replica, self.writer, replica.membership, SessionTimers(replica, self.loop.time))
        self._tasks.spawn_vital(loop.run, "leader tasks")
        await registration.keep_registered()

    async def _wait_failed(self) -> None:
        self.end(await self.replica.wait_failed())

    def end(self, error: BaseException | None) -> None:
        if not self._is_ending and not isinstance(error, NotReady):  # the log is closing, and says why
            self._is_ending = True
            self.loop.create_task(self._close(error))

    async def _close(self, error: BaseException | None) -> None:
        await self._tasks.close()
        if self.replica:
            await self.replica.close()
        if self.machine.process is self:
            self.machine.on_exit(error)


async def _has_caught_up(replica: Replica) -> bool:
    try:
        await replica.read_index()
    except NotReady:
        return False
    return True


def _process() -> Process:
    return asyncio.get_running_loop().process


class _Store(ServerStore):
    """Keeps the files beside the log in the process's `Image`."""

    durable = True

    @classmethod
    def open(cls, path: Path) -> "_Store":
        image = _process().image
        image.ids = image.ids or ServerFile(new_server_id(_process().draw.randbytes))
        return cls(Wal(image.files), image.ids, None)

    def save_cluster_id(self, cluster_id: str) -> None:
        super().save_cluster_id(cluster_id)
        _process().image.ids = self._ids

    async def enter_cluster(self, cluster_id: str, runner: Any) -> None:
        await runner.run(lambda: self.save_cluster_id(cluster_id))

    def mark_diverged(self) -> None:
        _process().image.has_diverged = True

    @property
    def has_diverged(self) -> bool:
        return _process().image.has_diverged


class _DiskThread(DiskThread):
    """Does its jobs in order, each after some milliseconds."""

    def __init__(self, name: str) -> None:
        self._loop = asyncio.get_running_loop()
        self._free_at = 0.0

    def submit(self, work: Callable[[], Any], done: Callable[[Any], None]) -> None:
        def run() -> None:
            try:
                result = work()
            except Exception as error:
                result = error
            done(result)

        self._free_at = max(self._free_at, self._loop.time()) + _process().draw.uniform(0.001, 0.01)
        self._loop.call_at(self._free_at, run)

    def close(self) -> None:
        """There is no thread to join."""


@contextmanager
def substitutes(entries_kept: int) -> Iterator[None]:
    no_tls = SimpleNamespace(name="", for_client=list, for_server=list, check=lambda proof, now: 1e6)
    chance = SimpleNamespace(Random=lambda: _process().draw, random=lambda: _process().draw.random())
    numbers = itertools.count()

    def in_order_of_use(connection: Connection) -> int:
        return vars(connection).setdefault("number", next(numbers))

    with ExitStack() as stack:
        for owner, name, stand_in in (
            (replica_module, "ServerStore", _Store),
            (replica_module, "DiskThread", _DiskThread),
            (replica_module, "random", chance),
            (transport, "PeerContexts", lambda material, datacenter: no_tls),
            (listener, "_listen_socket", lambda host, port: _process().loop.host.listen()),
            (Connection, "__hash__", in_order_of_use),
            (limits, "ENTRIES_KEPT", entries_kept),
            (limits, "RETRY_S", TICK_S),
            (clock_poller, "POLL_INTERVAL_S", 10.0),  # all clocks are right here
        ):
            stack.enter_context(mock.patch.object(owner, name, stand_in))
        yield
