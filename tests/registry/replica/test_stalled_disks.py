"""Servers whose disks hang, are slow or are full, on a virtual clock. The simulator tests the rules."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from registry.catalog.tables.autopilot import AUTOPILOT_DEFAULT
from registry.catalog.tables.intentions import set_intention
from registry.cluster.autopilot import health_report
from registry.cluster.servers import member_servers
from registry.errors import DiskFull, NotReady, OutcomeUnknown
from registry.raft.errors import ChangeRefused
from registry.raft.storage import NOT_READ_YET, Chunk
from registry.replica.chunk_reader import ChunkReader
from registry.replica.disk import DirectoryDisk, MemoryDisk
from registry.replica.disk_thread import InlineRunner
from registry.replica.replica import Replica
from registry.replica.wal import Wal, snapshot_name
from tests.support.control_plane.catalog import intention, stamp
from tests.support.control_plane.cluster import InProcess, running_cluster
from tests.support.waiting import until
from weft.kernel.troubles import Fault


class SickDisk:
    """Delays the results of a server's disk jobs."""

    def __init__(self, server: Replica, delay_s: float = 0.0, *, hangs: bool = False) -> None:
        self._delay_s, self._hangs = delay_s, hangs
        self._held: list[Callable[[], None]] = []
        self._submit = server._disk.submit
        server._disk.submit = self._delay

    def _delay(self, work: Any, done: Any) -> None:
        if self._hangs:
            self._held.append(lambda: self._submit(work, done))
        else:
            asyncio.get_running_loop().call_later(self._delay_s, self._submit, work, done)

    def heal(self) -> None:
        self._delay_s, self._hangs = 0.0, False
        while self._held:
            self._held.pop()()


@pytest.fixture
async def cluster() -> AsyncIterator[InProcess]:
    """The first server leads."""
    async with running_cluster(3) as running:
        assert await running.leader() is running.servers[0]
        yield running


async def write(server: Replica) -> None:
    await server.propose(set_intention(stamp(), intention("web", "db")))


def fault(server: Replica) -> str | None:
    trouble = server.status().trouble
    return trouble and trouble.fault


def unhealthy(leader: Replica) -> list[str]:
    """Also asserts that the leader hears all servers, so that none passes for dead."""
    servers = member_servers(leader.view(), leader.membership.members())
    assert all(it.member.last_contact_s < 0.2 for it in servers)
    report = health_report(servers, AUTOPILOT_DEFAULT, leader.status().last_index)
    return [it.server.member.id for it in report.servers if not it.healthy]


@pytest.mark.invariant("progress")
async def test_leader_with_hung_disk_hands_over_and_recovers(cluster, virtual_clock) -> None:
    sick, other, _ = cluster.servers
    disk, term = SickDisk(sick, hangs=True), sick.status().term
    with virtual_clock.within(3.5):
        await write(other)
    with virtual_clock.within(3), pytest.raises(NotReady, match="behind"):
        await sick.read_index()
    with virtual_clock.within(0.1), pytest.raises(NotReady, match="disk hangs"):
        await write(sick)
    leader = await cluster.leader()
    await asyncio.sleep(0.2)
    assert (fault(sick), fault(other), unhealthy(leader)) == (Fault.HUNG, None, [sick.server_id])
    with pytest.raises(ChangeRefused, match="choose another server"):
        await other.membership.transfer(sick.server_id)
    waiting = len(sick._driver._writes)
    await asyncio.sleep(1)
    assert len(sick._driver._writes) == waiting
    disk.heal()
    await until(lambda: not fault(sick) and not unhealthy(leader), "it is well again")
    await write(sick)
    assert leader.status().term == term + 1


async def test_idle_leader_with_slow_disk_hands_over(cluster) -> None:
    sick = cluster.servers[0]
    disk = SickDisk(sick, 1.0)
    await until(lambda: not sick.status().is_leader, "it has handed over", 8)
    assert fault(sick) == Fault.SLOW
    disk.heal()


