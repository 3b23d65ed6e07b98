"""Implements `port.Log` on etcd.

Every server appends its own writes, so nothing is forwarded. The holder of the leader lease writes snapshots
and trims the log. A linearizable read asks etcd for the log's tail, once for all waiting readers. While etcd
is down, the last state stays readable, and writes are refused.
"""

import asyncio
import secrets
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

import structlog

from weft.kernel.aio import Tasks
from weft.kernel.clock import Clock, SystemClock
from weft.kernel.errors import ConfigError, WeftError
from weft.pb.catalog.v1.command_pb2 import Command
from weft.pb.etcd.v1.log_pb2 import Format, Server

from ...catalog.apply import check_proposal, raise_if_refused
from ...catalog.limits import COMMAND_BYTES_MAX
from ...catalog.servers import versions_by_server
from ...catalog.state import State, WatchKey
from ...catalog.tables.cluster_version import COMMAND_VERSION, PREVIOUS_VERSION
from ...catalog.upgrade_gate import fit_to_servers, is_upgraded
from ...errors import DiskFull, InvalidCommand, NotReady, OutcomeUnknown, TryAnotherServer
from ..handshake import server_too_old
from ..port import Result, Status
from ..proposals import Proposals
from ..state_machine import StateMachine
from . import limits
from .address import EtcdAddress, parse
from .appender import Appender, Proposal
from .client import Etcd, created_at, get, put
from .data_dir import EtcdDataDir, ephemeral_data_dir, open_data_dir
from .errors import EtcdCorrupt, EtcdDenied, EtcdOverloaded, EtcdUnreachable, LeaseExpired, RequestTooLarge
from .follower import EtcdFollower
from .layout import FORMAT_VERSION, Keys, encode_tail, read_format
from .leader_lease import LeaderLease
from .reads import Reads
from .snapshots import Snapshots

log = structlog.get_logger(__name__)

CLOSE_S = 2.0  # the time that shutdown allows for pending writes and for revoking the lease


async def open_etcd(
    url: str,
    *,
    address: str,
    data_dir: Path | None = None,
    snapshot_after_bytes: int = limits.SNAPSHOT_AFTER_BYTES,
    outage_timeout_s: float = limits.OUTAGE_TIMEOUT_S,
    clock: Clock | None = None,
) -> EtcdLog:
    """Opens the log at an `etcd://` URL (see `address.py`), and applies all of it.

    `address` is this server's advertised address, and `data_dir` holds its id. Raises ConfigError,
    EtcdUnreachable, EtcdDenied, DiskFull (no space to create the log), DataDirProblem (LogCorrupt included)
    or UnknownCommand.
    """
    where = parse(url)
    home = open_data_dir(data_dir) if data_dir else ephemeral_data_dir()
    engine = EtcdLog(where, home, address, snapshot_after_bytes, outage_timeout_s, clock or SystemClock())
    try:
        await engine.start()
    except BaseException:
        await engine.close()
        raise
    return engine


