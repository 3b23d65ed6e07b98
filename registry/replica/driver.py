"""Does the I/O that the Raft core requests in each `Ready`, in the order of `raft.ready`.

The driver takes a Ready after each event. Messages that need no write leave at once, so a leader's Appends
travel while its own disk syncs. Writes that queue up meanwhile share one log frame and one sync. The messages
that depend on those writes leave afterwards.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, Protocol

import structlog

from weft.pb.catalog.v1.command_pb2 import Command

from ..catalog.servers import versions_by_server
from ..catalog.tables.cluster_version import COMMAND_VERSION
from ..catalog.upgrade_gate import fit_to_servers, is_upgraded
from ..errors import DiskFull, NotReady, OutcomeUnknown
from ..raft.config import Config
from ..raft.messages import Entry, HardState, Message, SnapshotMeta
from ..raft.node import Node
from ..raft.ready import Ready, SoftState
from ..raft.server import RandomSource
from . import limits
from .disk_thread import Runner
from .entries import Entries
from .errors import PeerRefused
from .flusher import Flusher
from .proposals import Proposals
from .reads import Reads
from .receiver import SnapshotReceiver, decode_state
from .records import ENTRY_HEAD_BYTES, Position
from .state_machine import StateMachine
from .wal import Wal, translate_os_error

log = structlog.get_logger(__name__)


class DriverEvents(Protocol):
    def send(self, message: Message) -> None:
        """Sends a Raft message to a peer. It never blocks, and may lose the message."""

    def peer_version(self, server_id: str) -> int:
        """Returns the COMMAND_VERSION from the last handshake with a peer, or 0 if there was none."""

    def on_state_change(self, soft: SoftState) -> None:
        """Called when this server's role, the term or the leader has changed."""

    def on_config_change(self, config: Config) -> None:
        """Called when the Raft membership has changed."""

    def on_log_written(self, size_bytes: int, entries: int) -> None:
        """Called after so many entries were appended to the log."""

    def on_snapshot_install(self) -> None:
        """Called before the leader's snapshot replaces the log, which makes a local snapshot useless."""

    def on_fatal_error(self, error: BaseException) -> None:
        """Called when the driver has stopped on an error. The process must then end."""