async def test_disks_that_are_all_slow_keep_their_leader_and_their_reads(cluster, virtual_clock) -> None:
    leader, term = cluster.servers[0], cluster.servers[0].status().term
    disks = [SickDisk(it, 1.5) for it in cluster.servers]
    for server in cluster.servers:
        await write(server)
        with virtual_clock.within(1.5):
            await asyncio.gather(*(it.read_index() for it in cluster.servers))
    assert (leader.status().term, fault(leader), unhealthy(leader)) == (term, Fault.SLOW, [])
    for disk in disks:
        disk.heal()


@pytest.mark.invariant("liveness")
async def test_stalled_event_loop_is_not_blamed_on_the_disk(virtual_clock) -> None:
    server = await Replica.in_memory()
    writes = asyncio.gather(*(write(server) for _ in range(3)))
    for _ in range(20):
        virtual_clock.advance(6)
        await asyncio.sleep(0)
        assert server._driver.node.disk.delay <= 2 and not fault(server)
    await writes
    await server.close()


async def test_writes_fail_and_reads_go_on_while_both_followers_hang(cluster, virtual_clock) -> None:
    leader, *others = cluster.servers
    disks = [SickDisk(it, hangs=True) for it in others]
    with virtual_clock.within(11), pytest.raises(OutcomeUnknown):
        await write(leader)
    for server in cluster.servers:
        await server.read_index(consistent=True)
    for disk in disks:
        disk.heal()
    await write(leader)


async def test_sole_server_with_hung_disk_fails_writes_and_serves_reads(virtual_clock) -> None:
    server = await Replica.in_memory()
    disk, term = SickDisk(server, hangs=True), server.status().term
    with virtual_clock.within(11), pytest.raises(OutcomeUnknown):
        await write(server)
    assert await server.read_index() == await server.read_index(consistent=True)
    assert (server.status().term, fault(server)) == (term, Fault.HUNG)
    disk.heal()
    await asyncio.sleep(0.1)
    await write(server)
    await server.close()


async def test_server_with_hung_disk_can_shut_down() -> None:
    server = await Replica.in_memory()
    SickDisk(server, hangs=True)
    await until(lambda: fault(server) == Fault.HUNG, "the probe hangs")
    began = time.monotonic()
    await server.close()
    assert time.monotonic() - began < 11


@pytest.mark.parametrize("number", [0, 1], ids=["leader", "follower"])
async def test_server_with_full_disk_is_unhealthy_but_not_dead(cluster, monkeypatch, number: int) -> None:
    def full(*_: object) -> int:
        raise DiskFull("the disk is full")

    sick, others = cluster.servers[number], [it for at, it in enumerate(cluster.servers) if at != number]
    monkeypatch.setattr(sick._store.wal, "append", full)
    await write(others[-1])
    await asyncio.sleep(1.5)
    leader = await cluster.leader(among=others)
    assert (fault(sick), unhealthy(leader)) == (Fault.FULL, [sick.server_id])
    monkeypatch.undo()
    await until(lambda: not fault(sick) and not unhealthy(leader), "it is well again")
    await write(sick)


def test_probe_leaves_the_log_as_it_is(tmp_path) -> None:
    for _ in range(2):
        wal = Wal(DirectoryDisk(tmp_path))
        assert wal.recover().entries == []
        wal.probe()
        wal.roll_segment()
        wal.close()
    assert len(list(tmp_path.iterdir())) == 1


@pytest.mark.invariant("event-loop")
async def test_asking_for_a_snapshot_chunk_does_not_block_on_the_disk() -> None:
    disk, read = MemoryDisk(), asyncio.Event()
    disk.create(snapshot_name(7)).append(b"abc")
    reader = ChunkReader(disk, InlineRunner(), read.set)
    assert reader.take(7, 0, 2) is reader.take(8, 0, 2) is NOT_READ_YET
    await read.wait()
    assert (reader.take(7, 0, 2), reader.take(8, 0, 2)) == (Chunk(b"ab", False), None)