class EtcdLog:
    """The `port.Log` implementation for etcd. Create it with `open_etcd`."""

    def __init__(
        self,
        where: EtcdAddress,
        home: EtcdDataDir,
        address: str,
        snapshot_after_bytes: int,
        outage_timeout_s: float,
        clock: Clock,
    ) -> None:
        self._where = where
        self._outage_timeout_s = outage_timeout_s
        self._data_dir = home
        self._me = Server(id=home.server_id, address=address, version=COMMAND_VERSION)
        self._loop = asyncio.get_running_loop()
        self._failure: asyncio.Future[BaseException] = self._loop.create_future()
        self._closing = False
        self._lease_task: asyncio.Task[None] | None = None
        self._tasks = Tasks(self._fail)  # after an unexpected error, going on could make the state diverge
        self._keys = Keys(where.prefix)
        self._etcd = Etcd(where, self._fail)
        self._outcomes = Proposals()
        self._machine = StateMachine(State(), 0, self._outcomes, self._fail)
        self._leader_lease = LeaderLease(self._etcd, self._keys, self._me, clock)
        self.clock = self._leader_lease.clocks.cluster
        self._snapshots = Snapshots(self._etcd, self._keys, self._leader_lease, snapshot_after_bytes)
        self._snapshotting = False
        self._follower = EtcdFollower(
            self._etcd, self._keys, self._machine, self._snapshots, self._leader_lease, self._on_snapshot_due
        )
        self._appender = Appender(self._etcd, self._keys, self._leader_lease, self._outcomes, self._follower)
        self._reads = Reads(self._follower.catch_up)

    async def start(self) -> None:
        """Applies the log in etcd, and starts the background tasks. Raises the errors of `open_etcd`."""
        deadline = self._loop.time() + self._outage_timeout_s
        while True:
            try:
                await self._join()
                break
            except EtcdUnreachable, LeaseExpired:  # etcd may still be starting, for example after a power cut
                if self._loop.time() >= deadline:
                    raise
                await asyncio.sleep(limits.RETRY_MIN_S)
        for work, name in (
            (self._follower.run, "etcd watch"),
            (self._appender.run, "etcd appends"),
            (self._reads.run, "etcd reads"),
        ):
            self._tasks.spawn_vital(work, name)
        self._lease_task = self._tasks.spawn_vital(self._leader_lease.run, "etcd lease")

    async def _join(self) -> None:
        await self._check_version()
        await self._ensure_format()
        index = await self._follower.catch_up()
        await self._wait_applied(index)
        await self._refuse_old_servers()
        # If etcd is full, start without a lease: reads still work. The lease task retries, and logs the
        # error.
        with suppress(DiskFull):
            await self._leader_lease.start()
        if self._where.compacts:
            await self._snapshots.try_compacting()

    async def _refuse_old_servers(self) -> None:
        """Raises ConfigError if a server that is too old outlives the lease of a dead one."""
        deadline = self._loop.time() + 2 * limits.LEASE_TTL_S
        while old := await self._running_old_server():
            if self._loop.time() >= deadline:
                raise ConfigError(server_too_old(old.address))
            await asyncio.sleep(limits.RENEW_INTERVAL_S)

    async def _running_old_server(self) -> Server | None:
        await self._leader_lease.refresh_view()
        for server in self._leader_lease.view.servers:
            if server.version < PREVIOUS_VERSION and server.id != self._me.id:
                return server
        return None

    async def _check_version(self) -> None:
        try:
            version = await self._etcd.version()
        # Early etcd 3.6 shows its version only to the root user. Other calls reveal missing permissions.
        except EtcdDenied:
            return
        if version < limits.VERSION_MIN:
            wanted = ".".join(map(str, limits.VERSION_MIN))
            raise EtcdDenied(f"etcd is version {'.'.join(map(str, version))}; Weft needs {wanted} or newer")

    async def _ensure_format(self) -> None:
        """Creates the log if it is absent. Raises LogCorrupt if the prefix holds something else."""
        keys = self._keys
        mark = Format(version=FORMAT_VERSION, log_id=secrets.token_bytes(16))
        response = await self._etcd.read(get(keys.format))
        rows = response.responses[0].response_range.kvs
        if not rows:
            await self._etcd.txn(
                [created_at(keys.format, 0), created_at(keys.tail, 0)],
                [put(keys.format, mark.SerializeToString()), put(keys.tail, encode_tail(0))],
            )
            rows = (await self._etcd.range(keys.format)).kvs
        read_format(rows[0].value if rows else b"")

    async def _wait_applied(self, index: int) -> None:
        waits = (
            self._tasks.spawn(self._machine.wait_applied(index), "start"),
            self._tasks.spawn(self.wait_failed(), "failure"),
        )
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        if self._failure.done():
            self._raise_failure()

    @property
    def server_id(self) -> str:
        return self._me.id

    @property
    def address(self) -> str:
        return self._me.address

    # The methods of `port.Log`

    async def propose(self, command: Command) -> Result:
        check_proposal(command)
        if not is_upgraded(self._machine.state):
            fit_to_servers(command, self._machine.state, self._versions())
        encoded = command.SerializeToString()
        if len(encoded) > COMMAND_BYTES_MAX:
            raise InvalidCommand(
                f"the write has {len(encoded)} bytes, more than {COMMAND_BYTES_MAX}; split it"
            )
        self._check_open()
        self._check_reachable()
        proposal = Proposal(command, encoded, self._leader_lease.epoch)
        self._appender.submit(proposal)
        await asyncio.wait((proposal.answer,), timeout=self._outage_timeout_s)
        if not proposal.answer.done():
            proposal.fail(self._timeout_error(proposal))
        result = await proposal.answer
        raise_if_refused(result)
        return Result(result.index, result.value)

    def _versions(self) -> dict[str, int]:
        """Returns each server's version. A stopped one counts until it is removed, because it may return."""
        versions = versions_by_server(self._machine.state)
        for server in self._leader_lease.view.servers:
            versions[server.id] = min(server.version, versions.get(server.id, server.version))
        return versions

    def _timeout_error(self, proposal: Proposal) -> WeftError:
        if proposal.sent:
            cause = "etcd is overloaded" if proposal.met_overload else "etcd timed out"
            return OutcomeUnknown(f"{cause}; the write may have been committed: retry it")
        return NotReady("etcd does not answer; nothing was written: retry later")

    async def read_index(self, *, consistent: bool = False) -> int:
        self._check_open()
        self._check_reachable()
        try:
            async with asyncio.timeout(self._outage_timeout_s):
                index = await self._reads.read_index()
                await self._machine.wait_applied(index)
        except TimeoutError:
            raise NotReady("etcd does not answer in time; retry later") from None
        return self._machine.state.index

    def view(self) -> State:
        return self._machine.state

    def status(self) -> Status:
        view = self._leader_lease.view
        alive = not self._closing and not self._failure.done()
        leader = view.leader if alive else None
        epoch = self._leader_lease.epoch if alive else 0
        return Status(
            leader=leader.address if leader else "",
            peers=tuple(sorted(server.address for server in view.servers)),
            is_leader=epoch != 0,
            last_index=max(self._follower.tail, self._machine.state.index),
            applied_index=self._machine.state.index,
            durable=True,
            server_id=self._me.id,
            leader_id=leader.id if leader else "",
            commit_index=max(self._follower.tail, self._machine.state.index),
            last_contact_s=0.0 if epoch else self._silence_s(),
            clock_skew_s=self.clock.skew_s(),
            present_ids=frozenset(server.id for server in view.servers),
        )

    def is_leader(self) -> bool:
        return self.status().is_leader

    def leader_contact(self) -> tuple[bool, float]:
        status = self.status()
        return bool(status.leader), status.last_contact_s

    def on_change(self, take: Callable[[Collection[WatchKey]], None]) -> None:
        self._machine.watchers.on_change = take

    async def wait(self, keys: Collection[WatchKey], after_index: int, timeout_s: float) -> None:
        await self._machine.wait(keys, after_index, timeout_s)

    async def wait_failed(self) -> BaseException:
        return await asyncio.shield(self._failure)

    async def close(self) -> None:
        if self._closing:
            return
        self._closing = True
        await self._drain_and_release()
        closed = self._not_ready_error()
        self._reads.close(closed)
        self._machine.close(closed)
        await self._tasks.close()
        self._appender.fail_all(closed)
        await self._etcd.close()
        self._data_dir.release()

    async def _drain_and_release(self) -> None:
        """Finishes pending writes and revokes the lease, within CLOSE_S."""
        try:
            async with asyncio.timeout(CLOSE_S):
                if self._lease_task and not self._failure.done():
                    await self._appender.wait_idle()
                    await self._machine.wait_applied(self._follower.last_index)
                if self._lease_task:  # stop the renewal task first, or it would acquire a new lease
                    self._lease_task.cancel()
                    await asyncio.wait((self._lease_task,))
                await self._leader_lease.release()
        except (TimeoutError, WeftError) as error:
            log.warning("failed to release the etcd lease at shutdown", error=str(error))

    # Failing

    def _silence_s(self) -> float:
        return self._loop.time() - self._etcd.last_contact_at

    def _check_reachable(self) -> None:
        """Fails fast once etcd has served nothing for the outage timeout, with its reason if it gave one."""
        if self._silence_s() <= self._outage_timeout_s:
            return
        refusal = self._etcd.last_error
        if isinstance(refusal, EtcdDenied | EtcdCorrupt | EtcdOverloaded):
            raise type(refusal)(str(refusal))
        raise EtcdUnreachable(f"etcd has not answered for {self._silence_s():.0f} s ({self._where})")

    def _check_open(self) -> None:
        if self._closing or self._failure.done():
            raise self._not_ready_error()

    def _not_ready_error(self) -> NotReady:
        if self._failure.done():
            return TryAnotherServer(f"this server has stopped: {self._failure.result()}")
        return TryAnotherServer("this server is shutting down; try another server or retry later")

    def _raise_failure(self) -> NoReturn:
        raise self._failure.result()

    def _fail(self, error: BaseException) -> None:
        if self._failure.done():
            return
        log.critical("replicated log failed; stopping", error=repr(error))
        self._failure.set_result(error)
        stopped = self._not_ready_error()
        self._appender.fail_all(stopped)
        self._outcomes.fail_all(OutcomeUnknown(str(stopped)))
        self._machine.close(stopped)
        self._reads.close(stopped)

    # Snapshots

    def _on_snapshot_due(self) -> None:
        if not self._snapshotting and self._leader_lease.epoch and not self._closing:
            self._snapshotting = True
            self._tasks.spawn_vital(self._write_snapshot, "etcd snapshot")

    async def _write_snapshot(self) -> None:
        epoch = self._leader_lease.epoch
        try:
            await self._machine.wait_applied(self._follower.last_index)
            state = self._machine.state
            resume = self._follower.resume_index(state.index)
            await self._snapshots.write(state, resume, epoch, self._where.compacts)
        except (NotReady, DiskFull, RequestTooLarge) as error:  # not fatal: the log has every command
            log.error("snapshot failed; the log keeps growing", error=str(error))
        finally:
            self._snapshotting = False
