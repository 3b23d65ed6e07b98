"""The log of one server: order, durability, waiting, and what it does when the disk gives up."""

import asyncio
import errno
import fcntl
import os
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from registry.catalog.apply import apply
from registry.catalog.cross_table.entries import set_config_entry
from registry.catalog.cross_table.registrations import deregister_node, deregister_services, register
from registry.catalog.expiry import expire
from registry.catalog.health import read_service_nodes
from registry.catalog.snapshot import decode
from registry.catalog.state import State
from registry.catalog.tables.intentions import set_intention
from registry.catalog.tables.nodes import WATCH_NODES
from registry.catalog.tables.roots import WATCH_ROOTS
from registry.catalog.tables.services import read_service_names, watch_service
from registry.errors import (
    DiskFull,
    InvalidCommand,
    LogCorrupt,
    NotFound,
    NotReady,
    OutcomeUnknown,
    UnknownCommand,
)
from registry.raft.messages import Entry, EntryKind
from registry.replica import limits
from registry.replica.disk import DirectoryDisk
from registry.replica.port import Log
from registry.replica.replica import DEFAULT_ADDRESS, Replica
from registry.replica.server_file import ServerFile
from registry.replica.store import ServerStore
from registry.replica.wal import Wal, snapshot_name
from tests.support.control_plane.catalog import intention, node, service, stamp
from tests.support.faults.sim_disk import SimDisk
from tests.support.waiting import until
from weft.pb.catalog.v1.command_pb2 import Command

DEADLINE_S = 20.0


def _write(name: str = "web") -> Command:
    return register(stamp(), node(), [service(f"{name}-1", name)])


async def _soon(work: Awaitable[Any]) -> Any:
    return await asyncio.wait_for(work, DEADLINE_S)


async def _on(sim: SimDisk, snapshot_after_bytes: int = limits.SNAPSHOT_AFTER_BYTES) -> Replica:
    return await Replica._start_single_server(
        ServerStore(Wal(sim), ServerFile("s1"), None), DEFAULT_ADDRESS, snapshot_after_bytes
    )


def _recovered(sim: SimDisk) -> State:
    """What the disk holds: the one voter's log is committed as it stands."""
    found = Wal(sim).recover()
    meta = found.snapshot
    state = decode(found.rows) if meta and meta.index else State()
    for entry in found.entries:
        if entry.kind is EntryKind.NORMAL:
            state = apply(state, Command.FromString(entry.data), entry.index).state
        else:
            state = state.replace(index=entry.index)
    return state


@pytest.fixture(params=["memory", "disk"])
async def log(request: pytest.FixtureRequest, tmp_path: Path) -> Any:
    made = await (Replica.in_memory() if request.param == "memory" else Replica.open(tmp_path))
    yield made
    await made.close()


async def test_acknowledged_write_is_visible_to_reads(log: Log) -> None:
    result = await log.propose(_write())
    assert (
        result.index == log.view().index == await log.read_index() == 2
    )  # the first entry is the leader's own
    assert [entry.service.id for entry in read_service_nodes(log.view(), "web").rows] == ["web-1"]
    assert (await log.propose(set_intention(stamp(), intention("a", "b")))).value


async def test_conflict_consumes_a_log_index_and_invalid_input_none(log: Log) -> None:
    with pytest.raises(NotFound):
        await log.propose(deregister_node(stamp(), "nope"))
    with pytest.raises(InvalidCommand):
        await log.propose(register(stamp(), node("no name")))
    assert (await log.propose(_write())).index == 3


async def test_an_unknown_or_too_large_command_never_gets_into_the_log(log: Log) -> None:
    with pytest.raises(UnknownCommand):
        await log.propose(Command(version=9))
    huge = set_config_entry(stamp(), b"x" * (4 * 1024 * 1024))
    with pytest.raises(InvalidCommand, match="bytes"):
        await log.propose(huge)
    assert log.view().index == 1


async def test_writes_are_applied_in_the_order_of_their_indexes(log: Log) -> None:
    results = await asyncio.gather(*(log.propose(_write(f"s{number}")) for number in range(50)))
    assert [result.index for result in results] == list(range(2, 52))


async def test_status_names_the_leader(log: Log) -> None:
    await log.propose(_write())
    status = log.status()
    assert (status.leader, status.peers, status.is_leader) == ("127.0.0.1:8300", ("127.0.0.1:8300",), True)
    assert (status.last_index, status.applied_index) == (2, 2)


async def test_change_wakes_only_watchers_of_its_key(log: Log) -> None:
    await log.propose(_write("web"))
    web = asyncio.ensure_future(log.wait([watch_service("web")], 2, DEADLINE_S))
    others = [
        asyncio.ensure_future(log.wait([watch_service(f"s{number}")], 1, DEADLINE_S)) for number in range(100)
    ]
    await asyncio.sleep(0)
    await log.propose(deregister_services(stamp(), "n1", ["web-1"]))
    await _soon(web)
    await asyncio.sleep(0)
    assert not any(other.done() for other in others)
    for other in others:
        other.cancel()
    await asyncio.gather(*others, return_exceptions=True)


