"""One simulated machine, which runs the product's own `Replica`, bootstrap, registration and leader's loop.

`../system/` supplies the processes, clocks and TCP. The stand-ins here are a disk that a power cut tears, its
thread, and the lack of TLS. `substitutes` puts them in place.
"""

import asyncio
import itertools
import random
import signal
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future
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
from registry.replica import clock_poller, limits, transport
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
from weft.kernel.clock import SystemClock

from ..invariants import Violation
from ..system import kernel, processes, threads
from ..system.event_loop import EventLoop
from ..system.kernel import KERNEL, Boot
from ..system.network import NETWORK

if TYPE_CHECKING:
    from .site import Site

# An election timeout of 0.75 to 1.5 s. The product's ticks are five times as many, and cost that much more.
TICK_S = 0.25
ELECTION_TICKS = 3
RESTART_S = 5  # as under systemd
BUSY_TURNS_MAX = 20_000  # an event loop that never waits for so many turns is spinning


@dataclass
class Image:
    """All that a server keeps on its disk."""

    files: SimDisk = field(default_factory=SimDisk)
    ids: ServerFile | None = None
    has_diverged: bool = False

    def copy(self, draw: random.Random) -> Image:
        """A snapshot of the disk, or the disk after a power cut."""
        return replace(self, files=self.files.crash(draw))


class Machine(kernel.Machine):
    """`expect` is the server's --bootstrap-expect. Its --retry-join names the machines in service."""

    def __init__(self, site: Site, name: str, ip: str, expect: int = 0) -> None:
        super().__init__(name, ip, disk="")
        self.site = site
        self.expect = expect
        self.image = Image()
        self.process: Process | None = None
        self.exits: list[BaseException] = []
        self.may_exit: tuple[type[BaseException], ...] = ()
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
            if not self.boot:
                self._switch_on()
            self.process = Process(self)

    def _switch_on(self) -> None:
        self.boot = Boot(self)
        self.boot.began = 0.0  # the operator reads a replica's status by his own monotonic clock
        NETWORK.hosts[self.ip] = self.boot

    def kill(self) -> None:
        """kill -9, with the worst that a power cut could do to the disk."""
        self._starts += 1
        if process := self.process:
            self.site.note(self, "end of the process")
            self.process = None
            self.image = self.image.copy(self.site.draw)
            process.signal(signal.SIGKILL)

    def power_off(self) -> None:
        processes.switch_off(self)
        self.kill()

    async def stop(self) -> None:
        """SIGTERM. Returns when the process has ended."""
        if process := self.process:
            self.site.note(self, "SIGTERM")
            process.signal(signal.SIGTERM)
            await self.site.until(lambda: self.process is not process, f"{self} stops", 30)
        self._starts += 1

    def on_exit(self, error: BaseException | None) -> None:
        self.kill()
        if error:
            self.exits.append(error)
            self.site.on_exit(self, error)
            KERNEL.after(RESTART_S, self._restart, self._starts)

    def _restart(self, starts: int) -> None:
        if starts == self._starts:
            self.start()


class _ServerLoop(EventLoop):
    """Leaves TLS out, and notices work that never waits."""

    _busy_turns = 0

    def _run_once(self) -> None:
        self._busy_turns = self._busy_turns + 1 if self._ready else 0
        if self._busy_turns > BUSY_TURNS_MAX:
            raise Violation("liveness", f"{self._process.machine} spins in {self._ready[0]}")
        super()._run_once()

    def create_connection(self, factory: Any, host: str, port: int, **_tls: object) -> Any:
        return super().create_connection(factory, host, port)

    def connect_accepted_socket(self, factory: Any, sock: Any, **_tls: object) -> Any:
        return super().connect_accepted_socket(factory, sock)


