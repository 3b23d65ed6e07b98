"""Liveness while a fault lasts: writes must go on, without needless elections.

The nemesis mixes faults and checks safety. A trial has one fault and a calm network, so that it can demand
progress, and count elections.
"""

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING

from . import model
from .invariants import Violation
from .network import Weather, between

if TYPE_CHECKING:
    from .server import Server
    from .simulated_cluster import SimulatedCluster

# In election timeouts. With the product's 0.6 s, a new leader takes writes within 5.4 s.
HAND_OVER, WATCHED = 9, 20


class Trial:
    def __init__(self, cluster: SimulatedCluster, draw: Random) -> None:
        self.draw = draw
        self._cluster = cluster
        self._election_us = cluster.options.election_us
        self.voters = [cluster.servers[name] for name in sorted(cluster.operator.goal)]
        cluster.network.weather = Weather()
        self.wait(3)
        cluster.scheduler.run_until(cluster.scheduler.now_us + Weather().straggle_us_max)  # old messages
        self.wait(3)
        self._terms_before = self._term()
        self.leader = self.current_leader()
        self.followers = [it for it in self.voters if it is not self.leader]
        draw.shuffle(self.followers)
        self.spare = (len(self.voters) - 1) // 2  # how many servers the cluster can do without

    def _term(self) -> int:
        return max(it.current.term for it in self.voters if it.node)

    def current_leader(self) -> Server:
        leaders = [it for it in self.voters if it.is_leader]
        if not leaders:
            raise Violation("liveness", "there is no leader")
        return max(leaders, key=lambda it: it.current.term)

    def slow_down(self, servers: list[Server], timeouts: float) -> None:
        for server in servers:
            server.stall_us = int(timeouts * self._election_us)

    def cut(self, from_: list[Server], to: list[Server]) -> None:
        self._cluster.network.cut(between([it.name for it in from_], [it.name for it in to]))

    def wait(self, timeouts: float, *, writes: bool = False) -> None:
        scheduler, client = self._cluster.scheduler, self._cluster.clients["c1"]
        end_us = scheduler.now_us + int(timeouts * self._election_us)
        while scheduler.now_us < end_us:
            if writes and client.idle:
                client.once("k1", model.PUT)
            scheduler.run_until(min(end_us, scheduler.now_us + self._election_us // 2))

    def expect_new_leader(self, unfit: list[Server], within: float = HAND_OVER) -> None:
        self.wait(within, writes=self.draw.random() < 0.5)
        if (leader := self.current_leader()) in unfit:
            raise Violation("liveness", f"{leader.name} still leads after {within} election timeouts")

    def expect_writes(self, elections_max: int) -> None:
        client = self._cluster.clients["c1"]
        answered = client.answered
        self.wait(WATCHED, writes=True)
        if client.answered == answered:
            raise Violation("liveness", "no write succeeded")
        self.expect_elections(elections_max)

    def expect_elections(self, count_max: int) -> None:
        if (count := self._term() - self._terms_before) > count_max:
            raise Violation("stability", f"{count} elections, and {count_max} would do")

    def expect_known_as_sick(self, sick: list[Server]) -> None:
        for peer in self.current_leader().current.status().peers:
            if peer.heard_ticks_ago > self._cluster.options.election_ticks:
                raise Violation("liveness", f"{peer.id} passes for dead")
            if peer.has_sick_disk != (self._cluster.servers[peer.id] in sick):
                raise Violation("liveness", f"the leader misjudges the disk of {peer.id}")

    def expect_quiet_recovery(self) -> None:
        self._terms_before = self._term()
        for server in self.voters:
            server.heal()
        self.wait(WATCHED, writes=True)
        self.expect_elections(0)
        self.expect_known_as_sick([])


def _stall(trial: Trial, sick: list[Server]) -> None:
    if trial.draw.random() < 0.6:
        for server in sick:
            server.disk_hangs = True
    else:
        trial.slow_down(sick, 3)


def stalled_leader(trial: Trial) -> None:
    """With five servers, a follower's disk stalls too."""
    sick = [trial.leader, *trial.followers][: max(1, trial.spare)]
    _stall(trial, sick)
    if trial.spare:
        trial.expect_new_leader(sick)
        trial.expect_writes(elections_max=1)
        trial.expect_known_as_sick(sick)
    else:  # no majority could do without it
        trial.wait(WATCHED, writes=True)
        trial.expect_elections(0)
    trial.expect_quiet_recovery()


def stalled_followers(trial: Trial) -> None:
    sick = trial.followers[: trial.spare]
    _stall(trial, sick)
    trial.expect_writes(elections_max=0)
    trial.expect_known_as_sick(sick)
    trial.expect_quiet_recovery()


def leader_dies_beside_stalled_follower(trial: Trial) -> None:
    sick = trial.followers[: max(0, trial.spare - 1)]
    _stall(trial, sick)
    trial.wait(HAND_OVER)
    if trial.spare:
        trial.leader.crash()
        trial.expect_new_leader(sick)
        trial.expect_writes(elections_max=3)


def shared_disk_hangs(trial: Trial) -> None:
    for server in trial.voters:
        server.disk_hangs = True
    trial.wait(WATCHED, writes=trial.draw.random() < 0.5)
    trial.expect_elections(0)
    trial.expect_quiet_recovery()


def all_disks_slow(trial: Trial) -> None:
    """A write takes longer than an election timeout. Even so, a dead leader must be replaced."""
    trial.slow_down(trial.voters, 1.5)  # any slower, and a client would give up before its answer
    trial.expect_writes(elections_max=0)
    if trial.spare:
        trial.leader.crash()
        trial.wait(3 * WATCHED)
        trial.expect_writes(elections_max=3)


def one_way_leader(trial: Trial) -> None:
    """The leader is heard but hears nobody, or the other way round."""
    if trial.spare:
        sides = [[trial.leader], trial.followers]
        trial.draw.shuffle(sides)
        trial.cut(*sides)
        trial.expect_new_leader([trial.leader], within=WATCHED)
        trial.expect_writes(elections_max=4)


TRIALS: tuple[Callable[[Trial], None], ...] = (
    *(stalled_leader, stalled_leader, stalled_followers, leader_dies_beside_stalled_follower),
    *(shared_disk_hangs, all_disks_slow, one_way_leader),
)
