"""From what servers hear to what the leader knows: lost reports, servers that go, leaders that change.

The last test simulates all of it, by seed.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, field

import pytest

from registry.liveness.detector import FailureDetector
from registry.liveness.leases import Lease, LeaseTable
from registry.liveness.limits import (
    AGENTS_PER_S,
    KEEPALIVE_S_MAX,
    KEEPALIVE_S_MIN,
    KEEPALIVES_PER_S_MAX,
    LEADER_GRACE_S,
    LOST_AFTER_S,
    REPLY_TIMEOUT_S,
    REPORT_BYTES_MAX,
    RESTART_S,
    STALE_S,
)
from weft.pb.agent.v1.agent_pb2 import Ending, Hello
from weft.pb.server.v1.server_pb2 import ReportAgentsRequest

SEEDS = range(40)
TOLD = Hello(address="10.0.0.1")


def lease_table(server: str = "s1", run: bytes = b"1") -> LeaseTable:
    return LeaseTable(server, run)


def test_first_report_is_full_and_later_ones_are_deltas() -> None:
    mine = lease_table()
    mine.grant("a", TOLD, 0)
    first = mine.build_report(1)
    mine.grant("b", TOLD, 1)
    second = mine.build_report(2)
    assert (first.whole, [it.node for it in first.heard]) == (True, ["a"])
    assert (second.whole, [it.node for it in second.heard]) == (False, ["b"])
    assert second.sequence == first.sequence + 1
    assert not mine.build_report(3).heard


def test_ended_lease_is_reported_with_time_since_last_renewal() -> None:
    mine = lease_table()
    lease = mine.grant("a", TOLD, 10)
    mine.renew(lease, 11)
    mine.build_report(11)
    mine.end(lease)
    (ended,) = mine.build_report(13.5).ended
    assert (ended.node, ended.silent_ms) == ("a", 2500)


def test_agent_reconnecting_between_reports_is_not_reported_as_disconnected() -> None:
    mine = lease_table()
    mine.build_report(0)
    mine.end(mine.grant("a", TOLD, 0))
    mine.grant("a", TOLD, 1)
    told = mine.build_report(2)
    assert ([it.node for it in told.heard], list(told.ended)) == (["a"], [])


def test_closing_superseded_stream_keeps_lease() -> None:
    mine = lease_table()
    first, second = mine.grant("a", TOLD, 0), mine.grant("a", TOLD, 1)
    assert (mine.renew(first, 2), mine.renew(second, 2)) == (False, True)
    mine.end(first)
    assert len(mine) == 1
    assert not mine.build_report(3).ended


def test_large_report_is_split_across_messages() -> None:
    mine = lease_table()
    told = Hello(address="10.0.0.1", meta={"rack": "7" * 500})
    for number in range(3 * REPORT_BYTES_MAX // 1000):
        mine.grant(f"a{number}", told, 0)
    judge, reports = FailureDetector(0, grace_s=0), 0
    while not reports or mine.has_more:
        report = mine.build_report(1)
        assert report.ByteSize() < 2 * REPORT_BYTES_MAX
        assert judge.apply_report(report, 1)
        reports += 1
    assert reports > 1
    assert all(judge.get_hello(f"a{number}") for number in range(len(mine)))


def test_keepalive_interval_grows_with_agent_count() -> None:
    mine = lease_table()
    assert mine.keepalive_s == KEEPALIVE_S_MIN
    for number in range(2 * KEEPALIVES_PER_S_MAX):
        mine.grant(str(number), TOLD, 0)
    assert mine.keepalive_s == 2.0
    for number in range(20 * KEEPALIVES_PER_S_MAX):
        mine.grant(str(number), TOLD, 0)
    assert mine.keepalive_s == KEEPALIVE_S_MAX


def test_agent_fails_over_before_leader_declares_it_lost() -> None:
    """An agent has found another server before the leader calls it lost, with a second to connect."""
    assert KEEPALIVE_S_MAX + REPLY_TIMEOUT_S + 1 < STALE_S + LOST_AFTER_S
    assert KEEPALIVE_S_MAX + REPLY_TIMEOUT_S + 1 < LEADER_GRACE_S


def judged(*reports: ReportAgentsRequest) -> FailureDetector:
    judge = FailureDetector(0, grace_s=0)
    assert all(judge.apply_report(report, 0) for report in reports)
    return judge


def test_sequence_gap_requires_full_report() -> None:
    mine = lease_table()
    mine.grant("a", TOLD, 0)
    judge = judged(mine.build_report(0))
    mine.grant("b", TOLD, 0)
    mine.build_report(1)  # lost
    assert not judge.apply_report(mine.build_report(2), 2)
    assert judge.get_hello("b") is None
    mine.request_full_report()
    assert judge.apply_report(mine.build_report(3), 3)
    assert judge.get_hello("b") == TOLD


def test_server_restart_drops_its_earlier_leases() -> None:
    mine = lease_table()
    mine.grant("a", TOLD, 0)
    judge = judged(mine.build_report(0))
    again = lease_table(run=b"2")
    assert judge.apply_report(again.build_report(1), 1)
    assert judge.get_hello("a") is None
    late = ReportAgentsRequest(server_id="s1", run_id=b"1", sequence=2)
    assert not judge.apply_report(late, 2)


def test_lease_on_any_server_keeps_agent_alive() -> None:
    one, other = lease_table("s1"), lease_table("s2")
    lease = one.grant("a", TOLD, 0)
    other.grant("a", TOLD, 0)
    judge = judged(one.build_report(0), other.build_report(0))
    one.end(lease)
    assert judge.apply_report(one.build_report(1), 1)
    assert judge.silence_s("a", 1) == 0


def test_agent_downtime_is_measured_from_last_keepalive() -> None:
    mine = lease_table()
    lease = mine.grant("a", TOLD, 0)
    judge = judged(mine.build_report(0))
    mine.end(lease)
    assert judge.apply_report(mine.build_report(3), 3)
    assert judge.silence_s("a", 3) == 3


def test_graceful_shutdown_gets_restart_grace_period() -> None:
    mine = lease_table()
    lease = mine.grant("a", TOLD, 0)
    judge = judged(mine.build_report(0))
    mine.end(lease, Ending())
    mine.end(lease)  # as its stream is over, too
    assert judge.apply_report(mine.build_report(3), 3)
    assert judge.silence_s("a", RESTART_S) < 1e-6
    assert judge.silence_s("a", RESTART_S + 2) == 2


@pytest.mark.parametrize("order", [1, -1])
def test_restart_grace_period_applies_right_after_server_switch(order: int) -> None:
    old, new = lease_table(), lease_table("s2")
    lease = old.grant("a", TOLD, 0)
    judge = judged(old.build_report(0))
    old.end(lease)
    new.end(new.grant("a", TOLD, 0), Ending())
    for it in (old, new)[::order]:
        assert judge.apply_report(it.build_report(1), 1)
    assert judge.silence_s("a", RESTART_S + 2) == 2


def test_agent_leases_on_unresponsive_server_stay_valid_until_timeout() -> None:
    mine = lease_table()
    mine.grant("a", TOLD, 0)
    judge = judged(mine.build_report(0))
    assert judge.drop_stale_servers(STALE_S) == []
    assert judge.silence_s("a", STALE_S) == 0
    assert judge.drop_stale_servers(STALE_S + 0.1) == ["s1"]
    assert judge.silence_s("a", STALE_S + 1.1 + 1 / AGENTS_PER_S) == pytest.approx(1.0)


@pytest.mark.invariant("liveness")
def test_new_leader_grants_full_grace_period() -> None:
    judge = FailureDetector(100)
    assert judge.silence_s("a", 100) < 1e-6
    assert judge.silence_s("a", 100 + LEADER_GRACE_S) < 1e-6
    assert judge.silence_s("a", 101 + LEADER_GRACE_S) == pytest.approx(1.0)


@pytest.mark.invariant("liveness")
def test_leader_grace_period_grows_with_agent_count() -> None:
    judge = FailureDetector(0)
    judge.extend_grace_period(10_000, 1)  # before the other servers have reported
    judge.extend_grace_period(3_000, 9)
    judge.extend_grace_period(9, 11)  # counted once
    ends = LEADER_GRACE_S + 3_000 / AGENTS_PER_S
    assert judge.silence_s("a", ends) < 1e-6
    assert judge.silence_s("a", ends + 2) == pytest.approx(2.0)


def test_grace_period_after_server_loss_grows_with_its_agent_count() -> None:
    mine = lease_table()
    for number in range(500):
        mine.grant(f"a{number}", TOLD, 0)
    judge = judged(mine.build_report(0))
    judge.drop_stale_servers(10)
    extra = 500 / AGENTS_PER_S
    assert judge.silence_s("a1", 10 + extra) < 1e-6
    assert judge.silence_s("a1", 12 + extra) == pytest.approx(2.0)


def test_newly_joined_agent_is_not_considered_unresponsive() -> None:
    judge = FailureDetector(0)
    assert judge.silence_s("new", 500) < 1e-6
    assert judge.silence_s("new", 503) == pytest.approx(3.0)


def test_failure_detector_forgets_removed_agents() -> None:
    judge = FailureDetector(0, grace_s=0)
    judge.silence_s("a", 1)
    judge.silence_s("b", 1)
    judge.retain_members({"a"})
    assert judge.silence_s("a", 5) == 4
    assert judge.silence_s("b", 5) < 1e-6


# Simulated: agents, servers that die or hang, reports that are lost, leaders that change


@dataclass
class LivenessSimulation:
    """Steps of 0.1 s. Agents behave as `agent.join.keepalive` does, in what counts here."""

    seed: int
    now: float = 0.0
    alive: set[str] = field(default_factory=lambda: {"s1", "s2", "s3"})
    hung: set[str] = field(default_factory=set)
    leader: str = "s1"

    def __post_init__(self) -> None:
        self.chance = random.Random(self.seed)
        self.rosters = {name: lease_table(name) for name in sorted(self.alive)}
        self.at: dict[str, tuple[str, Lease]] = {}
        self.speaks_at: dict[str, float] = {}
        self.away_until: dict[str, float] = {}
        self.dead: set[str] = set()
        self.judge = FailureDetector(0)
        self.agents = [f"a{number}" for number in range(30)]

    def works(self, server: str) -> bool:
        return server in self.alive and server not in self.hung

    def step(self) -> None:
        self.now += 0.1
        for name in self.agents:
            if name not in self.dead:
                self._live(name)
        if round(self.now * 10) % 5 == 0:
            self._report()

    def _live(self, name: str) -> None:
        held = self.at.get(name)
        if held is None:
            if self.now >= self.away_until.get(name, 0):
                self._connect(name)
            return
        server, lease = held
        if server not in self.alive:  # the connection breaks at once
            self._leave(name, 0.1 + self.chance.random() * 0.2)
        elif self.now >= self.speaks_at[name]:
            if server in self.hung:
                self._leave(name, REPLY_TIMEOUT_S)  # as long as it waits for the answer
            else:
                self.rosters[server].renew(lease, self.now)
                self.speaks_at[name] = self.now + self.rosters[server].keepalive_s

    def _leave(self, name: str, pause_s: float) -> None:
        del self.at[name]
        self.away_until[name] = self.now + pause_s

    def _connect(self, name: str) -> None:
        server = self.chance.choice(sorted(self.rosters))
        if self.works(server):
            self.at[name] = (server, self.rosters[server].grant(name, TOLD, self.now))
            self.speaks_at[name] = self.now + self.rosters[server].keepalive_s
        else:
            self.away_until[name] = self.now + 0.2 * self.chance.random()

    def _report(self) -> None:
        for name in sorted(self.alive - self.hung):
            mine = self.rosters[name]
            for lease in tuple(mine._leases.values()):
                if self.now - lease.renewed_at > lease.timeout_s:
                    mine.end(lease)
            lost = name != self.leader and self.chance.random() < 0.1
            if (
                not self.works(self.leader)
                or lost
                or not self.judge.apply_report(mine.build_report(self.now), self.now)
            ):
                mine.request_full_report()
        self.judge.drop_stale_servers(self.now)

    def elect(self) -> None:
        self.leader = self.chance.choice(sorted(self.alive - self.hung))
        self.judge = FailureDetector(self.now)
        for each in self.rosters.values():
            each.request_full_report()

    def silent(self) -> set[str]:
        return {name for name in self.agents if self.judge.silence_s(name, self.now) >= LOST_AFTER_S}

    def run(self, seconds: float, check: Callable[[], None]) -> None:
        end = self.now + seconds
        while self.now < end:
            self.step()
            check()


@pytest.mark.parametrize("seed", SEEDS)
def test_server_failures_never_cause_live_agents_to_be_marked_failed(seed: int) -> None:
    world = LivenessSimulation(seed)

    def nobody_else() -> None:
        assert world.silent() <= world.dead, f"seed {seed}, at {world.now:.1f} s"

    world.run(12, nobody_else)
    victim = world.chance.choice(sorted(world.alive))
    (world.alive.discard if world.chance.random() < 0.5 else world.hung.add)(victim)
    if victim == world.leader:
        world.run(1 + world.chance.random(), nobody_else)  # until there is another one
        world.elect()
    world.run(15, nobody_else)
    world.dead |= set(world.chance.sample(world.agents, 3))
    for name in world.dead:  # by kill -9: the connection ends
        if held := world.at.pop(name, None):
            world.rosters[held[0]].end(held[1])
    world.run(LOST_AFTER_S + LEADER_GRACE_S, nobody_else)
    assert world.silent() == world.dead, f"seed {seed}"
