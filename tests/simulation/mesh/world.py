"""All that a step can see and change: machines, clusters, faults under way, and the judges."""

import itertools
import random
import re
from collections import defaultdict
from collections.abc import Callable, Iterator
from itertools import takewhile
from pathlib import Path
from typing import Any

from ..system import processes, product
from ..system.kernel import FILES_LIMIT, KERNEL, Process, sleep, wait
from .application import Application, Call, Instance
from .cluster import EDGES, Cluster
from .contact import Contact
from .hosts import Host, Unit
from .journal import Journal
from .promises import Promises
from .writes import Counter

PROTOCOL = '{"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}'
FAILURES_MAX = 3
# EMFILE, ENOSPC, and the loops of a server that exits because it cannot write its log.
EXPECTED_ERRORS = ("Errno 24", "Errno 28", "this server has stopped: [Errno 30]")
MAY_BE_REFUSED = (
    *("weft server", "weft agent"),  # a clone
    "weft operator raft",  # a removal that would cost the quorum
    *("weft canary abort", "weft canary promote", "weft canary rollback"),  # it has ended meanwhile
)


class World:
    def __init__(self, disks: Path, journal: Journal) -> None:
        self.journal = journal
        self.say = journal.say
        self.clusters: list[Cluster] = []
        self.counters: dict[Cluster, Counter] = {}
        self.promises = Promises(self)
        self.contact = Contact(self)
        self.application = Application(self._on_call, self.check)
        self.violation: tuple[str, str] | None = None  # the invariant, and what was seen
        self.wrong_calls: list[Call] = []  # whose result the intentions do not ask for, excused or not
        self.last_right_calls: dict[tuple[object, str], float] = {}  # by caller and service, when it began
        self.is_calm = True  # no fault has struck since the mesh last healed
        self.notes: dict[str, Any] = {}  # what one step leaves for later ones, such as a backup
        # Steps add to these: what the operator does before the mesh must heal, and what must hold by then.
        self.chores: list[Callable[[], None]] = []
        self.routines: list[Callable[[], None]] = []  # chores that return each time, after the others
        self.healing_checks: list[Callable[[Cluster], Iterator[str]]] = []
        self.before_restore: list[Callable[[], None]] = []  # each forgets what a restore may undo
        self.before_new_servers: list[Callable[[], None]] = []  # and what only one into new servers may
        self.style = 0.0  # the share of the instances that `weft run` starts
        self.steps = 0
        self.director: Process  # it takes the steps
        self._mends: list[Callable[[], None]] = []
        self._disks = disks
        self._numbers: dict[str, Iterator[int]] = defaultdict(lambda: itertools.count(1))
        processes.PROGRAMS["application"] = self.application.main
        self._failures: dict[str, list[str]] = defaultdict(list)  # of each command, in a calm mesh
        self._worked = set[str]()
        journal.on_command = self._on_command
        product.log_readers += (journal.log, self._on_log)

    @property
    def cluster(self) -> Cluster:
        """The first one. Only peering adds another."""
        return self.clusters[0]

    @property
    def callers_of_peers(self) -> list[Instance]:
        return [it for cluster in self.clusters[1:] for it in cluster.instances]

    def build(self, draw: random.Random) -> None:
        """The smallest layouts are as likely as the usual ones."""
        self.clusters.append(cluster := Cluster(self, "dc1"))
        cluster.found(servers=draw.choice((1, 3, 3, 3, 3, 5)), agents=draw.choice((1, 2, 2, 3)))
        cluster.servers[0].host.write_and_tell("http.json", PROTOCOL)
        cluster.insist("weft config write http.json")
        for caller, called in EDGES:
            cluster.insist(f"weft intention create {caller} {called} --replace")
            self.promises.is_allowed[cluster, caller, called] = True
        self.style = draw.random()
        hosts = [unit.host for unit in cluster.agents * 3 + cluster.servers[:1]]
        for service in ("stock", "orders", "orders", "web"):
            cluster.deploy(draw.choice(hosts), service)
        self.start_counting(cluster, draw)

    def start_counting(self, cluster: Cluster, draw: random.Random) -> None:
        self.counters[cluster] = counter = Counter(cluster)
        for name, work in (("writer", counter.keep_writing), ("watcher", counter.keep_watching)):
            processes.PROGRAMS[program := f"{name}-{cluster.name}"] = lambda _, work=work: work()
            for unit in (draw.choice(cluster.agents), draw.choice(cluster.nodes)):
                self.start_unit(unit.host, name, program)

    def new_name(self, prefix: str) -> str:
        return f"{prefix}{next(self._numbers[prefix])}"

    def new_ip(self) -> str:
        return self.new_name("10.0.0.")

    def new_host(self, prefix: str, *, name: str = "", ip: str = "") -> Host:
        return Host(name or self.new_name(prefix), ip or self.new_ip(), self._disks, self.journal)

    def start_unit(
        self, host: Host, name: str, command: str, files_limit: tuple[int, int] = FILES_LIMIT
    ) -> Unit:
        unit = Unit(host, name, command, files_limit=files_limit, on_failure=self._on_unit_fails)
        host.units.append(unit)
        unit.start()
        return unit

    def spawn(self, host: Host, name: str, work: Callable[[], object]) -> Process:
        return Process(host.boot, lambda _: work() and 0, [name], {})

    # --- faults ---

    def strike(self, for_s: float, mend: Callable[[], None]) -> None:
        """Notes a fault that has begun. `mend` ends it, after `for_s` or when the mesh must heal."""

        def end() -> None:
            sleep(for_s)
            if mend in self._mends:
                self._mends.remove(mend)
                mend()

        self.is_calm = False
        self._mends.append(mend)
        self.spawn(self.director.machine, "fault", end)

    @property
    def has_faults(self) -> bool:
        return bool(self._mends)

    def mend_faults(self) -> None:
        while self._mends:
            self._mends.pop(0)()
        while self.chores:
            self.chores.pop(0)()
        for routine in self.routines:
            routine()

    def on_healed(self) -> None:
        self.is_calm = True
        self.promises.on_healed()
        self.contact.on_healed()
        for cluster in self.clusters:
            cluster.rights.on_healed()
        for counter in self.counters.values():
            counter.on_healed()
        product.collect_garbage()

    # --- judging ---

    def check(self, holds: object, invariant: str, text: str) -> None:
        """Ends the run unless `holds`."""
        if not holds and self.violation is None:
            self.violation = invariant, text
            self.say(f"# BROKEN, {invariant}: {text}")
            self.director.end(1)
            if KERNEL.thread:
                wait()

    def require(
        self, condition: Callable[[], object], what: str, within_s: float = 60.0, every_s: float = 0.5
    ) -> None:
        self.check(
            self.wait_until(condition, within_s, every_s), "healing", f"not within {within_s:g} s: {what}"
        )

    def wait_until(self, condition: Callable[[], object], within_s: float, every_s: float = 0.5) -> bool:
        ends = KERNEL.now + within_s
        while not condition():
            if KERNEL.now > ends:
                return False
            sleep(every_s)
        return True

    def _on_call(self, call: Call) -> None:
        caller = call.caller
        self.promises.on_call(call)
        is_allowed = self.promises.is_allowed.get((caller.cluster, caller.service, call.service))
        is_served = bool(caller.cluster.instances_behind(call.service))
        is_wrong = call.status != 200 and is_served if is_allowed else is_allowed is False and call.reached
        if is_wrong and caller in caller.cluster.instances:
            self.wrong_calls.append(call)
        else:
            self.last_right_calls[caller, call.service] = call.began

    def _on_command(self, command: Process) -> None:
        name = " ".join(takewhile(re.compile("[a-z][a-z-]*").fullmatch, command.words[:3]))
        if not command.exit_code:
            self._worked.add(name)
        elif self.is_calm and name not in MAY_BE_REFUSED:
            self._failures[name].append(command.errors.strip())

    def check_commands(self) -> None:
        """The invariant `commands`. A step would pass even if its command never worked."""
        for name, failures in self._failures.items():
            if len(failures) >= FAILURES_MAX and name not in self._worked:
                self.check(False, "commands", f"`{name}` never works, even without a fault: {failures[-1]}")

    def _on_log(self, process: Process, _level: str, event: dict[str, Any]) -> None:
        if trace := event.get("exception"):
            self.on_crash(process, f"{event['event']}\n{trace}")

    def on_crash(self, process: Process, trace: str) -> None:
        """The invariant `crashes`: no exception surprises the code, but for those in EXPECTED_ERRORS."""
        self.check(any(error in trace for error in EXPECTED_ERRORS), "crashes", f"{process}: {trace}")

    def _on_unit_fails(self, unit: Unit) -> None:
        if any(cluster.rights.excuses(unit) for cluster in self.clusters):
            return
        process = unit.process
        said = process.errors.strip()
        self.check(unit.may_fail or not self.is_calm, "crashes", f"{unit} exits without a fault: {said}")
