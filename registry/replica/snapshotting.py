"""Decides when to write a Raft snapshot, and writes it without blocking other writes.

The event loop encodes an immutable view of the state, a few milliseconds at a time. A separate thread writes
and syncs the bytes.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from itertools import chain
from typing import Protocol

import structlog

from weft.kernel.aio import Tasks

from ..catalog.snapshot import batch_by_time, encode
from ..catalog.state import State
from ..raft.messages import SnapshotMeta
from . import limits
from .disk_thread import Runner
from .slicing import free_in_slices
from .snapshots import SnapshotWriter, write_meta
from .wal import Wal

log = structlog.get_logger(__name__)


class ExclusiveRunner(Protocol):
    """Runs blocking work while nothing is written to the log."""

    def __call__(self, work: Callable[[], object], /) -> Awaitable[object]: ...


Take = Callable[[], tuple[SnapshotMeta, State] | None]
Done = Callable[[SnapshotMeta], Collection[int]]


@dataclass(slots=True)
class LogGrowth:
    """The log since the last snapshot began, which a start has to replay."""

    after_bytes: int
    size_bytes: int = 0
    entries: int = 0
    snapshot_bytes: int = 0  # the size of the last snapshot

    @property
    def is_snapshot_due(self) -> bool:
        """Waiting for the snapshot's size keeps the work for snapshots in proportion to the writes."""
        is_long = self.entries >= limits.SNAPSHOT_AFTER_ENTRIES and self.size_bytes >= self.snapshot_bytes
        return is_long or self.size_bytes >= self.after_bytes


class Snapshotter:
    """Makes a snapshot whenever the log has grown enough.

    `take` returns the applied state, or None if the last snapshot covers it.
    `done` is called once a snapshot is durable. It returns the indices of older snapshots to keep.
    `alone` runs the disk work that must not overlap a log write. `own` runs all other disk work.
    """

    def __init__(
        self,
        wal: Wal,
        alone: ExclusiveRunner,
        own: Runner,
        growth: LogGrowth,
        take: Take,
        done: Done,
        fail: Callable[[BaseException], None],
    ) -> None:
        self._wal = wal
        self._run_exclusive = alone
        self._runner = own
        self._growth = growth
        self._get_state = take
        self._done = done
        self._fail = fail
        self._tasks = Tasks()
        self._running: asyncio.Task[None] | None = None

    def on_log_written(self, size_bytes: int, entries: int, *, is_replaying: bool) -> None:
        """A snapshot during the replay at a start would cover little of the log, so it waits."""
        growth = self._growth
        growth.size_bytes += size_bytes
        growth.entries += entries
        if growth.is_snapshot_due and not (self._running or is_replaying):
            growth.size_bytes = 0
            growth.entries = 0
            self._running = self._tasks.spawn(self._take_snapshot(), "snapshot")

    def cancel(self) -> None:
        """Abandons the snapshot in progress, because the log is about to be replaced."""
        if self._running:
            self._running.cancel()

    async def _take_snapshot(self) -> None:
        try:
            await self._run_exclusive(self._wal.roll_segment)
            taken = self._get_state()
            if taken is None:
                return
            meta, state = taken
            await self._write(meta, state)
            in_use = self._done(meta)
            await self._run_exclusive(lambda: self._wal.drop_before(meta.index, in_use))
            log.info("snapshot written", index=meta.index)
            free_in_slices(state)
        except OSError as error:  # the log is still complete, so retry later
            log.error("snapshot failed; the log keeps growing", error=str(error))
        except Exception as error:
            self._fail(error)
        finally:
            self._running = None

    async def _write(self, meta: SnapshotMeta, state: State) -> None:
        writer: SnapshotWriter = await self._runner.run(lambda: self._wal.snapshot_writer(meta.index))
        try:
            records = chain((write_meta(meta),), encode(state))
            clock = asyncio.get_running_loop().time
            size_bytes = 0
            for part in batch_by_time(records, clock, limits.SNAPSHOT_SLICE_S):
                size_bytes += sum(map(len, part))
                await self._runner.run(lambda part=part: writer.write(part))  # type: ignore[misc]
                await asyncio.sleep(0)
            await self._runner.run(writer.finish)
            self._growth.snapshot_bytes = size_bytes
        except BaseException:
            self._runner.submit_detached(writer.abort)  # runs after any pending write
            raise

    async def close(self) -> None:
        await self._tasks.close()
        await self._runner.run(lambda: None)  # so that `close` need not block
        self._runner.close()
