"""Servers whose clocks disagree: the majority's time counts, on Raft and with etcd."""

import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from registry.catalog.tables.intentions import set_intention
from registry.replica import clock_poller, clocks
from registry.replica.clocks import ClusterClock, Servers
from registry.replica.etcd import limits as etcd_limits
from registry.replica.etcd.engine import open_etcd
from registry.replica.writer import Writer
from tests.support.control_plane.catalog import intention, stamp
from tests.support.control_plane.cluster import running_cluster
from tests.support.faults.clocks import DAY_S, MovedClock
from tests.support.other_programs.etcd import running_etcd
from tests.support.waiting import until

RIGHT = MovedClock()
ENGINES = ["raft", pytest.param("etcd", marks=[pytest.mark.peer("etcd"), pytest.mark.peer("etcdctl")])]


@pytest.fixture(autouse=True)
def _at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clocks, "OUTVOTED_FOR_S", 0.0)
    monkeypatch.setattr(clock_poller, "READ_INTERVAL_S", 0.0)
    monkeypatch.setattr(etcd_limits, "RENEW_INTERVAL_S", 0.1)


@pytest.mark.parametrize(
    ("own", "others", "leader", "goes_by", "successors"),
    [
        (9, {"b": 0, "c": 0}, "a", 0, ["b", "c"]),
        (-9, {"b": 0, "c": 0}, "b", 0, ["b", "c"]),
        (0, {"b": 9, "c": 0}, "b", 0, []),
        (9, {"b": 0}, "a", 9, []),  # of two, the leader stays
        (0, {"b": 9}, "b", 9, []),
        (9, {"b": 0, "c": None}, "a", 9, []),  # c is of an older version
        (9, {"b": None, "c": None}, "b", 9, []),
        (9, {"b": 0, "c": 5}, "a", 9, []),
        (9, {"b": 9, "c": 0, "d": 0}, "a", 9, []),
        (9, {"b": 9, "c": 0, "d": 0, "e": 0}, "b", 0, ["c", "d", "e"]),
    ],
)
def test_cluster_clock_follows_majority(
    own: int, others: dict, leader: str, goes_by: int, successors: list[str]
) -> None:
    """In days ahead."""
    clock = ClusterClock(MovedClock(own * DAY_S), lambda: Servers("a", leader, ["a", *others], others))
    for server_id, days in others.items():
        if days is not None:
            clock.record_reading(server_id, int((RIGHT.wall() + days * DAY_S) * 1000))
    assert round((clock.wall() - RIGHT.wall()) / DAY_S) == goes_by
    assert clock.preferred_leaders() == successors


@pytest.mark.parametrize(("present", "goes_by"), [((), 0), (("b",), 9)])
def test_offline_servers_clock_readings_are_used_only_if_online_servers_disagree(
    present: tuple[str, ...], goes_by: int
) -> None:
    clock = ClusterClock(RIGHT, lambda: Servers("a", "a", "abc", present))
    for server_id in "bc":
        clock.record_reading(server_id, int((RIGHT.wall() + 9 * DAY_S) * 1000))
    assert round((clock.wall() - RIGHT.wall()) / DAY_S) == goes_by


@pytest.fixture(params=ENGINES)
async def logs(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[list[Any]]:
    """Three servers that know each other's time, the leader first."""
    async with AsyncExitStack() as stack:
        if request.param == "raft":
            found = (await stack.enter_async_context(running_cluster(3))).servers
            for it in found:
                it.clock.machine = MovedClock()
        else:
            url, found = stack.enter_context(running_etcd(tmp_path)).url("weft"), []
            for number in range(3):
                found.append(await open_etcd(url, address=f"10.0.0.{number}:8300", clock=MovedClock()))
                stack.push_async_callback(found[-1].close)
        pairs = [(one, other) for one in found for other in found if one is not other]
        await until(lambda: all(a.clock.has_reading(b.server_id) for a, b in pairs), "all know all clocks")
        yield sorted(found, key=lambda it: not it.status().is_leader)


async def write(log: Any) -> float:
    """How many days the log is ahead afterwards."""
    await Writer(log, log.clock, os.urandom).propose(lambda at: set_intention(at, intention("a", "b")))
    return round((log.view().time_ms / 1000 - RIGHT.wall()) / DAY_S)


@pytest.mark.invariant("clocks")
@pytest.mark.parametrize("days", [200, -4])
async def test_leader_with_skewed_clock_steps_down_and_writes_correct_time(logs: list, days: int) -> None:
    leader, *others = logs
    leader.clock.machine.ahead_s = days * DAY_S
    assert await write(leader) == 0
    await until(lambda: any(it.status().is_leader for it in others), "another server leads")
    assert await write(leader) == 0
    assert round(leader.status().clock_skew_s / DAY_S) == days
    assert [it.status().clock_skew_s for it in others] == [0, 0]


async def test_follower_with_skewed_clock_yields_leadership(logs: list) -> None:
    leader, wrong, right = logs
    wrong.clock.machine.ahead_s = 200 * DAY_S
    assert await write(wrong) == 0
    await leader.close()
    await until(lambda: right.status().is_leader, "the server with the right clock leads")
    assert await write(wrong) == 0


async def test_leader_corrects_future_timestamp_from_old_version_follower() -> None:
    async with running_cluster(3) as cluster:
        leader = await cluster.leader()
        follower = next(it for it in cluster.servers if it is not leader)
        await follower.propose(set_intention(stamp(int(RIGHT.wall() + DAY_S) * 1000), intention("a", "b")))
        assert follower.view().time_ms <= RIGHT.wall() * 1000


@pytest.mark.invariant("clocks")
async def test_leader_learns_follower_clocks_without_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clock_poller.ClockPoller, "_due_servers", lambda _: [])
    async with running_cluster(3) as cluster:
        leader = await cluster.leader()
        for server in cluster.servers:
            await write(server)
        leader.clock.machine = MovedClock(4 * DAY_S)
        assert await write(leader) == 0
