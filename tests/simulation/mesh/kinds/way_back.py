"""A harmful release, while one machine is off, frozen or cut off: docs/design/way-back.md.

The step runs alone, so that it knows how callers would fare if the leader left the routing as it is.
"""

import math
import random
import signal
from functools import partial
from typing import NamedTuple

from ...system.kernel import KERNEL, Process, sleep
from ...system.network import NETWORK
from ..application import TIMEOUT_S, Flaw
from ..cluster import Cluster, NotPossible
from ..hosts import Host
from ..steps import operation
from ..trial import SERVICES
from ..world import World
from .experiments import set_flaw
from .releases import Release

WORSE_S = 20  # callers are worse off for no longer, or
WORSE_WITH_ELECTION_S = 40  # if a server is lost
SCENE_S = 55  # after the fault and the flaw
WINDOW_S = 5
CALLS_MIN = 25  # in a window
CHANCE = 0.3  # three standard deviations of their share of failures
OFF, FROZEN, CUT_OFF, WITHOUT_SERVERS, WITHOUT_CALLERS = FAULTS = (
    *("is off", "is frozen", "is cut off"),
    *("is cut off from the servers", "is cut off from the callers"),
)


class Layout(NamedTuple):
    service: str
    new_host: Host
    victim: Host
    is_old_broken: bool


def _draw_layout(cluster: Cluster, draw: random.Random) -> Layout:
    """Mostly, the victim has all of the old version, or it is a server and that version is broken.

    The fault spares the new version and a caller, or no routing would help. It also spares an only server.
    """
    service = draw.choice(SERVICES)
    hosts = [unit.host for unit in cluster.nodes]
    servers = [unit.host for unit in cluster.servers]
    old_hosts = {instance.host for instance in cluster.instances_of(service)}
    callers = {instance.host for instance in cluster.instances if service in instance.upstreams}
    is_old_broken = draw.random() < 0.04
    victim = draw.choice(servers if is_old_broken else hosts)
    is_telling = is_old_broken or old_hosts == {victim} or draw.random() < 0.02
    if not (is_telling and callers - {victim}) or servers == [victim]:
        raise NotPossible
    return Layout(service, draw.choice([host for host in hosts if host is not victim]), victim, is_old_broken)


