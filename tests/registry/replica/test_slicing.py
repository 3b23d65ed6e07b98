"""Long work, in between of which the event loop has its turn."""

import asyncio
import gc
from collections.abc import Generator, Iterator
from contextlib import contextmanager

import pytest

from registry.catalog import snapshot
from registry.catalog.cross_table.registrations import deregister_services, register
from registry.catalog.restore import digest_of, restore_part
from registry.catalog.state import State
from registry.catalog.tables.services import SERVICES, Service
from registry.raft.config import EMPTY_CONFIG
from registry.raft.messages import SnapshotMeta
from registry.replica import limits
from registry.replica.errors import PeerRefused
from registry.replica.receiver import decode_state
from registry.replica.replica import Replica
from registry.replica.slicing import run_in_slices
from registry.replica.snapshotting import Snapshotter
from tests.support.control_plane.catalog import MemoryCatalog, node, server, service, stamp

META = SnapshotMeta(1, 1, EMPTY_CONFIG)


def _steps(count: int) -> Generator[None, None, int]:
    for _ in range(count):
        yield
    return count


class Turns:
    """Counts those of the event loop."""

    def __init__(self) -> None:
        self.count = 0

    async def _run(self) -> None:
        while True:
            self.count += 1
            await asyncio.sleep(0)

    @contextmanager
    def counted(self) -> Iterator[None]:
        task = asyncio.get_running_loop().create_task(self._run())
        try:
            yield
        finally:
            task.cancel()


def _saved(server_id: str = "") -> list[bytes]:
    world = MemoryCatalog.set_up()
    if server_id:
        world.register(server(server_id))
    for number in range(40):
        world.register(*(service(f"s{number}-{it}", "web") for it in range(20)))
    return list(snapshot.encode(world.state))


async def known(log: Replica) -> str:
    """The id of the server, once it has said that it knows every command."""
    server_id = log.status().server_id
    await log.propose(register(stamp(), node(), [server(server_id)], ()))
    return server_id


async def test_run_in_slices_runs_all_steps_and_yields_to_event_loop() -> None:
    turns = Turns()
    with turns.counted():
        assert await run_in_slices(_steps(50), 0.0) == 50
    assert turns.count >= 50
    assert await run_in_slices(_steps(0), 60.0) == 0


@pytest.mark.invariant("event-loop")
async def test_snapshot_decoding_yields_to_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_SLICE_S", 0.0)
    records, turns = _saved(), Turns()
    with turns.counted():
        state = await decode_state(records, META)
    assert list(snapshot.encode(state)) == records
    assert turns.count > len(records)
    with pytest.raises(PeerRefused, match="snapshot at index 1 is corrupt"):
        await decode_state(records + records[1:2], META)


@pytest.mark.invariant("event-loop")
async def test_restore_yields_to_event_loop_and_later_writes_wait(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "APPLY_SLICE_S", 0.0)
    turns = Turns()
    log = await Replica.in_memory()
    try:
        records = _saved(await known(log))
        with turns.counted():
            restoring = asyncio.ensure_future(
                log.propose(restore_part(stamp(), b"a" * 16, 0, records, digest_of(records)))
            )
            await asyncio.sleep(0)
            after = await log.propose(deregister_services(stamp(), "n1", ["s3-3"]))
        assert (await restoring).index < after.index == log.view().index
        assert turns.count > len(records)
        assert len(log.view()[SERVICES]) == 1 + 40 * 20 - 1
    finally:
        await log.close()


async def test_slices_are_bounded_by_elapsed_time() -> None:
    state = State()
    ticks = iter(range(100))
    parts = list(snapshot.batch_by_time([b"a", b"b", b"c", b"d", b"e"], lambda: next(ticks), 2))
    assert [len(part) for part in parts] == [2, 2, 1]
    assert [len(part) for part in snapshot.batch_by_time(snapshot.encode(state), lambda: 0.0, 1.0)] == [1]


@pytest.mark.invariant("event-loop")
@pytest.mark.system
@pytest.mark.parametrize("is_in_snapshot", [False, True])
async def test_replaced_state_is_freed_incrementally(
    monkeypatch: pytest.MonkeyPatch, is_in_snapshot: bool
) -> None:
    """And is freed: a version of the catalog is many megabytes."""
    monkeypatch.setattr(limits, "FREED_AFTER_S", 0.0)
    monkeypatch.setattr(limits, "FREED_LEAVES", 1)
    writing, may_end = asyncio.Event(), asyncio.Event()
    write = Snapshotter._write

    async def write_slowly(*arguments) -> None:
        await write(*arguments)
        writing.set()
        await may_end.wait()

    monkeypatch.setattr(Snapshotter, "_write", write_slowly)
    log = await Replica.in_memory()
    try:
        records = _saved(await known(log))
        await log.propose(restore_part(stamp(), b"a" * 16, 0, records, digest_of(records)))
        old = {id(row) for row in log.view()[SERVICES].values()}
        assert len(old) == 801

        def left() -> int:
            return sum(type(it) is Service and id(it) in old for it in gc.get_objects())

        gc.unfreeze()  # what is frozen is not listed
        assert left() == 801
        if is_in_snapshot:
            log.on_log_written(limits.SNAPSHOT_AFTER_BYTES, 1)
            await writing.wait()
        await log.propose(restore_part(stamp(), b"b" * 16, 0, records, digest_of(records)))
        if is_in_snapshot:
            await asyncio.sleep(0.5)  # only the snapshot still has the rows
            may_end.set()
        gc.unfreeze()
        seen = [left()]  # each look goes through the whole heap: only as many as are needed
        async with asyncio.timeout(60):
            while seen[-1] > 0:
                await asyncio.sleep(0)
                seen.append(left())
                if len(set(seen)) > 5:
                    monkeypatch.setattr(limits, "FREED_LEAVES", 1000)
        assert len(set(seen)) > 5
    finally:
        await log.close()