async def test_wait_on_already_changed_key_returns_immediately(log: Log) -> None:
    await log.propose(_write())
    await _soon(log.wait([watch_service("web"), WATCH_ROOTS], 0, 3600.0))


@pytest.mark.parametrize("log", ["memory"], indirect=True)  # a disk's threads would need the real clock
async def test_wait_returns_at_its_timeout(log: Log, virtual_clock) -> None:
    with virtual_clock.within(0.1):
        await log.wait([WATCH_ROOTS], 99, 0.0)
    waiting = asyncio.ensure_future(log.wait([WATCH_ROOTS], 99, 5.0))
    await asyncio.sleep(4)
    assert not waiting.done()
    with virtual_clock.within(2):
        await waiting


async def test_cancelled_and_timed_out_waits_leak_no_watchers(log: Replica) -> None:
    waiting = asyncio.ensure_future(log.wait([WATCH_ROOTS, WATCH_NODES], 1, DEADLINE_S))
    await asyncio.sleep(0)
    waiting.cancel()
    await asyncio.gather(waiting, return_exceptions=True)
    await log.wait([WATCH_ROOTS], 1, 0.01)
    assert len(log._machine.watchers) == 0


async def test_close_completes_pending_writes_and_ends_watches(log: Log) -> None:
    write = asyncio.ensure_future(log.propose(_write()))
    waiting = asyncio.ensure_future(log.wait([WATCH_ROOTS], 99, DEADLINE_S))
    await asyncio.sleep(0)
    await log.close()
    assert (await write).index == 2
    with pytest.raises(NotReady):
        await waiting
    with pytest.raises(NotReady):
        await log.propose(_write())
    with pytest.raises(NotReady):
        await log.read_index()
    assert log.status().leader == ""


async def test_cancelling_one_proposal_does_not_affect_others(log: Log) -> None:
    first, second = (asyncio.ensure_future(log.propose(_write(name))) for name in ("a", "b"))
    await asyncio.sleep(0)
    first.cancel()
    assert (await _soon(second)).index == 3
    assert (await log.propose(_write("c"))).index == 4


async def test_the_state_survives_a_restart(tmp_path: Path) -> None:
    first = await Replica.open(tmp_path)
    for number in range(20):
        await first.propose(_write(f"s{number}"))
    before = first.view()
    await first.close()
    second = await Replica.open(tmp_path)
    assert read_service_names(second.view()) == read_service_names(before)
    assert (await second.propose(_write())).index == 23
    await second.close()


async def test_write_is_acknowledged_only_once_durable(tmp_path: Path) -> None:
    """While the disk has not said that it is durable, neither an answer nor a view of it may be had."""
    log = await Replica.open(tmp_path)
    await log.propose(_write("first"))
    await until(lambda: log._driver.entries.hard_state().commit == 2, "the disk is at rest")
    disk, held = log._store.wal.disk, list[Callable[[], None]]()
    assert isinstance(disk, DirectoryDisk) and disk.writer
    real = disk.writer

    class Gate:
        def write(self, handle: int, data: bytes, offset: int, done: Callable[[int], None]) -> None:
            assert fcntl.fcntl(handle, fcntl.F_GETFL) & os.O_DSYNC
            held.append(lambda: real.write(handle, data, offset, done))

    disk.writer = Gate()
    write = asyncio.ensure_future(log.propose(_write()))
    await until(lambda: held, "the write is with the disk")
    assert not write.done()
    assert log.view().index == 2
    disk.writer = real
    held[0]()
    assert (await _soon(write)).index == 3
    assert b"web-1" in next((tmp_path / "log").glob("log-*")).read_bytes()
    await log.close()


async def test_concurrent_writes_are_batched_into_few_fsyncs() -> None:
    sim = SimDisk()
    log = await _on(sim)
    sim.calls.clear()
    await asyncio.gather(*(log.propose(_write(f"s{number}")) for number in range(200)))
    assert sim.calls.count("sync") <= 5
    await log.close()


async def test_every_write_is_durable_when_answered() -> None:
    sim = SimDisk()
    log = await _on(sim, snapshot_after_bytes=2_000)

    async def write(number: int) -> None:
        await log.propose(_write(f"s{number}"))
        again = _recovered(_copy_of_synced(sim))
        assert read_service_nodes(again, f"s{number}").rows

    for start in range(0, 60, 6):
        await asyncio.gather(*(write(start + number) for number in range(6)))
    await log.close()


def _copy_of_synced(sim: SimDisk) -> SimDisk:
    """The disk after a crash in which everything unsynced is lost."""
    copy = SimDisk()
    for name, content in sim._durable.items():
        copy.create(name).append(content.synced)
    return copy