class HarmfulRelease(Release):
    def __init__(self, world: World, draw: random.Random, layout: Layout) -> None:
        super().__init__(world, draw, [layout.service])
        self.shell = layout.new_host
        self.victim = layout.victim
        self.is_old_broken = layout.is_old_broken
        self.flaw = Flaw(draw.choice((500, 503, 404)), share=draw.choice((0.3, 0.4)))
        self.weight = 100  # of the new version
        self.struck = math.inf
        self.ends = math.inf
        self._servers = [unit.host for unit in self.cluster.servers]

    def on_switch(self) -> None:
        """The flaw shows before or after the fault, so that the fault meets each phase of the way back."""
        self.switched = KERNEL.now
        self.harms_until = math.inf
        flaw_s = self.draw.choice((2, 8, 20))
        fault_s = self.draw.uniform(0, flaw_s + 12)
        for instance in self.side("old") if self.is_old_broken else ():
            self.world.promises.strike(instance)
            set_flaw(self.world, instance, Flaw(500))
        self.beside(partial(_later, flaw_s, self._show_flaw))
        self.beside(partial(_later, fault_s, self._strike))
        self.ends = self.switched + max(flaw_s, fault_s) + SCENE_S

    def _show_flaw(self) -> None:
        set_flaw(self.world, self.new[0], self.flaw)

    def _strike(self) -> None:
        fault = self.draw.choice(FAULTS)
        victim = self.victim
        self.world.say(f"# {victim} {fault}")
        self.struck = KERNEL.now
        self.world.promises.strike(*self.cluster.instances)
        if fault == OFF:
            victim.switch_off()
            mend = victim.switch_on
        elif fault == FROZEN:
            processes = list(victim.boot.processes)
            _signal(processes, signal.SIGSTOP)
            mend = partial(_signal, processes, signal.SIGCONT)
        else:
            callers = [instance.host for instance in self.parties if instance.service != self.service]
            others = {
                CUT_OFF: [unit.host for unit in self.cluster.nodes],
                WITHOUT_SERVERS: self._servers,
                WITHOUT_CALLERS: [host for host in callers if host not in self._servers],
            }[fault]
            cuts = [
                pair for host in others if host is not victim for pair in ((host, victim), (victim, host))
            ]
            NETWORK.cuts.extend(cuts)
            mend = partial(_remove_cuts, cuts)
        self.world.strike(self.draw.choice((15, 200, 200, 200)), mend)

    def is_worse_off(self, since: float) -> bool:
        """Judges one window. Without a step, all calls to the old version or from the victim may fail."""
        calls = [call for call in self.calls(since) if since <= call.began < since + WINDOW_S]
        spared = sum(call.caller.host is not self.victim for call in calls)
        without_step = spared * self.weight / 100 * (1 - self.flaw.share)
        successes = sum(call.status == 200 for call in calls)
        # At a low weight, chance alone would excuse a total outage.
        return spared >= CALLS_MIN and successes < max(without_step - spared * CHANCE, without_step / 4)

    def judge_scene(self, command: Process) -> None:
        said_at = math.inf
        while KERNEL.now < self.ends:
            if command.exit_code is not None:
                said_at = min(said_at, KERNEL.now)
            sleep(0.5)
        command.signal(signal.SIGKILL)
        sleep(TIMEOUT_S)
        said = (command.output + command.errors).strip().splitlines()[-1]
        worse_s = longest_s = 0
        for second in range(round(self.switched), round(self.ends) - WINDOW_S):
            worse_s = worse_s + 1 if self.is_worse_off(second) else 0
            longest_s = max(longest_s, worse_s)
        self.world.say(f"# callers were worse off for {longest_s} s, and the operator was told: {said}")
        allowed_s = WORSE_WITH_ELECTION_S if self.victim in self._servers else WORSE_S
        self.check(longest_s <= allowed_s, f"callers were worse off for {longest_s} s: {said}")
        says_mended = "was undone" in said or ("rolled-back" in said and "a person must decide" not in said)
        if says_mended and self.struck < said_at - WINDOW_S:
            self.check(not self.is_worse_off(said_at - 2), f"callers are worse off, though: {said}")


def _later(seconds: float, event) -> None:
    sleep(seconds)
    event()


def _signal(processes: list[Process], number: int) -> None:
    for process in processes:
        process.signal(number)


def _remove_cuts(cuts: list[tuple[Host, Host]]) -> None:
    for pair in cuts:
        NETWORK.cuts.remove(pair)


@operation(weight=0.5)
def release_beside_lost_machine(world: World, draw: random.Random) -> None:
    if not world.is_calm or world.chores or len(world.clusters) > 1:
        raise NotPossible
    release = HarmfulRelease(world, draw, _draw_layout(world.cluster, draw))
    host = release.shell
    way = draw.choice(("watch", "watch", "subset", "version"))

    def procedure() -> None:
        release.wait_for_new_version()
        sleep(10)  # for a baseline
        if way == "watch":
            host.write_and_tell(f"{release.version}/entry.json", release.resolver("new"))
            flags = f"--watch 60s --accept drift{draw.choice(('', ' --strict'))}"
            command = host.begin(f"weft apply {release.version} {flags}")
            release.follow(command, r"Applied as change (\d+)")
        else:
            release.weight = draw.choice((30, 50, 90, 100))
            flags = f"--to new --steps {release.weight}"
            if way == "version":
                flags = (
                    f"--version {release.version} --steps {','.join(map(str, sorted({release.weight, 100})))}"
                )
            flags += " --interval 10m --max-error-rate 5% --max-4xx-rate 5% --no-compare"
            command = host.begin(f"weft canary start {release.service} {flags} --watch")
            release.follow(command, "(begins)")
        release.judge_scene(command)

    if way == "version":
        release.deploy()
    else:
        release.prepare()
    release.conduct(procedure)
    world.wait_until(lambda: not release.is_running, 300)