class Driver:
    """Owns the Raft core and the disk. The task `run` installs snapshots, and waits out a full disk."""

    def __init__(
        self,
        server_id: str,
        wal: Wal,
        entries: Entries,
        machine: StateMachine,
        proposals: Proposals,
        events: DriverEvents,
        disk: Runner,
        flusher: Flusher,
        chance: RandomSource,
        election_ticks: int,
    ) -> None:
        self._server_id = server_id
        self._wal = wal
        self.entries = entries
        self._machine = machine
        self._proposals = proposals
        self._events = events
        self._disk = disk
        self._flusher = flusher
        flusher.poll_ready = self._poll_ready
        self._random = chance
        self._election_ticks = election_ticks
        self.reads = Reads()
        self._receiver = SnapshotReceiver(wal.disk)
        self._writes: deque[Ready] = deque()
        self._writing = False
        self._exclusive_jobs: deque[tuple[Callable[[], Any], asyncio.Future[Any]]] = deque()
        self._installs = 0
        self._decoding = False
        self._commit_at_tick = 0
        self._loop = asyncio.get_running_loop()
        self._commit_timer: asyncio.TimerHandle | None = None
        self._wake = asyncio.Event()  # wakes `run`
        self._disk_error: DiskFull | None = None
        self._paused = False
        self._closed = False
        self.full: DiskFull | None = None
        self.node = self._new_node()

    def _new_node(self) -> Node:
        return Node(self._server_id, self.entries, chance=self._random, election_ticks=self._election_ticks)

    # Input

    def tick(self, count: int) -> None:
        self._feed_node(self.node.tick, count)
        # Store the commit index when idle. Under load, it is written along with new entries.
        if self.node.commit == self._commit_at_tick:
            self.store_commit()
        self._commit_at_tick = self.node.commit

    def check_disk(self) -> None:
        if not self._decoding:  # writes wait meanwhile, but not for the disk
            self._feed_node(Node.check_disk, self.node)

    def store_commit(self) -> None:
        """Starts writing the commit index to disk. Otherwise a restarted server would serve an older state,
        in which revoked permissions still work."""
        self._flusher.run(lambda: self._feed_node(Node.store_commit, self.node))

    def step(self, message: Message) -> None:
        """Delivers a message from an authenticated peer. With a full disk, only heartbeats get a reply."""
        if self.full and not self._closed and (reply := self.node.reply_with_full_disk(message)):
            self._events.send(reply)
        self._feed_node(self.node.step, message)

    def _feed_node[T](self, take: Callable[[T], None], what: T) -> None:
        if self._paused or self.full or self._closed:
            return
        try:
            take(what)
        except Exception as error:  # a broken invariant: continuing could do more damage
            self._fail(error)
        self.schedule_poll()

    def learn_commit(self, index: int, term: int) -> None:
        """Commits an entry that the leader reports as applied, without waiting for its next message."""
        self._feed_node(lambda at: self.node.learn_commit(*at), (index, term))

    def schedule_poll(self) -> None:
        """Makes the driver ask the Raft core for new work, once the current event is handled."""
        if not self._closed:
            self._flusher.request_poll()

    def check_disk_space(self) -> None:
        """Raises DiskFull while the disk is known to be full."""
        if self.full:
            raise self.full.with_traceback(None)  # or the traceback would grow with each write

    def fit_to_servers(self, command: Command) -> bool:
        """Lowers the command's version if a member needs that, and returns whether it did.

        A member is upgraded once its handshake and its row say so, if it has them. Raises ServerTooOld.
        """
        state = self._machine.state
        if is_upgraded(state):
            return False
        registered = versions_by_server(state)
        members = {member.id for member in self.node.config.members}
        versions = {}
        for server_id in filter(None, members | {self.node.leader}):  # we may not know the leader's entry yet
            shaken = COMMAND_VERSION if server_id == self.node.id else self._events.peer_version(server_id)
            versions[server_id] = min(filter(None, (shaken, registered.get(server_id))), default=0)
        return fit_to_servers(command, state, versions)

    # Handling each Ready

    def _poll_ready(self) -> None:
        try:
            while not self._paused and not self._closed and (ready := self.node.ready()):
                self._handle_ready(ready)
            self._start_next_write()
            self._flusher.flush()  # send now, so that Appends travel while committed entries are applied
            if self._commit_timer is None and self.node.has_unsent_commit:
                self._commit_timer = self._loop.call_later(limits.COMMIT_DELAY_S, self._announce_commit)
            self._machine.start_applying()
        except Exception as error:
            self._fail(error)

    def _announce_commit(self) -> None:
        """Sends the commit index in its own message, if no Append carried it within COMMIT_DELAY_S."""
        self._commit_timer = None
        if not self._closed:
            self.node.announce_commit()
            self.schedule_poll()

    def _handle_ready(self, ready: Ready) -> None:
        for message in ready.messages_first:
            self._events.send(message)
        if ready.install:
            self._installs += 1
        elif not self._installs:
            self._machine.enqueue(ready.committed)
        self._notify(ready)
        is_busy = self._writes or self._writing or self._disk_error
        if ready.has_writes or (is_busy and (ready.messages or (self._installs and ready.committed))):
            self._writes.append(ready)
        else:
            self._advance([ready])

    def _notify(self, ready: Ready) -> None:
        if ready.config is not None:
            self._events.on_config_change(ready.config)
        if ready.soft is not None:
            if ready.soft.leader != self._server_id:
                self._proposals.fail_all(OutcomeUnknown("leadership lost; the write may have been committed"))
            self._events.on_state_change(ready.soft)
        self.reads.confirm(ready.reads)
        self.reads.fail_not_leader(ready.reads_lost)

    def _advance(self, batch: Iterable[Ready]) -> None:
        """Completes each Ready whose writes are on disk: advances the core, and sends the held messages."""
        for ready in batch:
            self.node.advance(ready)
            if self._installs:
                self._installs -= ready.install is not None
                self._machine.enqueue(ready.committed)
            for message in ready.messages:
                self._events.send(message)
        self.schedule_poll()

    # Writing

    def _start_next_write(self) -> None:
        """Starts the next write, unless one is under way. Leaves snapshot chunks to `run`."""
        if self._writing or self._closed or self._disk_error:
            return
        if self._exclusive_jobs:
            self._start_exclusive(*self._exclusive_jobs.popleft())
            return
        if not self._writes:
            return
        if _has_snapshot(self._writes[0]):
            self._wake.set()
            return
        batch = self._take_writes()
        entries, hard_state = _merge_writes(batch)
        if not any(ready.has_writes for ready in batch):
            self._advance(batch)
            return
        self._writing = True
        parts = list(_split_into_frames(entries))

        def on_written(result: int | BaseException | None) -> None:
            if result is None:
                append()
            else:
                self._flusher.run(lambda: self._on_written(batch, parts, hard_state, result))

        def append() -> None:
            self._disk.submit(lambda: self._append(parts, hard_state), on_written)

        if not entries and not hard_state:
            self._disk.submit(self._wal.probe, on_written)
        elif len(parts) > 1 or not self._wal.start_append(parts[0], hard_state, on_written):
            append()

    async def run_exclusive[T](self, work: Callable[[], T]) -> T:
        """Runs `work` on the log's thread while no write is under way."""
        outcome: asyncio.Future[T] = self._loop.create_future()
        self._exclusive_jobs.append((work, outcome))
        self._start_next_write()
        return await outcome

    def _start_exclusive(self, work: Callable[[], Any], outcome: asyncio.Future[Any]) -> None:
        self._writing = True

        def done(result: Any) -> None:
            self._writing = False
            self._wake.set()
            if not outcome.done():
                if isinstance(result, BaseException):
                    outcome.set_exception(result)
                else:
                    outcome.set_result(result)
            self._flusher.run(self._start_next_write)

        self._disk.submit(work, done)

    def _append(self, parts: list[list[Entry]], hard_state: HardState | None) -> int:
        """Appends each list of entries as one frame, and returns the size. Runs on the disk thread."""
        size = 0
        for part in parts:
            size += self._wal.append(part, hard_state)
            hard_state = None
        return size

    def _on_written(
        self,
        batch: list[Ready],
        parts: list[list[Entry]],
        hard_state: HardState | None,
        result: int | BaseException,
    ) -> None:
        self._writing = False
        if self._closed:
            self._wake.set()
        elif isinstance(result, DiskFull):
            self._disk_error = result
            self._wake.set()
        elif isinstance(result, BaseException):
            self._fail(result)  # the disk's content is unknown, so stop as in a crash
        else:
            for part in parts:
                self.entries.record_write(part, hard_state)
            self._events.on_log_written(result, sum(map(len, parts)))
            self._advance(batch)

    async def run(self) -> None:
        """Handles incoming snapshots and a full disk, until `close` or a failure."""
        try:
            while not self._closed:
                await self._wake.wait()
                self._wake.clear()
                await self._do_slow_work()
            while self._writing:
                self._wake.clear()
                await self._wake.wait()
        except Exception as error:  # the disk's content is unknown, so stop as in a crash
            self._fail(error)

    async def _do_slow_work(self) -> None:
        while self._may_write() and self._writes and _has_snapshot(self._writes[0]):
            await self._write_snapshot_ready(self._writes.popleft())
        if trouble := self._disk_error:
            self._writing = True
            try:
                await self._wait_for_space(trouble)
            finally:
                self._disk_error = None
                self._writing = False
        self.schedule_poll()

    def _may_write(self) -> bool:
        return not (self._closed or self._writing or self._disk_error)

    async def _write_snapshot_ready(self, ready: Ready) -> None:
        self._writing = True
        try:
            await self._receive_snapshot(ready)
            entries, hard_state = _merge_writes([ready])
            parts = list(_split_into_frames(entries))
            if entries or hard_state:
                size = await self._disk.run(lambda: self._append(parts, hard_state))
                for part in parts:
                    self.entries.record_write(part, hard_state)
                self._events.on_log_written(size, len(entries))
            if not self._closed:
                self._flusher.run(lambda: self._advance([ready]))
        except DiskFull as error:
            self._disk_error = error
        except PeerRefused as error:
            log.error("rejected the leader's snapshot", error=str(error))
            await self._reset_and_pause(
                OutcomeUnknown("Raft was restarted; the write may have been committed")
            )
        finally:
            self._writing = False

    def _take_writes(self) -> list[Ready]:
        """Dequeues the pending writes that can share one sync. Snapshot chunks are always written alone."""
        batch = [self._writes.popleft()]
        size = _size(batch[0])
        while self._writes and not _has_snapshot(batch[0]) and not _has_snapshot(self._writes[0]):
            size += _size(self._writes[0])
            if size > limits.BATCH_BYTES_MAX:
                break
            batch.append(self._writes.popleft())
        return batch

    async def _receive_snapshot(self, ready: Ready) -> None:
        meta = ready.install
        if meta:
            self._events.on_snapshot_install()
        records = await self._disk.run(lambda: self._write_chunks(ready))
        if meta:
            self._decoding = True
            try:
                state = await decode_state(records, meta)
            finally:
                self._decoding = False
            await self._disk.run(lambda: self._persist_snapshot(meta))
            self.entries.replace(meta)
            self._machine.replace(state, meta.term, meta.log_hash)
            log.info("snapshot installed", index=meta.index)

    def _write_chunks(self, ready: Ready) -> list[bytes]:
        """Writes chunks on the disk thread. After the last chunk, returns the snapshot's records."""
        try:
            for chunk in ready.chunks:
                self._receiver.write(chunk)
            return self._receiver.read_records(ready.install) if ready.install else []
        except OSError as error:
            self._receiver.abort()
            raise translate_os_error(error) from None

    def _persist_snapshot(self, meta: SnapshotMeta) -> None:
        """Makes the received snapshot durable, and only then drops the old log. Runs on the disk thread."""
        try:
            self._receiver.commit(meta)
        except OSError as error:
            self._receiver.abort()
            raise translate_os_error(error) from None
        self._wal.restart_after(Position(meta.index, meta.term))
        self._wal.drop_before(meta.index)

    # A full disk

    async def _wait_for_space(self, error: DiskFull) -> None:
        """Stays silent until the disk has space, because a server must not acknowledge unstored entries."""
        log.error("the disk is full: writes are refused", error=str(error))
        self.full = error
        # Only a sole voter knows that pending writes failed. In a cluster, another server may commit them.
        reason = error if self.is_sole_voter else OutcomeUnknown("disk full; write may have been committed")
        while self.full and not self._closed:
            await self._reset_and_pause(reason)
            try:
                await self._disk.run(lambda: self._wal.resume(self.entries.hard_state()))
                self.full = None
            except DiskFull:
                continue
        log.info("the disk has space again; writes resumed")
        if self.is_sole_voter:
            self.node.campaign()
            self.schedule_poll()

    async def _reset_and_pause(self, reason: Exception) -> None:
        """Drops all unwritten state, as a crash would, and ignores messages for a while."""
        self._paused = True
        self.reset(reason)
        await asyncio.sleep(limits.DISK_FULL_PAUSE_S)
        self._paused = False
        self.schedule_poll()

    def reset(self, reason: Exception) -> None:
        """Restarts the core from the disk. Pending proposals fail with `reason`."""
        self._writes.clear()
        self._installs = 0
        self._proposals.fail_all(reason)
        self.reads.fail_all(NotReady("Raft was restarted; retry"))
        self.node = self._new_node()
        self._events.on_state_change(SoftState(self.node.role, self.node.term, self.node.leader))
        self._events.on_config_change(self.node.config)

    def bootstrap(self, beginning: SnapshotMeta) -> None:
        """Restarts the core with the bootstrap configuration, which is already on disk."""
        self.entries.replace(beginning)
        self.reset(NotReady("the cluster is bootstrapping; retry"))

    @property
    def is_sole_voter(self) -> bool:
        return self.node.config.voters == {self._server_id}

    def _fail(self, error: BaseException) -> None:
        self.close()
        self._events.on_fatal_error(error)

    def close(self) -> None:
        self._closed = True
        self._wake.set()


def _merge_writes(batch: Iterable[Ready]) -> tuple[list[Entry], HardState | None]:
    """Merges the writes of each Ready in `batch`. A later entry truncates the result at its own index."""
    entries: list[Entry] = []
    hard_state: HardState | None = None
    for ready in batch:
        if ready.entries and entries:
            del entries[max(0, ready.entries[0].index - entries[0].index) :]
        entries += ready.entries
        hard_state = ready.hard_state or hard_state
    return entries, hard_state


def _has_snapshot(ready: Ready) -> bool:
    return bool(ready.chunks) or ready.install is not None


def _size(ready: Ready) -> int:
    return sum(len(entry.data) + ENTRY_HEAD_BYTES for entry in ready.entries)


def _split_into_frames(entries: list[Entry]) -> Iterable[list[Entry]]:
    """Splits the entries into lists that each fit a frame. Yields one empty list if there are none."""
    part: list[Entry] = []
    size = 0
    for entry in entries:
        size += len(entry.data) + ENTRY_HEAD_BYTES + 8
        if part and size > limits.BATCH_BYTES_MAX - 1024:
            yield part
            part = []
            size = len(entry.data)
        part.append(entry)
    yield part
