"""What operators, their scripts and their hypervisors do to servers. None of it should need a repair.

An operation that is marked `beside_faults` also runs while servers crash, pause and lose their network. The
others need a calm cluster to say what must happen.
"""

import asyncio
import signal
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from registry.catalog.tables.autopilot import AutopilotConfig, configure_autopilot
from registry.cluster.errors import BootstrapFailed, Removed
from registry.replica.errors import Diverged, Twin
from weft.kernel.errors import ConfigError

from ..invariants import Violation
from .machine import Image, Machine
from .site import Site

Operation = Callable[["Operator"], Coroutine[Any, Any, None]]
OPERATIONS: dict[str, Operation] = {}
BESIDE_FAULTS: set[str] = set()
FAULTS_S = 50


def operation(*, beside_faults: bool = False) -> Callable[[Operation], Operation]:
    def add(script: Operation) -> Operation:
        OPERATIONS[script.__name__] = script
        if beside_faults:
            BESIDE_FAULTS.add(script.__name__)
        return script

    return add


class Operator:
    """The steps that operations share."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.draw = site.draw
        self.busy: set[Machine] = set()  # an operation controls these, so faults leave them alone
        self._images: dict[Machine, list[Image]] = {}
        self._has_faults = False

    async def run(self, names: list[str]) -> None:
        site = self.site
        await self._found(self.draw.choice((3, 3, 5)))
        for name in names:
            self._back_up()
            await site.write()
            site.note("operator", name)
            self._has_faults = name in BESIDE_FAULTS and self.draw.random() < 0.6
            faults = asyncio.ensure_future(self._cause_faults())
            await OPERATIONS[name](self)
            self._has_faults = False
            await faults
            await site.settle()
            await self._remove_dead_voters()
            self.busy.clear()
            for machine in site.machines:
                machine.may_exit = ()
        await site.write()
        await site.settle()
        site.check_all_writes()

    async def _found(self, count: int) -> None:
        site = self.site
        is_together = self.draw.random() < 0.5
        for number in range(count):
            machine = site.new_machine(expect=count if is_together else int(number == 0))
            site.machines.append(machine)
        for machine in site.machines:
            machine.start()
            if not is_together and machine.expect:
                await site.until(site.leader, "the first server leads")
                await site.write([machine])
                self._back_up()  # as a cluster of one
        await site.settle()

    async def _remove_dead_voters(self) -> None:
        """Lets the next operation count on all voters. Autopilot would take half a minute."""
        for machine in self.site.all_machines:
            is_copy = any(machine.id == it.id for it in self.site.machines)
            if machine.id in self.site.config().voters and not is_copy:
                await self.remove_peer(machine)
        await self.site.settle()

    def _back_up(self) -> None:
        for machine in self.site.machines:
            if machine.id:
                self._images.setdefault(machine, []).append(machine.image.copy(self.draw))

    def restore(self, machine: Machine, *, newest: bool = False) -> None:
        """Switches the machine off, and gives it an older copy of its disk."""
        machine.power_off()
        images = self._images[machine]
        machine.image = (images[-1] if newest else self.draw.choice(images)).copy(self.draw)

    async def _cause_faults(self) -> None:
        """Faults end in time, because each new leader makes a learner wait for its vote again."""
        end_s = asyncio.get_running_loop().time() + FAULTS_S
        while self._has_faults and asyncio.get_running_loop().time() < end_s:
            await asyncio.sleep(self.draw.uniform(0, 6))
            free = [it for it in self.site.machines if it.process and it not in self.busy]
            if free and self._has_faults:
                leader = self.site.leader()
                await self._fault(
                    leader if leader in free and self.draw.random() < 0.5 else self.draw.choice(free)
                )

    async def _fault(self, machine: Machine) -> None:
        kind = self.draw.choice(("crash", "power cut", "pause", "partition"))
        self.site.note(machine, kind)
        process = machine.process
        match kind:
            case "crash":
                machine.kill()
            case "power cut":
                machine.power_off()
            case "pause":
                process.signal(signal.SIGSTOP)
            case "partition":
                cut = self.site.partitions.cut_off([machine])
        await asyncio.sleep(self.draw.uniform(0.1, 5))
        process.signal(signal.SIGCONT)
        if kind == "partition":
            self.site.partitions.reconnect(cut)
        if machine in self.site.machines and machine not in self.busy:
            machine.start()

    def take(self, *, follower: bool = False) -> Machine:
        leader = self.site.leader() if follower else None
        machine = self.draw.choice(
            [it for it in self.site.machines if it is not leader and it not in self.busy]
        )
        self.busy.add(machine)
        return machine

    def add(self, name: str = "", ip: str = "") -> Machine:
        machine = self.site.new_machine(name, ip)
        self.site.machines.append(machine)
        machine.start()
        return machine

    async def configure(self, settings: AutopilotConfig) -> None:
        build = partial(configure_autopilot, settings=settings)
        assert await self.site.call(self.site.leader(), lambda process: process.writer.propose(build))

    async def wait_for_vote(self, machine: Machine) -> None:
        await self.site.until(lambda: machine.id in self.site.config().voters, f"{machine} votes")

    async def retire(self, machine: Machine, *, cleanly: bool) -> None:
        self.site.machines.remove(machine)
        if cleanly:
            await machine.stop()
        machine.power_off()

    async def remove_peer(self, machine: Machine, asked: Machine | None = None) -> bool:
        """Returns whether the removal was acknowledged."""
        machine.may_exit = (Removed,)
        asked = asked or self.draw.choice(
            [it for it in self.site.machines if it.replica and it is not machine]
        )
        return await self.site.call(asked, lambda process: process.replica.membership.remove(machine.id))

    async def expect_exit(self, machine: Machine, *kinds: type[BaseException]) -> None:
        """Starts the machine, and demands that its server stops. It must do so at its next start too."""
        machine.may_exit = kinds
        count = len(machine.exits)
        machine.start()
        await self.site.until(lambda: len(machine.exits) >= count + 2, f"{machine} exits twice", 60)
        machine.power_off()

    async def replace_diverged(self, machines: list[Machine]) -> None:
        """Waits until each machine has the leader's log or has stopped. Empties the disks of the latter."""
        site = self.site

        def follows(machine: Machine) -> bool:
            leader = site.leader()
            return bool(leader and machine.replica) and machine.replica.view().index >= marked

        await asyncio.sleep(10)
        await site.until(lambda: site.config().voters, "a leader is elected")
        marked = site.leader().replica.status().last_index
        await site.until(
            lambda: all(it.image.has_diverged or follows(it) for it in site.machines), "all decide"
        )
        for machine in machines:
            if machine.image.has_diverged:
                await self.retire(machine, cleanly=False)
                self.add(machine.name, machine.ip)


