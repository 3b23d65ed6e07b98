"""The machines of one seed, their clients, and the promises that are checked.

    durability   a read sees every write that was acknowledged before it began
    agreement    servers that take part in the cluster have the same state
    liveness     once the faults end, every machine in service is a live voter, without an operator's help
    exit         a server stops only where the operation says that it must

A majority that goes back in time may lose writes. While `has_lost_majority` is set, only the others hold.
"""

import asyncio
import itertools
import random
import sys
from collections import Counter
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any

from registry.catalog.snapshot import encode
from registry.catalog.tables.kv import KV, set_kv
from registry.raft.config import Config
from registry.replica.replica import Replica
from weft.kernel.errors import InvariantBroken, WeftError

from ..invariants import Violation
from ..system import kernel
from ..system.event_loop import EventLoop
from ..system.kernel import KERNEL, Boot
from ..system.network import NETWORK
from .machine import Machine, Process
from .partitions import Partitions

POLL_S = 0.25
SETTLE_S = 90
SCRIPT_MAX_S = 3600
MEAN_DELAYS_S = (0, 0.001, 0.005)  # what a machine adds to each of its packets


class Site:
    def __init__(self, seed: int, *, trace: bool = False) -> None:
        self.draw = random.Random(f"site {seed}")
        self.snapshot_after_bytes = self.draw.choice((3_000, 20_000, 1 << 30))
        self.entries_kept = self.draw.choice((0, 10, 1000))
        self.machines: list[Machine] = []  # those in service
        self.all_machines: list[Machine] = []
        self.partitions = Partitions(self.all_machines)
        self.acknowledged: list[str] = []
        self.has_lost_majority = False
        self.counts: Counter[str] = Counter()
        self.trace: list[str] | None = [] if trace else None
        self._mean_delay_s = self.draw.choice(MEAN_DELAYS_S)
        self._error: BaseException | None = None
        self._keys = itertools.count(1)
        self._hosts = itertools.count(1)

    # The run

    def run_script(self, script: Coroutine[Any, Any, None]) -> None:
        """Runs the operator's script beside a client. Raises Violation, or any error of the product."""

        def operate(_arguments: object) -> None:
            loop = EventLoop()
            loop.create_task(self._send_calls())
            loop.run_until_complete(script)

        desk = kernel.Machine("desk", "10.0.1.1", disk="")
        desk.boot = Boot(desk)
        self._operator = kernel.Process(desk.boot, operate, ("operator",), {})
        KERNEL.on_crash = lambda _process, _traceback: self.fail(sys.exception())
        KERNEL.after(SCRIPT_MAX_S, self.fail, Violation("liveness", "the operator does not finish"))
        NETWORK.run_timers()
        KERNEL.run_until_exit(self._operator)
        if self._error:
            raise self._error

    def fail(self, error: BaseException) -> None:
        self._error = self._error or error
        KERNEL.after(0, self._operator.end, 1)

    def on_loop_error(self, _loop: object, report: dict[str, Any]) -> None:
        """A callback that raises is a violation. A future that nobody has awaited is none."""
        if "exception" in report and "future" not in report:
            self.fail(report["exception"])

    def note(self, who: object, what: str, detail: object = "") -> None:
        self.counts[what] += 1
        if self.trace is not None:
            self.trace.append(f"{KERNEL.now:.6f} {who} {what} {detail}")

    def on_exit(self, machine: Machine, error: BaseException) -> None:
        self.note(machine, f"exit with {type(error).__name__}", error)
        is_excused = self.has_lost_majority and isinstance(error, InvariantBroken)
        if not is_excused and not isinstance(error, machine.may_exit):
            self.fail(Violation("exit", f"{machine} stopped: {error!r}"))

    # Machines

    def new_ip(self) -> str:
        return f"10.0.0.{next(self._hosts)}"

    def new_machine(self, name: str = "", ip: str = "", expect: int = 0) -> Machine:
        """A machine that is neither started nor in service."""
        machine = Machine(self, name or f"s{len(self.all_machines) + 1}", ip or self.new_ip(), expect)
        self.all_machines.append(machine)
        self.partitions.update()
        NETWORK.delays_s[machine] = self._mean_delay_s * self.draw.expovariate(1.0)
        return machine

    def leader(self) -> Machine | None:
        leaders = [it for it in self.machines if it.replica and it.replica.status().is_leader]
        return max(leaders, key=lambda it: it.replica.status().term, default=None)

    def config(self) -> Config:
        """The leader's configuration if it is committed, and otherwise an empty one."""
        status = leader.replica._driver.node.status() if (leader := self.leader()) else None
        return status.config if status and status.config_committed else Config()

    # Waiting

    async def until(self, holds: Callable[[], object], what: str, within_s: float = SETTLE_S) -> None:
        end_s = KERNEL.now + within_s
        while not holds():
            if KERNEL.now > end_s:
                raise Violation("liveness", f"not within {within_s} s: {what}. {self._describe()}")
            await asyncio.sleep(POLL_S)

    def _describe(self) -> str:
        config = self.config()
        return "; ".join(
            f"{it} {it.id[:4]}: {config.get(it.id)}, {it.replica.status() if it.replica else 'down'}"
            for it in self.machines
        )

    async def settle(self) -> None:
        """Waits until all machines in service vote, and have applied the same log."""
        await self.until(self._is_settled, "all machines in service vote, and have the log")
        states = {b"".join(encode(it.replica.view())) for it in self.machines}
        if len(states) > 1:
            raise Violation("agreement", f"the servers have {len(states)} different states")

    def _is_settled(self) -> bool:
        replicas = [it.replica for it in self.machines]
        if not all(replicas) or not (leader := self.leader()):
            return False
        end = leader.replica.status().last_index
        return (
            {it.id for it in self.machines} <= self.config().voters
            and all(self.config().get(it.id).address == it.address for it in self.machines)
            and all(it.status().leader_id == leader.id and it.view().index == end for it in replicas)
        )

    # Clients

    async def call(self, machine: Machine, work: Callable[[Process], Coroutine[Any, Any, Any]]) -> bool:
        """Runs `work` in the machine's process, and returns whether it succeeded."""
        process = machine.process
        if process is None or process.replica is None:
            return False
        call = process.begin(work(process))
        await self.until(lambda: call.done() or machine.process is not process, f"{machine} answers")
        if not call.done() or call.cancelled():
            return False
        if call.exception() and not isinstance(call.exception(), WeftError):
            raise call.exception()
        return not call.exception()

    async def write(self, among: list[Machine] | None = None) -> None:
        """Returns once a write has been acknowledged."""
        for _ in range(12):
            if await self.call(self.draw.choice(among or self.machines), self.try_write):
                return
            await asyncio.sleep(1)
        raise Violation("liveness", f"no write succeeds. {self._describe()}")

    async def _send_calls(self) -> None:
        """Calls any server that runs, also one that is out of service."""
        while True:
            await asyncio.sleep(self.draw.expovariate(1.5))
            if running := [it.process for it in self.all_machines if it.replica]:
                process = self.draw.choice(running)
                work = self.try_write if self.draw.random() < 0.5 else self._read
                process.begin(work(process)).add_done_callback(self._on_call_done)

    def _on_call_done(self, call: Future[None]) -> None:
        if not call.cancelled() and (error := call.exception()) and not isinstance(error, WeftError):
            self.fail(error)

    async def try_write(self, process: Process) -> None:
        key = f"k{next(self._keys)}"
        await process.writer.propose(lambda stamp: set_kv(stamp, key, b""))
        self.note(process.machine, "write", key)
        self.acknowledged.append(key)

    async def _read(self, process: Process) -> None:
        before = self.acknowledged
        count = len(before)
        await process.replica.read_index(consistent=self.draw.random() < 0.5)
        self.note(process.machine, "read")
        if before is self.acknowledged and not self.has_lost_majority:
            _check_holds(process.machine, process.replica, before[:count])

    def check_all_writes(self) -> None:
        for machine in self.machines:
            _check_holds(machine, machine.replica, self.acknowledged)

    def forget_lost_writes(self) -> None:
        """Ends `has_lost_majority`. What the cluster has now must stay."""
        table = self.leader().replica.view()[KV]
        self.acknowledged = [key for key in self.acknowledged if table.get((key,))]
        self.has_lost_majority = False


def _check_holds(machine: Machine, replica: Replica, keys: list[str]) -> None:
    table = replica.view()[KV]
    if lost := [key for key in keys if table.get((key,)) is None]:
        raise Violation("durability", f"{machine} lacks the acknowledged writes {lost}")