async def test_snapshots_compact_log_without_blocking_writes() -> None:
    sim = SimDisk()
    log = await _on(sim, snapshot_after_bytes=3_000)
    for number in range(300):
        await log.propose(_write(f"s{number % 9}") if number % 2 else expire(stamp()))
    await log.close()
    assert sum(name.startswith("snapshot-") for name in sim.names()) == 1
    assert len(sim.names()) < 10
    restored = _recovered(sim)
    assert restored.index == 301
    assert read_service_names(restored) == read_service_names(log.view())


async def test_small_writes_cause_snapshots_in_proportion_to_the_state(monkeypatch) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_AFTER_ENTRIES", 10)
    sim = SimDisk()
    log = await _on(sim)
    snapshots = set()
    for number in range(400):
        await log.propose(_write(f"s{number}"))
        snapshots.add(log._driver.entries.snapshot().index)
    await log.close()
    assert max(snapshots) > 100, "a start would replay nearly all"
    assert len(snapshots) < 12, "a snapshot for each ten entries would take quadratic time"
    assert len(read_service_names(_recovered(sim)).rows) == 400


async def test_a_log_that_is_long_at_the_start_is_covered_whole(monkeypatch) -> None:
    sim = SimDisk()
    log = await _on(sim)
    for number in range(100):
        await log.propose(_write(f"s{number}"))
    await log.close()
    monkeypatch.setattr(limits, "SNAPSHOT_AFTER_ENTRIES", 50)
    monkeypatch.setattr(limits, "APPLY_SLICE_S", 0)
    log = await _on(sim)
    for number in range(20):
        await log.propose(_write(f"t{number}"))
    await log.close()
    assert Wal(sim).recover().snapshot.index > 100


async def test_failed_snapshot_loses_no_write(caplog: Any) -> None:
    class NoSnapshots(SimDisk):
        def rename(self, old: str, new: str) -> None:
            if new != snapshot_name(0):  # the beginning of the cluster is one too
                raise OSError(errno.EACCES, "Permission denied")
            super().rename(old, new)

    sim = NoSnapshots()
    log = await _on(sim, snapshot_after_bytes=1_000)
    for number in range(100):
        await log.propose(_write(f"s{number}"))
    await log.close()
    assert _recovered(sim).index == 101


@pytest.mark.invariant("durability")
async def test_a_full_disk_refuses_writes_and_serves_reads() -> None:
    sim = SimDisk()
    log = await _on(sim)
    await log.propose(_write())
    sim.capacity_bytes = sim.used_bytes() + 10
    with pytest.raises(DiskFull, match="free up space"):
        await log.propose(_write("db"))
    depths = set()
    for _ in range(3):
        with pytest.raises(DiskFull) as caught:
            log._driver.check_disk_space()
        depths.add(len(caught.traceback))
    assert len(depths) == 1, "the error keeps the frames of each refused write"
    assert [*read_service_names(log.view()).rows] == ["web"]
    sim.capacity_bytes = None
    await until(lambda: log.status().is_leader, "it leads again")
    assert (await log.propose(_write("db"))).index == 4
    await log.close()
    assert _recovered(sim).index == 4


@pytest.mark.invariant("durability")
async def test_a_failed_sync_stops_the_log() -> None:
    sim = SimDisk()
    log = await _on(sim)
    waiting = asyncio.ensure_future(log.wait([WATCH_ROOTS], 99, DEADLINE_S))
    sim.fail_syncs = True
    with pytest.raises(OutcomeUnknown):
        await log.propose(_write())
    assert isinstance(await _soon(log.wait_failed()), OSError)
    sim.fail_syncs = False
    with pytest.raises(NotReady, match="has stopped"):
        await log.propose(_write())
    with pytest.raises(NotReady):
        await _soon(waiting)
    assert log.view().index == 1
    await log.close()


async def test_too_many_waiting_writes_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PENDING_COMMANDS_MAX", 3)
    log = await Replica.in_memory()
    done = await asyncio.gather(*(log.propose(_write()) for _ in range(5)), return_exceptions=True)
    assert [isinstance(it, NotReady) for it in done] == [False, False, False, True, True]
    await log.close()


async def test_a_log_with_an_unknown_command_is_not_opened() -> None:
    """Written by a newer version: skipping it would make this server's state another one."""
    for data, refusal in ((Command(version=9).SerializeToString(), UnknownCommand), (b"\xff", LogCorrupt)):
        sim = SimDisk()
        await (await _on(sim)).close()
        wal = Wal(sim)
        last = wal.recover().last
        wal.append([Entry(last.term, last.index + 1, EntryKind.NORMAL, data)], None)
        wal.close()
        with pytest.raises(refusal, match="index 2" if refusal is LogCorrupt else "version 9"):
            await _on(sim)
