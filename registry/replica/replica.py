"""A Raft server as a member of its cluster: how it starts, bootstraps, joins and answers other servers."""

import random
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import Self

from weft.kernel.errors import DataDirProblem
from weft.pb.raft.v1 import raft_pb2 as pb

from ..catalog.feature_level import feature_level
from ..catalog.schema import COMMAND_VERSION
from ..catalog.tables.cluster_secrets import SECRETS
from ..errors import NotReady
from ..raft.config import Config, Member
from ..raft.errors import ChangeRefused
from ..raft.messages import EntryKind, Message, SnapshotMeta
from . import limits
from .clock_rounds import ClockRounds
from .errors import NotAMember, PeerRefused
from .handshake import LocalInfo, identity
from .options import Options
from .raft_log import RaftLog
from .reconcile import keep_members
from .server_file import cluster_id_of
from .store import ServerStore
from .transport import Transport

DEFAULT_ADDRESS = "127.0.0.1:8300"  # the nominal address of a cluster of one


class Replica(RaftLog):
    """A Raft server. Create a cluster member with `start`, or a cluster of one with `in_memory` or `open`."""

    @classmethod
    async def in_memory(cls, *, address: str = DEFAULT_ADDRESS) -> Self:
        """Starts a cluster of one with its log in memory. Returns once the server is the leader."""
        return await cls._alone(ServerStore.in_memory(), address, limits.SNAPSHOT_AFTER_BYTES)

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
        return await cls._alone(ServerStore.open(path), address, snapshot_after_bytes)

    @classmethod
    async def _alone(cls, home: ServerStore, address: str, snapshot_after_bytes: int) -> Self:
        replica = cls(home, home.recover(), tick_s=limits.TICK_S, snapshot_after_bytes=snapshot_after_bytes)
        try:
            if not replica.initialised:
                await replica.bootstrap([Member(home.server_id, address)])
            if not replica._driver.is_sole_voter:
                raise DataDirProblem(
                    "the data directory is of a server in a cluster of several: run weft server with it"
                )
            await replica._lead()
        except BaseException:
            await replica.close()
            raise
        return replica

    @classmethod
    async def start(cls, options: Options) -> Self:
        """Starts a cluster member, and applies all entries up to its stored commit index.

        A new server then waits for `bootstrap` or `join`. Raises DataDirProblem, UnknownCommand, PortTaken,
        or ConfigError on unusable TLS material.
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
            replica._transport = Transport(replica, options, random.random, replica._turn_end)
            replica._transport.update(replica._driver.node.config)
            replica._transport.start()
            replica._work_with(replica._transport)
            await replica._unless_stopped(replica._machine.reached(replica._driver.node.commit))
        except BaseException:
            await replica.close()
            raise
        if replica._driver.is_sole_voter:
            replica._driver.node.campaign()
        return replica

    def _work_with(self, transport: Transport) -> None:
        self._tasks.spawn(ClockRounds(self.clock, self._driver, transport).run(), "clocks")
        work = keep_members(self._driver, self._leading, self.membership, transport.address, self.view)
        self._tasks.spawn(work, "membership")

    async def _lead(self) -> None:
        """Elects the only voter without waiting for the election timeout."""
        self._driver.node.campaign()
        await self._unless_stopped(self.read_index(consistent=True))

    async def _unless_stopped(self, progress: Awaitable[object]) -> None:
        """Awaits `progress` during startup. If the log fails meanwhile, raises the cause of the failure."""
        self._driver.poke()
        try:
            await progress
        except NotReady:
            if self._failure.done():
                raise self._failure.result() from None
            raise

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
        return (it.data for it in self._driver.entries.newest_first() if it.kind is EntryKind.NORMAL)

    async def bootstrap(self, members: Sequence[Member]) -> None:
        """Founds a cluster of these voters. Each voter must call this once, with the same list.

        Raises ChangeRefused if this server already belongs to a cluster or is not in the list.
        """
        config = Config(tuple(sorted(members, key=lambda member: member.id)))
        if self.initialised or self.cluster_id:
            raise ChangeRefused("this server belongs to a cluster already; only a new one can begin another")
        if self.server_id not in config.voters:
            raise ChangeRefused(f"this server ({self.server_id}) is not among those who begin the cluster")
        beginning = SnapshotMeta(0, 0, config)
        await self._disk.run(lambda: self._home.write_beginning(beginning))
        self._home.enter(cluster_id_of(config.voters))
        self._driver.begin(beginning)

    async def join(self, address: str) -> None:
        """Joins as a learner through the server at `address`. The leader promotes the learner later.

        Raises ChangeRefused, PeerRefused or NotReady.
        """
        cluster_id = await self._network().join(address)
        if self.cluster_id and self.cluster_id != cluster_id:
            raise PeerRefused(
                f"the server at {address} is of cluster {cluster_id}, this one of {self.cluster_id}: "
                "check the address, or move the data directory aside"
            )
        self._home.enter(cluster_id)

    async def identify(self, address: str) -> pb.Identity:
        """Returns the identity of the server at `address`. Raises NotReady, PeerRefused."""
        return await self._network().identify(address)

    def _network(self) -> Transport:
        if self._transport is None:
            raise ChangeRefused("this server listens for no others; run weft server")
        return self._transport

    def take_strangers(self) -> set[str]:
        """Returns and forgets the addresses of callers that belong to other clusters."""
        return self._transport.take_strangers() if self._transport else set()

    # The `listener.Host` interface

    def local_info(self) -> LocalInfo:
        members = (member.id for member in self._driver.node.config.members)
        level = feature_level(self._machine.state, members)
        return LocalInfo(self.server_id, self.cluster_id, level)

    def own_level(self) -> int:
        return COMMAND_VERSION

    def deliver(self, message: Message) -> None:
        self._ticker.deliver()
        self._driver.step(message)
        if message.from_ == self._driver.node.leader:
            self._leader_seen = self._loop.time()

    def answer(self, call: pb.Call, reply: Callable[[pb.Answer], None]) -> None:
        self._leading.answer(call, reply)

    def identity(self) -> pb.Identity:
        node, admits_from = self._driver.node, self.view()[SECRETS].admits_from
        return identity(self.local_info(), self.address, node.config, node.leader, admits_from)

    async def admit(self, server_id: str, address: str) -> str:
        if not self.cluster_id:
            raise NotAMember(f"the server at {self.address} belongs to no cluster yet; retry later")
        await self.membership.admit(server_id, address)
        return self.cluster_id