class Process(kernel.Process):
    """Composes a server as `registry.processes.server` does, without its API, CA and agents."""

    def __init__(self, machine: Machine) -> None:
        super().__init__(machine.boot, self._main, ("weft", "server"), {})
        self.replica: Replica | None = None
        self._error: BaseException | None = None
        self.at_exit.callback(KERNEL.after, 0, self._report_exit)

    def begin(self, work: Coroutine[Any, Any, Any]) -> Future[Any]:
        """Runs a client's request in this process."""
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    def _main(self, _arguments: object) -> None:
        self._loop = _ServerLoop()
        self._loop.set_exception_handler(self.machine.site.on_loop_error)
        self._error = self._loop.run_until_complete(self._run_until_end())

    def _report_exit(self) -> None:
        if self.machine.process is self:  # otherwise the machine has killed it
            self.machine.on_exit(self._error)

    async def _run_until_end(self) -> BaseException | None:
        self._ending = self._loop.create_future()
        self._loop.add_signal_handler(signal.SIGTERM, self._stop, None)
        self._tasks = Tasks(self._stop)
        self._tasks.spawn_vital(self._serve, "server")
        error = await self._ending
        await self._tasks.close()
        if self.replica:
            await self.replica.close()
        return error

    async def _serve(self) -> None:
        machine = self.machine
        timing = (TICK_S, ELECTION_TICKS, machine.site.snapshot_after_bytes)
        replica = await Replica.start(Options(Path(), machine.address, None, "dc1", machine.address, *timing))
        self.writer = Writer(replica, replica.clock, KERNEL.draw.randbytes)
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
        loop = LeaderLoop(replica, self.writer, replica.membership, SessionTimers(replica, self._loop.time))
        self._tasks.spawn_vital(loop.run, "leader tasks")
        await registration.keep_registered()

    async def _wait_failed(self) -> None:
        self._stop(await self.replica.wait_failed())

    def _stop(self, error: BaseException | None) -> None:
        if not self._ending.done() and not isinstance(error, NotReady):  # the log is closing, and says why
            self._ending.set_result(error)


async def _has_caught_up(replica: Replica) -> bool:
    try:
        await replica.read_index()
    except NotReady:
        return False
    return True


class _Store(ServerStore):
    """Keeps the files beside the log in the process's `Image`."""

    durable = True

    @classmethod
    def open(cls, path: Path) -> _Store:
        image = KERNEL.process.machine.image
        image.ids = image.ids or ServerFile(new_server_id(KERNEL.draw.randbytes))
        return cls(Wal(image.files), image.ids, None)

    def save_cluster_id(self, cluster_id: str) -> None:
        super().save_cluster_id(cluster_id)
        KERNEL.process.machine.image.ids = self._ids

    async def enter_cluster(self, cluster_id: str, runner: Any) -> None:
        await runner.run(lambda: self.save_cluster_id(cluster_id))

    def mark_diverged(self) -> None:
        KERNEL.process.machine.image.has_diverged = True

    @property
    def has_diverged(self) -> bool:
        return KERNEL.process.machine.image.has_diverged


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

        self._free_at = max(self._free_at, self._loop.time()) + KERNEL.draw.uniform(0.001, 0.01)
        self._loop.call_at(self._free_at, run)

    def close(self) -> None:
        """There is no thread to join."""


@contextmanager
def substitutes(entries_kept: int) -> Iterator[None]:
    no_tls = SimpleNamespace(
        name="", roots=frozenset, for_client=list, for_server=list, check=lambda proof, now: 1e6
    )
    numbers = itertools.count()

    def in_order_of_use(connection: Connection) -> int:
        return vars(connection).setdefault("number", next(numbers))

    with ExitStack() as stack:
        for owner, name, stand_in in (
            (replica_module, "ServerStore", _Store),
            (replica_module, "DiskThread", _DiskThread),
            (transport, "PeerContexts", lambda material, datacenter: no_tls),
            (Connection, "peer_tls_info", None),
            (Connection, "__hash__", in_order_of_use),
            (SystemClock, "wall", staticmethod(threads.wall)),  # it took the real ones at its import
            (SystemClock, "monotonic", staticmethod(threads.monotonic)),
            (limits, "ENTRIES_KEPT", entries_kept),
            (limits, "RETRY_S", TICK_S),
            (clock_poller, "POLL_INTERVAL_S", 10.0),  # all clocks are right here
        ):
            stack.enter_context(mock.patch.object(owner, name, stand_in))
        yield
