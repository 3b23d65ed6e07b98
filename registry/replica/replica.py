"""The registry's log on Raft: startup, joining, writes, reads and shutdown.

Any server accepts a write, and forwards it to the leader. The server answers once it has applied the write
itself, so a client can read its own writes. If the outcome is unknown, the server retries with the same
request id, which the state machine applies only once.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Self

import structlog

from weft.kernel.aio import Tasks
from weft.kernel.clock import Clock, SystemClock
from weft.kernel.errors import DataDirProblem, WeftError
from weft.kernel.troubles import Fault, Part, Trouble
from weft.pb.catalog.v1.command_pb2 import Command
from weft.pb.raft.v1 import raft_pb2 as pb

from ..catalog.apply import check_proposal, raise_if_refused
from ..catalog.limits import COMMAND_BYTES_MAX
from ..catalog.snapshot import decode
from ..catalog.state import State, WatchKey
from ..catalog.tables.cluster_secrets import SECRETS
from ..catalog.tables.cluster_version import version_of
from ..errors import InvalidCommand, LogCorrupt, NotReady, OutcomeUnknown, ServerTooOld, TryAnotherServer
from ..raft.config import Config, Member
from ..raft.errors import ChangeRefused
from ..raft.messages import EntryKind, Message, SnapshotMeta
from ..raft.ready import Role, SoftState
from . import limits
from .chunk_reader import ChunkReader
from .clock_poller import ClockPoller, cluster_servers
from .clocks import ClusterClock
from .disk_thread import DiskThread, InlineRunner
from .driver import Driver
from .entries import Entries
from .errors import Diverged, NotAMember, PeerRefused
from .flusher import Flusher
from .handshake import LocalInfo, build_identity
from .leader_retry import LeaderRetry
from .leader_service import LeaderService
from .link import Peer, RaftLink
from .member_rules import Join
from .membership import Membership
from .options import Options
from .port import Result, Status
from .proposals import Proposals
from .reconcile import Reconciler
from .roster import Roster
from .server_file import derive_cluster_id
from .snapshotting import LogGrowth, Snapshotter
from .state_machine import StateMachine
from .store import ServerStore
from .ticker import Ticker
from .transport import Transport
from .wal import Recovered

log = structlog.get_logger(__name__)

DEFAULT_ADDRESS = "127.0.0.1:8300"  # the nominal address of a cluster of one
CLOSE_S = 2.0  # shutdown waits this long for a leadership transfer, and again for pending writes


class Replica:
    """A `port.Log` on Raft. Create a member with `start`, or a cluster of one with `in_memory` or `open`."""

    def __init__(
        self,
        home: ServerStore,
        recovered: Recovered,
        *,
        tick_s: float = limits.TICK_S,
        election_ticks: int = limits.ELECTION_TICKS,
        snapshot_after_bytes: int = limits.SNAPSHOT_AFTER_BYTES,
        clock: Clock | None = None,
    ) -> None:
        self._store = home
        self.clock = ClusterClock(clock or SystemClock(), lambda: cluster_servers(self._driver.node))
        self._loop = asyncio.get_running_loop()
        self._failure: asyncio.Future[BaseException] = self._loop.create_future()
        self._closing = False
        self._tasks = Tasks(self.on_fatal_error)
        self._transport: Transport | None = None
        self._reconciler: Reconciler | None = None
        self._leader = ""
        self._leader_seen = self._loop.time()
        self._leader_changed: asyncio.Future[None] = self._loop.create_future()
        self._flusher = Flusher()
        proposals = Proposals()
        self._proposals = proposals
        meta = recovered.snapshot or SnapshotMeta()
        state = decode(recovered.rows) if meta.index else State()
        if state.index != meta.index:
            raise LogCorrupt(f"snapshot {meta.index} has mismatched index {state.index}; restore a backup")
        self._machine = StateMachine(state, meta.term, proposals, self.on_fatal_error, meta.log_hash)
        self._disk = DiskThread("weft-log") if home.durable else InlineRunner()
        snapshot_disk = DiskThread("weft-snapshot") if home.durable else InlineRunner()
        chunks = ChunkReader(home.wal.disk, snapshot_disk, lambda: self._driver.schedule_poll())
        home.enable_async_writes()
        self._driver = Driver(
            home.server_id,
            home.wal,
            Entries(chunks, recovered),
            self._machine,
            proposals,
            self,
            self._disk,
            self._flusher,
            random.Random(),
            election_ticks,
        )
        self._recovered_index = recovered.last.index
        self._snapshots = Snapshotter(
            home.wal,
            self._driver.run_exclusive,
            snapshot_disk,
            LogGrowth(
                snapshot_after_bytes,
                size_bytes=sum(len(entry.data) for entry in recovered.entries),
                entries=len(recovered.entries),
                snapshot_bytes=sum(map(len, recovered.rows)),
            ),
            self._state_to_snapshot,
            self._on_snapshot_saved,
            self.on_fatal_error,
        )
        self._ticker = Ticker(
            tick_s, self._driver.tick, lambda: self._driver.node.role is Role.LEADER, self._check_progress
        )
        roster = Roster(self._driver, self.view, self._link_to, tick_s)
        self._leader_service = LeaderService(self._driver, proposals, self._ticker, self.clock, roster)
        self._leader_retry = LeaderRetry(self)
        self.membership = Membership(
            lambda: self._driver.node.status(), tick_s, self._leader_service, self._leader_retry
        )
        if meta.config.members and not meta.index and not home.cluster_id:
            home.save_cluster_id(derive_cluster_id(meta.config.voters))  # completes a bootstrap that crashed
        self._writer = self._tasks.spawn_vital(self._driver.run, "log")

    @classmethod
    async def in_memory(cls, *, address: str = DEFAULT_ADDRESS) -> Self:
        """Starts a cluster of one with its log in memory. Returns once the server is the leader."""
        return await cls._start_single_server(ServerStore.in_memory(), address, limits.SNAPSHOT_AFTER_BYTES)

    @classmethod
    async def open(
        cls,
        path: Path,
        *,
        address: str = DEFAULT_ADDRESS,
        snapshot_after_bytes: int = limits.SNAPSHOT_AFTER_BYTES,
    ) -> Self:
        """Opens a durable cluster of one. On return, it leads and has applied all acknowledged writes.

        Raises DataDirProblem (LogCorrupt included) or UnknownCommand.
        """
        return await cls._start_single_server(ServerStore.open(path), address, snapshot_after_bytes)

    @classmethod
    async def _start_single_server(cls, home: ServerStore, address: str, snapshot_after_bytes: int) -> Self:
        replica = cls(home, home.recover(), tick_s=limits.TICK_S, snapshot_after_bytes=snapshot_after_bytes)
        try:
            if not replica.initialised:
                await replica.bootstrap([Member(home.server_id, address)])
            if not replica._driver.is_sole_voter:
                raise DataDirProblem("the data directory belongs to a multi-server cluster: run weft server")
            await replica._elect_self()
        except BaseException:
            await replica.close()
            raise
        return replica

    @classmethod
    async def start(cls, options: Options) -> Self:
        """Starts a cluster member, and applies all entries up to its stored commit index.

        A new server then waits for `bootstrap` or `join`. Raises DataDirProblem, UnknownCommand, PortTaken,
        Twin, Diverged, or ConfigError on unusable TLS material.
        """
        home = ServerStore.open(options.data_dir) if options.data_dir else ServerStore.in_memory()
        replica = cls(
            home,
            home.recover(),
            tick_s=options.tick_s,
            election_ticks=options.election_ticks,
            snapshot_after_bytes=options.snapshot_after_bytes,
            clock=options.clock,
        )
        try:
            if home.has_diverged:
                raise Diverged
            await replica._connect(Transport(replica, options, random.random, replica._flusher))
            await replica._await_startup(replica._machine.wait_applied(replica._driver.node.commit))
        except BaseException:
            await replica.close()
            raise
        if replica._driver.is_sole_voter:
            replica._driver.node.campaign()
        return replica

    async def _connect(self, transport: Transport) -> None:
        """Listens, and connects to the other servers. Raises Twin instead, before any peer has seen us."""
        self._transport = transport
        transport.start()
        if member := self._driver.node.config.get(self.server_id):
            await transport.check_for_twin(member.address)
        transport.update(self._driver.node.config)
        reconciler = Reconciler(self._driver, self._leader_service, self.membership, transport, self.view)
        self._reconciler = reconciler
        self._tasks.spawn_loop(ClockPoller(self.clock, self._driver, transport).run, "clocks")
        self._tasks.spawn_loop(reconciler.run_autopilot, "autopilot")
        self._tasks.spawn_vital(reconciler.keep_address_current, "own address")

    async def _elect_self(self) -> None:
        """Elects the only voter without waiting for the election timeout. Then waits for the replay of the
        log, for as long as that makes progress."""
        self._driver.node.campaign()
        while True:
            applied = self._machine.state.index
            try:
                return await self._await_startup(self.read_index(consistent=True))
            except NotReady:
                if self._machine.state.index == applied:
                    raise

    async def _await_startup(self, progress: Awaitable[object]) -> None:
        """Awaits `progress` during startup. If the log fails meanwhile, raises the cause of the failure."""
        self._driver.schedule_poll()
        try:
            await progress
        except NotReady:
            if self._failure.done():
                raise self._failure.result() from None
            raise

    @property
    def server_id(self) -> str:
        return self._store.server_id

    @property
    def cluster_id(self) -> str:
        """The cluster's id, or "" until this server belongs to a cluster."""
        return self._store.cluster_id

    # The `port.Log` interface

    async def propose(self, command: Command) -> Result:
        check_proposal(command)
        self._driver.fit_to_servers(command)  # a leader of the previous release would refuse today's version
        encoded = command.SerializeToString()
        if len(encoded) > COMMAND_BYTES_MAX:
            raise InvalidCommand(
                f"the write has {len(encoded)} bytes, more than {COMMAND_BYTES_MAX}; split it"
            )
        if self._driver.node.disk.is_hung:
            raise TryAnotherServer("this server's disk hangs; nothing was written: try another server")
        try:
            answer = await self._leader_retry.call_leader(
                lambda: self._leader_service.propose(command, encoded), lambda: pb.Call(command=encoded)
            )
        except ChangeRefused as error:  # the leader knows of a server that is behind
            raise ServerTooOld(f"the leader refuses the write: {error}") from None
        if self._machine.state.index < answer.index:
            await self._wait_applied(
                answer.index, OutcomeUnknown("the write is committed, but not yet applied here")
            )
        raise_if_refused(answer)
        return Result(answer.index, answer.value)

    async def read_index(self, *, consistent: bool = False) -> int:
        self.check_available()
        index = None if consistent else self._leader_service.lease_read_index()
        if index is None:
            try:
                answer = await self._leader_retry.call_leader(
                    lambda: self._leader_service.read(consistent),
                    lambda: pb.Call(read=pb.ReadIndex(consistent=consistent)),
                )
            except OutcomeUnknown as error:  # a read has no effect, so it is always safe to retry
                raise NotReady(str(error)) from None
            index = answer.index
        if self._machine.state.index < index:
            await self._wait_applied(
                index, TryAnotherServer("this server is behind the others; try another server")
            )
        return index

    async def _wait_applied(self, index: int, late: WeftError) -> None:
        try:
            async with asyncio.timeout(limits.PROPOSE_TIMEOUT_S):
                await self._machine.wait_applied(index)
        except TimeoutError:
            raise late from None

    def _check_progress(self) -> None:
        """Checks the disk's speed, and fails the pending requests that a hung or full disk blocks."""
        node = self._driver.node
        successor = node.transfer_to
        self._driver.check_disk()
        if node.transfer_to != successor:
            log.warning(
                "leader's disk is far slower than the others'; stepping down", successor=node.transfer_to
            )
        if node.disk.is_hung:
            self._machine.fail_waiters(TimeoutError())
        if len(self._proposals) and node.cannot_commit:
            self._proposals.fail_all(
                OutcomeUnknown("a disk hangs or is full; the write may yet be committed")
            )

    def _trouble(self) -> Trouble | None:
        disk = self._driver.node.disk
        if self._driver.full:
            return Trouble(Part.DISK, Fault.FULL, self._store.location)
        if disk.is_hung or disk.is_slow:
            return Trouble(Part.DISK, Fault.HUNG if disk.is_hung else Fault.SLOW, self._store.location)
        return None

    def view(self) -> State:
        return self._machine.state

    def is_leader(self) -> bool:
        return self._driver.node.role is Role.LEADER and not self._closing and not self._failure.done()

    def leader_contact(self) -> tuple[bool, float]:
        node = self._driver.node
        alive = not self._closing and not self._failure.done()
        leader = node.config.get(node.leader) if alive else None
        silent_s = 0.0 if self.is_leader() else self._loop.time() - self._leader_seen
        return bool(leader and leader.address), silent_s

    def status(self) -> Status:
        node = self._driver.node
        alive = not self._closing and not self._failure.done()
        leader = node.config.get(node.leader) if alive else None
        return Status(
            leader=leader.address if leader else "",
            peers=tuple(member.address for member in node.config.members if member.voter),
            member_ids=tuple(member.id for member in node.config.members),
            is_leader=self.is_leader(),
            last_index=self._driver.entries.last_index(),
            applied_index=self._machine.state.index,
            durable=self._store.durable,
            server_id=self.server_id,
            leader_id=leader.id if leader else "",
            term=node.term,
            commit_index=node.commit,
            last_contact_s=self.leader_contact()[1],
            is_disk_full=self._driver.full is not None,
            clock_skew_s=self.clock.skew_s(),
            trouble=self._trouble(),
        )

    @property
    def longest_stall_s(self) -> float:
        """The longest stall of the event loop so far. A stall delays heartbeats and elections."""
        return self._ticker.longest_stall_s

    def on_change(self, take: Callable[[Collection[WatchKey]], None]) -> None:
        self._machine.watchers.on_change = take

    async def wait(self, keys: Collection[WatchKey], after_index: int, timeout_s: float) -> None:
        await self._machine.wait(keys, after_index, timeout_s)

    async def wait_failed(self) -> BaseException:
        return await asyncio.shield(self._failure)

    async def close(self) -> None:
        if self._closing:
            return
        await self.transfer_leadership()
        if self._reconciler and not self._failure.done():
            await self._reconciler.give_up_vote(CLOSE_S)
        if self._closing:  # another call has got further meanwhile
            return
        self._closing = True
        await self._proposals.wait_drained(CLOSE_S)
        self._ticker.close()
        self._machine.close(self._not_ready_error())
        self._proposals.fail_all(
            OutcomeUnknown("the server was shut down; the write may have been committed")
        )
        self._driver.store_commit()
        self._driver.close()
        await asyncio.wait((self._writer,), timeout=limits.CLOSE_DISK_S)
        is_writing = not self._writer.done()
        if self._transport:
            await self._transport.close()
        await self._tasks.close()
        if is_writing or not await self._close_files():
            log.error("the disk does not answer; stopping without waiting for it")

    async def _close_files(self) -> bool:
        """Closes the snapshots and the store. Returns False if the disk hangs.

        The files then stay open and locked until the process ends.
        """
        try:
            async with asyncio.timeout(limits.CLOSE_DISK_S):
                await self._snapshots.close()
                await self._disk.run(lambda: None)  # so that `close` need not block
        except TimeoutError:
            return False
        self._disk.close()
        self._store.close()
        return True

    async def transfer_leadership(self) -> None:
        """Hands over if this server leads. Before a shutdown, that saves the cluster an election timeout."""
        node = self._driver.node
        if self._failure.done() or node.role is not Role.LEADER:
            return
        if not self._transport or not any(map(self._transport.is_connected, node.config.voters)):
            return
        try:
            node.transfer()
            self._driver.schedule_poll()
        except NotReady, ChangeRefused:
            return
        await self.wait_for_leader_change(CLOSE_S)

    def _not_ready_error(self) -> NotReady:
        if self._failure.done():
            return TryAnotherServer(f"this server has stopped: {self._failure.result()}")
        return TryAnotherServer("this server is shutting down; try another server or retry later")

    # The `LeaderTracker` interface

    def check_available(self) -> None:
        if self._closing or self._failure.done():
            raise self._not_ready_error()
        self._driver.check_disk_space()

    def leader(self) -> str:
        leader = self._driver.node.leader
        if leader == self.server_id or self._driver.is_sole_voter:
            return ""
        if not self.cluster_id:
            raise NotAMember("this server belongs to no cluster yet: bootstrap one, or join one")
        if not leader:
            raise NotReady("there is no leader now; retry later")
        return leader

    async def call(self, server_id: str, call: pb.Call) -> pb.Answer:
        if self._transport is None:
            raise NotReady("this server has no Raft listener; run weft server")
        answer = await self._transport.call(server_id, call)
        if answer.term:
            self._driver.learn_commit(answer.index, answer.term)
        return answer

    async def wait_for_leader_change(self, timeout_s: float) -> None:
        """Waits until the role, the term or the leader changes, or until the timeout."""
        await asyncio.wait((self._leader_changed,), timeout=timeout_s)

    # The `DriverEvents` interface

    def send(self, message: Message) -> None:
        if self._transport:
            self._transport.send(message)

    def peer_version(self, server_id: str) -> int:
        return self._transport.peer_version(server_id) if self._transport else 0

    def on_state_change(self, soft: SoftState) -> None:
        self._leader_changed.set_result(None)
        self._leader_changed = self._loop.create_future()
        if self._transport and self._leader != soft.leader:
            self._transport.on_leader_lost(self._leader)
        self._leader = soft.leader
        log.info("Raft state changed", role=soft.role.name.lower(), term=soft.term, leader=soft.leader)

    def on_config_change(self, config: Config) -> None:
        if self._transport:
            self._transport.update(config)

    def on_log_written(self, size_bytes: int, entries: int) -> None:
        is_replaying = self._machine.state.index < self._recovered_index
        self._snapshots.on_log_written(size_bytes, entries, is_replaying=is_replaying)

    def on_snapshot_install(self) -> None:
        self._snapshots.cancel()

    def on_fatal_error(self, error: BaseException) -> None:
        """Stops the log, because continuing after an error could corrupt it."""
        if self._failure.done():
            return
        log.critical("replicated log failed; stopping", error=repr(error))
        self._failure.set_result(error)
        self._driver.close()
        self._proposals.fail_all(
            OutcomeUnknown(f"the server failed while writing ({error}); the write may have been committed")
        )
        self._driver.reads.fail_all(self._not_ready_error())
        self._machine.close(self._not_ready_error())

    def _state_to_snapshot(self) -> tuple[SnapshotMeta, State] | None:
        state = self._machine.state
        if state.index <= self._driver.entries.snapshot().index:
            return None
        config = self._driver.node.config_at(state.index)
        return SnapshotMeta(
            state.index, self._machine.term, config, self._machine.hashes.for_snapshot()
        ), state

    def _on_snapshot_saved(self, meta: SnapshotMeta) -> frozenset[int]:
        self._driver.entries.compact(meta)
        return self._driver.node.snapshots_in_use()

    # Forming and joining a cluster

    @property
    def address(self) -> str:
        """The address that this server advertises to the others."""
        return self._transport.address if self._transport else DEFAULT_ADDRESS

    @property
    def initialised(self) -> bool:
        """Whether this server has a log, from a bootstrap or from a leader."""
        entries = self._driver.entries
        return entries.last_index() > 0 or bool(entries.snapshot().config.members)

    def newest_commands(self) -> Iterator[bytes]:
        """Yields the stored commands, newest first. Some may not be applied yet."""
        return (entry.data for entry in self._driver.entries.newest_first() if entry.kind is EntryKind.NORMAL)

    async def bootstrap(self, members: Sequence[Member]) -> None:
        """Founds a cluster of these voters. Each voter must call this once, with the same list.

        Raises ChangeRefused if this server already belongs to a cluster or is not in the list.
        """
        config = Config(tuple(sorted(members, key=lambda member: member.id)))
        if self.initialised or self.cluster_id:
            raise ChangeRefused("cannot bootstrap: this server belongs to a cluster already")
        if self.server_id not in config.voters:
            raise ChangeRefused(f"this server ({self.server_id}) is not among the bootstrap voters")
        beginning = SnapshotMeta(0, 0, config)
        await self._disk.run(lambda: self._store.write_initial_config(beginning))
        await self._store.enter_cluster(derive_cluster_id(config.voters), self._disk)
        self._driver.bootstrap(beginning)

    async def join(self, address: str, name: str = "") -> None:
        """Joins as a learner through the server at `address`. The leader promotes the learner later.

        `name` is this server's node name. Raises ChangeRefused (NameTaken included), PeerRefused or NotReady.
        """
        cluster_id = await self._require_transport().join(address, name, is_returning=self.initialised)
        if self.cluster_id and self.cluster_id != cluster_id:
            raise PeerRefused(
                f"the server at {address} belongs to cluster {cluster_id}, not to {self.cluster_id}: "
                "check the address, or move the data directory aside"
            )
        await self._store.enter_cluster(cluster_id, self._disk)

    async def identify(self, address: str) -> pb.Identity:
        """Returns the identity of the server at `address`. Raises NotReady, PeerRefused."""
        return await self._require_transport().identify(address)

    def locate(self, servers: Iterable[pb.Identity]) -> None:
        """Connects to these servers of our cluster at the addresses that they have just reported."""
        self._require_transport().locate(Peer(server.server_id, server.address) for server in servers)

    async def check_for_twin(self, address: str) -> None:
        """Raises Twin if another process with this server's id answers at `address`."""
        await self._require_transport().check_for_twin(address)

    def peers_with_other_log(self) -> list[Peer]:
        return self._transport.peers_with_other_log() if self._transport else []

    async def mark_diverged(self) -> None:
        """Keeps this data directory from starting again, so that no leader overwrites its log."""
        await self._disk.run(self._store.mark_diverged)

    def _link_to(self, server_id: str) -> RaftLink | None:
        return self._transport.link_to(server_id) if self._transport else None

    def _require_transport(self) -> Transport:
        if self._transport is None:
            raise ChangeRefused("this server has no Raft listener; run weft server")
        return self._transport

    def pop_foreign_callers(self) -> set[str]:
        return self._transport.pop_foreign_callers() if self._transport else set()

    # The `listener.Host` interface

    def local_info(self) -> LocalInfo:
        return LocalInfo(self.server_id, self.cluster_id, version_of(self._machine.state))

    def deliver(self, message: Message) -> None:
        self._ticker.deliver_ticks()
        self._driver.step(message)
        if message.from_ == self._driver.node.leader:
            self._leader_seen = self._loop.time()

    def handle_call(self, call: pb.Call, reply: Callable[[pb.Answer], None]) -> None:
        if call.HasField("compare_logs"):
            reply(pb.Answer(id=call.id, log=self._machine.hashes.answer(call.compare_logs)))
        else:
            self._leader_service.handle_call(call, reply)

    def log_summary(self) -> pb.LogSummary:
        return self._machine.hashes.summary()

    def compare_log(self, server_id: str, question: pb.LogSummary, answer: pb.LogSummary) -> bool:
        if self._machine.hashes.differs(question, answer):
            self._driver.node.forget_peer_commit(server_id)
            return True
        self._driver.node.note_peer_commit(server_id, answer.index, answer.term)
        return False

    def identity(self) -> pb.Identity:
        node = self._driver.node
        admits_from = self.view()[SECRETS].admits_from
        return build_identity(self.local_info(), self.address, node.config, node.leader, admits_from)

    async def admit(self, join: Join) -> str:
        if not self.cluster_id:
            raise NotAMember(f"the server at {self.address} belongs to no cluster yet; retry later")
        await self.membership.request(join)
        return self.cluster_id
