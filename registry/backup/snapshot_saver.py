"""Saves the state as an archive, on request or on a schedule.

Only the leader saves on the schedule. Each server prunes its own directory.
"""

import asyncio
import io
import os
import re
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import structlog

from weft import __version__
from weft.host.disk import check_room
from weft.kernel.aio import Tasks
from weft.kernel.clock import Clock
from weft.kernel.errors import EnvironmentProblem, WeftError
from weft.kernel.files import atomic_write
from weft.kernel.troubles import is_out_of_space

from ..catalog import snapshot
from ..catalog.tables.cluster_version import COMMAND_VERSION
from ..catalog.tables.last_backup import record_backup
from ..cluster.servers import find_server
from ..errors import RetryLater
from ..replica.limits import SNAPSHOT_SLICE_S
from ..replica.port import Log
from ..replica.slicing import free_in_slices
from ..replica.writer import Writer
from .archive import Meta, StateWriter, read_archive

log = structlog.get_logger(__name__)

POLL_INTERVAL_S = 10.0
NO_ROOM_PAUSE_S = 60.0  # each attempt encodes the whole state, and a disk may stay short for days
_TIME = "%Y%m%dT%H%M%SZ"
# Matches the names of scheduled snapshots, and of their scratch files that a crash left behind.
_SNAPSHOT_NAME = re.compile(r"\.?weft-(\d{8}T\d{6}Z)\.snap(\.\w+)?")


async def create_archive(replica: Log, now_ms: int) -> tuple[Meta, io.BytesIO]:
    """Returns an archive's metadata, and the archive, which the caller closes. Raises NotReady.

    Encodes an immutable view in slices, so writes and elections continue.
    """
    state = replica.view()
    term = replica.status().term
    if state.cluster is None:
        raise RetryLater("the cluster is not initialised yet, so there is nothing to save")
    clock = asyncio.get_running_loop().time
    records: list[bytes] = []
    for part in snapshot.batch_by_time(snapshot.encode(state), clock, SNAPSHOT_SLICE_S):
        records += part
        await asyncio.sleep(0)
    with closing(StateWriter()) as writer:
        await asyncio.to_thread(writer.write, records)
        meta = Meta(
            index=state.index,
            term=term,
            cluster_id=state.cluster.id,
            datacenter=state.cluster.datacenter,
            trust_domain=state.cluster.trust_domain,
            created_ms=now_ms,
            weft=__version__,
            records=writer.records,
            size=writer.size,
            level=COMMAND_VERSION,
        )
        archive = await asyncio.to_thread(writer.pack, meta)
    free_in_slices(state)
    return meta, archive


async def record_backup_time(replica: Log, writer: Writer, index: int, *, scheduled: bool) -> None:
    """Records a good backup of the state at `index`. Raises what Log.propose raises."""
    own = find_server(replica.view(), replica.status().server_id)
    node = own.node.name if own else ""
    await writer.propose(lambda stamp: record_backup(stamp, index, node, scheduled=scheduled))


@dataclass(frozen=True, slots=True)
class Schedule:
    directory: Path
    interval_s: float
    retain_s: float


def start_saver(replica: Log, schedule: Schedule | None, clock: Clock, tasks: Tasks) -> SnapshotSaver | None:
    """Starts a saver if there is a schedule. Raises EnvironmentProblem."""
    if schedule is None:
        return None
    instance = SnapshotSaver(replica, schedule, clock)
    tasks.spawn_loop(instance.run, "snapshots")
    return instance


class SnapshotSaver:
    """Saves snapshots on a schedule. Raises EnvironmentProblem if the directory cannot be created.

    `saved_at` is the Unix time of the directory's newest complete snapshot, or 0.
    """

    def __init__(self, replica: Log, schedule: Schedule, clock: Clock) -> None:
        self.saved_at = 0.0
        self._log = replica
        self._schedule = schedule
        self._clock = clock
        self._began = (clock.wall(), clock.monotonic())
        try:
            schedule.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise EnvironmentProblem(
                f"--snapshot-dir {schedule.directory}: cannot be created ({error.strerror}); check the path"
            ) from error

    async def run(self) -> None:
        logged = ""
        while True:
            try:
                await self.save_if_due()
                logged = ""
            except WeftError as error:
                if str(error) != logged:
                    log.warning("scheduled snapshot failed", error=str(error))
                    logged = str(error)
                if is_out_of_space(error):
                    await asyncio.sleep(NO_ROOM_PAUSE_S)
            await asyncio.sleep(POLL_INTERVAL_S)

    async def save_if_due(self) -> None:
        """Saves a snapshot if it is time, and removes old ones. Raises EnvironmentProblem, ArchiveInvalid,
        and what Log.read_index raises."""
        await asyncio.to_thread(self._prune)
        due = self._clock.wall() - self.saved_at >= self._schedule.interval_s
        if due and self._log.status().is_leader and self._log.view().cluster:
            await self._log.read_index()
            meta, packed = await create_archive(self._log, int(self._clock.wall() * 1000))
            with packed:
                path = await asyncio.to_thread(self._write_file, meta, packed.getvalue())
            log.info("snapshot saved", file=str(path), index=meta.index)
            await asyncio.to_thread(self._prune)
            try:
                writer = Writer(self._log, self._clock, os.urandom)
                await record_backup_time(self._log, writer, meta.index, scheduled=True)
            except WeftError as error:
                log.warning("failed to record the snapshot's time", error=str(error))

    def _write_file(self, meta: Meta, archive: bytes) -> Path:
        """Writes the file, and verifies it before giving it its final name."""
        name = datetime.fromtimestamp(self._clock.wall(), UTC).strftime(f"weft-{_TIME}.snap")
        path = self._schedule.directory / name
        with atomic_write(path) as file:
            check_room(path.parent, len(archive) + meta.size)
            file.write(archive)
            file.seek(0)
            read_archive(file).close()
        return path

    def _prune(self) -> None:
        """Updates `saved_at`, and removes expired snapshots except the newest."""
        now = self._clock.wall()
        times = dict[Path, float]()
        try:
            for path in self._schedule.directory.iterdir():
                if match := _SNAPSHOT_NAME.fullmatch(path.name):
                    times[path] = datetime.strptime(match[1], _TIME).replace(tzinfo=UTC).timestamp()
            whole = {path: at for path, at in times.items() if path.suffix == ".snap" and at <= now}
            newest = max(whole, key=whole.__getitem__, default=None)
            self.saved_at = whole[newest] if newest else 0.0
            # The current time, as it would be if the wall clock had not jumped since the start.
            steady = self._began[0] + self._clock.monotonic() - self._began[1]
            for path, at in times.items():
                if path != newest and min(now, steady) - at > self._schedule.retain_s:
                    path.unlink(missing_ok=True)
        except OSError as error:
            raise EnvironmentProblem(
                f"--snapshot-dir {self._schedule.directory}: {error.strerror}; make it readable and writable"
            ) from error