@operation(beside_faults=True)
async def replace_one_by_one(operator: Operator) -> None:
    """Adds a server, waits for its vote, and at once ends an old one."""
    cleanly = operator.draw.random() < 0.5
    for old in operator.site.machines[: operator.draw.randint(1, 3)]:
        await operator.wait_for_vote(operator.add())
        await operator.retire(old, cleanly=cleanly)


@operation()
async def replace_without_waiting(operator: Operator) -> None:
    """The same without a stabilization time, and beside dead servers that nobody has removed."""
    site = operator.site
    quick = AutopilotConfig(server_stabilization_ms=1)
    await operator.configure(quick)
    olds = site.machines[:]
    for _ in range(len(olds) // 2):
        await operator.retire(olds.pop(), cleanly=False)
    await asyncio.sleep(2)
    for old in olds:
        await operator.wait_for_vote(operator.add())
        await operator.retire(old, cleanly=False)
    while len(site.machines) < 3:
        operator.add()
    await site.settle()
    await operator.configure(AutopilotConfig())


@operation(beside_faults=True)
async def replace_as_the_manual_says(operator: Operator) -> None:
    """The removed server runs on, or returns later."""
    old = operator.take()
    await operator.wait_for_vote(operator.add())
    if operator.draw.random() < 0.5:
        old.power_off()
        await asyncio.sleep(operator.draw.choice((0, 40)))
    while not await operator.remove_peer(old):  # noqa: ASYNC110 - it is refused while too many are down
        await asyncio.sleep(1)
    operator.site.machines.remove(old)
    await operator.expect_exit(old, Removed)


@operation()
async def add_all_then_stop_the_old(operator: Operator) -> None:
    site = operator.site
    olds = site.machines[:3]
    news = [operator.add() for _ in olds]
    await asyncio.sleep(8)
    if site.config().voters & {it.id for it in news}:
        raise Violation("stabilization", "a new server votes after 8 s")
    for new in news:
        await operator.wait_for_vote(new)
    stops = [operator.retire(old, cleanly=True) for old in olds]
    for stop in [asyncio.gather(*stops)] if operator.draw.random() < 0.5 else stops:
        await stop
    await site.write()


@operation()
async def add_all_then_kill_the_old(operator: Operator) -> None:
    olds = operator.site.machines[:3]
    for new in [operator.add() for _ in olds]:
        await operator.wait_for_vote(new)
    for old in olds:
        await operator.retire(old, cleanly=False)
        await asyncio.sleep(6)


@operation(beside_faults=True)
async def rebuild(operator: Operator) -> None:
    """A new machine takes the name of a dead one, and perhaps its address. Then the old one may return."""
    old = operator.take()
    await operator.retire(old, cleanly=operator.draw.random() < 0.5)
    keeps_address = operator.draw.random() < 0.5
    new = operator.add(old.name, old.ip if keeps_address else "")
    new.may_exit = (BootstrapFailed,)  # if the leader has not noticed the old one's end yet
    await operator.wait_for_vote(new)
    if not keeps_address:
        await operator.expect_exit(old, Removed)
        if operator.site.config().get(old.id):
            raise Violation("membership", f"{old} has joined, although its name is taken")


@operation()
async def rebuild_quickly(operator: Operator) -> None:
    """The dead server's name is free long before autopilot would drop it."""
    old = operator.take()
    await operator.retire(old, cleanly=True)
    new = operator.add(old.name)
    await operator.site.until(lambda: new.id in operator.site.config().voters, f"{new} votes", 27)


@operation(beside_faults=True)
async def be_away_for_long(operator: Operator) -> None:
    """A reboot or a partition outlasts autopilot's patience. A replacement may have joined meanwhile."""
    site = operator.site
    away = operator.take()
    if operator.draw.random() < 0.3:  # a learner is away
        away = operator.add()
        operator.busy.add(away)
        await site.until(lambda: away.replica and away.replica.status().leader, f"{away} has joined")
    cut = site.partitions.cut_off([away])
    if operator.draw.random() < 0.6:
        away.power_off()
    spare = operator.add() if len(site.machines) == 3 and operator.draw.random() < 0.7 else None
    await asyncio.sleep(operator.draw.uniform(33, 45))
    site.partitions.reconnect(cut)
    away.start()
    await site.settle()
    if len(site.machines) % 2 == 0:
        await operator.retire(spare or away, cleanly=True)


@operation()
async def remove_the_wrong_server(operator: Operator) -> None:
    site = operator.site
    dead = [operator.take() for _ in range(len(site.machines) // 2)]
    for machine in dead:
        await operator.retire(machine, cleanly=False)
    await asyncio.sleep(operator.draw.choice((0, 0.5, 2, 6)))
    wrong = operator.take()
    if await operator.remove_peer(wrong):
        await operator.retire(wrong, cleanly=False)
        dead.append(wrong)
    await site.write()
    for _ in dead:
        operator.add()


@operation()
async def remove_a_server_through_itself(operator: Operator) -> None:
    site = operator.site
    await operator.wait_for_vote(operator.add())
    old = site.leader() if operator.draw.random() < 0.7 else operator.take()
    if not await operator.remove_peer(old, asked=old):
        raise Violation("membership", f"{old} reports that its own removal has failed")
    await operator.retire(old, cleanly=True)


@operation()
async def stop_the_whole_cluster(operator: Operator) -> None:
    site = operator.site
    voters = site.config().voters
    for machine in site.machines:
        await machine.stop()
        await asyncio.sleep(operator.draw.uniform(0, 3))
        if len(voters) % 2 and site.config().voters not in (voters, frozenset()):
            raise Violation("membership", "the cluster has shrunk while it was stopped")
    for machine in site.machines:
        machine.start()


@operation()
async def move(operator: Operator) -> None:
    """Some or all machines return at new addresses, or at each other's."""
    site = operator.site
    count = operator.draw.choice((2, len(site.machines), len(site.machines)))
    moved = operator.draw.sample(site.machines, count)
    ips = [it.ip for it in moved[1:] + moved[:1]] if operator.draw.random() < 0.5 else None
    for machine in moved:
        machine.power_off()
    for machine, ip in zip(moved, ips or [site.new_ip() for _ in moved], strict=True):
        machine.ip = ip
    for machine in moved:
        await asyncio.sleep(operator.draw.uniform(0, 3))
        machine.start()


@operation()
async def start_a_clone(operator: Operator) -> None:
    """The clone may reach the other servers, but not the original, for a while."""
    site = operator.site
    original = operator.take()
    clone = site.new_machine(original.name)
    clone.image = original.image.copy(operator.draw)
    clone.may_exit = (Twin,)
    clone.start()
    if operator.draw.random() < 0.5:
        cut = site.partitions.cut_off([clone], [original])
        await asyncio.sleep(8)
        if not await site.call(original, site.try_write):
            raise Violation("liveness", f"{original} is cut off by its clone")
        site.partitions.reconnect(cut)
    await operator.expect_exit(clone, Twin)
    await site.write([original])


@operation()
async def return_after_the_clone_took_over(operator: Operator) -> None:
    site = operator.site
    original = operator.take()
    await operator.retire(original, cleanly=operator.draw.random() < 0.5)
    clone = site.new_machine(original.name)
    clone.image = original.image.copy(operator.draw)
    site.machines.append(clone)
    clone.start()
    await site.settle()
    await operator.expect_exit(original, Twin, ConfigError)


@operation()
async def restore_one(operator: Operator) -> None:
    """If the copy is from a cluster of one, that one is a majority: it leads, and then has to stop."""
    site = operator.site
    machine = operator.take()
    machine.power_off()
    await site.write()
    operator.restore(machine)
    site.has_lost_majority = was_alone = machine.expect == 1
    machine.may_exit = (Diverged,) if was_alone else ()
    machine.start()
    if was_alone:
        await operator.replace_diverged([machine])
        await site.settle()
        site.forget_lost_writes()


@operation()
async def restore_one_beside_lagging_servers(operator: Operator) -> None:
    """Only the leader and the restored server had the last writes, with as few others as a commit needs."""
    site = operator.site
    restored = operator.take(follower=True)
    lagging = [operator.take(follower=True) for _ in range(len(site.machines) // 2)]
    ahead = [it for it in site.machines if it not in lagging and it is not restored]
    for machine in lagging:
        machine.kill()
    await site.write(ahead)
    operator.restore(restored, newest=True)
    await asyncio.sleep(4)  # the leader steps down
    for machine in (restored, *lagging):
        machine.start()


@operation()
async def restore_a_majority(operator: Operator) -> None:
    """The others are away meanwhile, and the majority writes on."""
    site = operator.site
    back = [operator.take() for _ in range(len(site.config().voters) // 2 + 1)]
    away = [it for it in site.machines if it not in back]
    for _ in range(operator.draw.randint(1, 5)):
        await site.write()
    site.has_lost_majority = True
    cut = site.partitions.cut_off(away)
    for machine in site.machines:
        machine.may_exit = (Diverged,)
    for machine in back:
        operator.restore(machine, newest=True)
    for machine in away:
        if operator.draw.random() < 0.3:
            machine.kill()
    for machine in site.machines:
        machine.start()
    for _ in range(operator.draw.randint(1, 12)):
        await site.write(back)
    site.partitions.reconnect(cut)
    await operator.replace_diverged(site.machines[:])
    await site.settle()
    site.forget_lost_writes()
