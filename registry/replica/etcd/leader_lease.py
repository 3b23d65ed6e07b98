"""Leader election in etcd: the leader holds a key that is bound to its lease.

The key's creation revision is the leader's epoch. Each write of a leader is conditional on that revision, so
a deposed leader writes nothing. A server also stops leading once its lease may have expired by its own clock.
It measures the TTL from the moment at which it sent the last renewal.

etcd renews a lease without writing to disk, so a renewal proves only that etcd is reachable. A server renews
for as long as it can also read, however slowly.
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass

import structlog

from weft.kernel.aio import Tasks
from weft.kernel.clock import Clock
from weft.kernel.errors import WeftError
from weft.pb.etcd.v1.log_pb2 import Server
from weft.pb.vendor.etcd.v3 import rpc_pb2 as pb

from ...errors import DiskFull, NotReady
from ..errors import Twin
from . import limits
from .client import Etcd, created_at, delete, get, put
from .layout import Keys, prefix_end, read_server
from .published_clocks import PublishedClocks

log = structlog.get_logger(__name__)

# A server stops leading this long before its lease expires, which covers a clock drift of one eighth.
LEASE_MARGIN_S = 0.5
# How long a starting server waits for the others to publish their clock readings. They do so when they notice
# the new server, or at their next lease renewal.
CLOCKS_WAIT_S = 1.5


@dataclass(frozen=True, slots=True)
class View:
    """The leader and the live servers at the last renewal."""

    leader: Server | None = None
    servers: tuple[Server, ...] = ()


class LeaderLease:
    """Renews this server's lease, and takes the leader key if it is free."""

    def __init__(self, etcd: Etcd, keys: Keys, me: Server, clock: Clock) -> None:
        self.clocks = PublishedClocks(me.id, clock)
        self._etcd = etcd
        self._keys = keys
        self._me = me
        self._lease = 0
        self._create_revision = 0
        self._until = 0.0
        self._last_error: type[Exception] | None = None  # the error of the last renewal
        self._wake = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._renewed_at = self._read_at = self._loop.time()
        self.view = View()

    @property
    def epoch(self) -> int:
        """The etcd revision at which this server became leader.

        It is 0 on a follower, and once the lease may have expired.
        """
        return self._create_revision if self._loop.time() < self._until else 0

    def fence(self, epoch: int) -> list[pb.Compare]:
        """Returns the condition that makes a transaction fail once that epoch is over."""
        return [created_at(self._keys.leader, epoch)]

    def wake(self) -> None:
        """Wakes the renewal loop at once, because the leader key may have become free."""
        self._wake.set()

    def mark_deposed(self) -> None:
        """Stops leading, after a failed transaction showed that the leader key is no longer ours."""
        self._create_revision = 0
        self.wake()

    async def start(self) -> None:
        """Acquires a lease, and waits briefly for the other servers to publish their time."""
        deadline = self._loop.time() + CLOCKS_WAIT_S
        await self.renew()
        while self.clocks.is_missing_readings() and self._loop.time() < deadline:
            await asyncio.sleep(limits.RETRY_MIN_S)
            await self.renew()

    async def renew(self) -> None:
        """Renews the lease, updates `view`, and takes the leader key if it is free.

        Raises DiskFull if etcd has no space for a new lease. `view` is updated even then. Raises Twin.
        """
        if not self._can_read:
            await self.refresh_view()
        if not await self._extend():
            self._create_revision = 0
            self._lease = 0
            try:
                await self._register()
            except DiskFull:  # no space for our lease; still refresh `view`, as another server may lead
                await self.refresh_view()
                raise
        leader = await self.refresh_view()
        if self.clocks.must_publish() or self._etcd.is_full:  # only a write shows that etcd has room again
            with suppress(DiskFull):  # if etcd is full, the others use the time that we last published
                await self._publish_time(self._lease)
                self._etcd.set_full(is_full=False)
        if self.clocks.cluster.preferred_leaders():
            await self._resign()
        elif leader is None:
            await self._campaign()
            await self.refresh_view()

    @property
    def _can_read(self) -> bool:
        return self._loop.time() - self._read_at < limits.OUTAGE_TIMEOUT_S

    async def _extend(self) -> bool:
        """Renews the etcd lease once. Returns False if this server has no lease any more."""
        lease = self._lease
        started = self._loop.time()
        if not (lease and await self._etcd.renew_lease(lease)):
            return False
        if lease == self._lease:
            self._record_renewal(started)
        return True

    def _record_renewal(self, started: float) -> None:
        self._renewed_at = started
        self._until = max(self._until, started + limits.LEASE_TTL_S - LEASE_MARGIN_S)

    async def _extend_while_slow(self) -> None:
        """Keeps the lease while `renew` waits for a slow etcd. Another leader would be no faster."""
        while True:
            await asyncio.sleep(limits.RENEW_INTERVAL_S / 2)
            if self._can_read and self._loop.time() - self._renewed_at > 1.25 * limits.RENEW_INTERVAL_S:
                with suppress(WeftError):  # `renew` meets the same error, and reports it
                    await self._extend()

    async def _wait_for_own_id(self) -> None:
        """Waits while a server at another address holds our id. Raises Twin if its lease does not expire."""
        deadline = self._loop.time() + 2 * limits.LEASE_TTL_S
        while True:
            await self.refresh_view()
            holder = next((server for server in self.view.servers if server.id == self._me.id), self._me)
            if holder.address == self._me.address:
                return
            if self._loop.time() >= deadline:
                raise Twin(holder.id, holder.address)
            await asyncio.sleep(limits.RENEW_INTERVAL_S)

    async def _register(self) -> None:
        await self._wait_for_own_id()
        started = self._loop.time()
        lease = await self._etcd.grant_lease(limits.LEASE_TTL_S)
        self.clocks.reset()
        await self.refresh_view()  # note the existing clock readings, so that new ones count as fresh
        await self._publish_time(lease)
        self._lease = lease
        self._record_renewal(started)

    async def _publish_time(self, lease: int) -> None:
        me = Server(time_ms=self.clocks.cluster.local_time_ms())
        me.MergeFrom(self._me)
        await self._etcd.txn([], [put(self._keys.server(me.id), me.SerializeToString(), lease)])
        self.clocks.mark_published(me.time_ms)

    async def _resign(self) -> None:
        if epoch := self._create_revision:
            log.warning("leader's clock differs from the majority's; stepping down")
            self._create_revision = 0
            await self._etcd.txn(self.fence(epoch), [delete(self._keys.leader)])

    async def refresh_view(self) -> Server | None:
        response = await self._etcd.read(
            get(self._keys.leader), get(self._keys.servers, prefix_end(self._keys.servers))
        )
        self._read_at = self._loop.time()
        holders, servers = (answer.response_range.kvs for answer in response.responses)
        leader = read_server(holders[0].value) if holders else None
        mine = bool(leader and leader.id == self._me.id and holders[0].lease == self._lease)
        if mine and not self._create_revision:
            log.info("acquired leadership", server=self._me.id)
        self._create_revision = holders[0].create_revision if mine else 0
        self.view = View(leader, tuple(read_server(row.value) for row in servers))
        leases = (row.lease for row in servers)
        self.clocks.update_servers(leader.id if leader else "", zip(self.view.servers, leases, strict=True))
        return leader

    async def _campaign(self) -> None:
        await self._etcd.txn(
            [created_at(self._keys.leader, 0)],
            [put(self._keys.leader, self._me.SerializeToString(), self._lease)],
        )

    async def run(self) -> None:
        """Renews the lease until cancelled. Raises errors that a retry cannot fix."""
        tasks = Tasks()
        tasks.spawn_loop(self._extend_while_slow, "etcd lease extension")
        try:
            await self._keep_renewing()
        finally:
            await tasks.close()

    async def _keep_renewing(self) -> None:
        while True:
            self._wake.clear()
            try:
                await self.renew()
                self._last_error = None
            except (NotReady, DiskFull) as error:  # the lease stays valid until it expires
                if self._loop.time() >= self._until and not isinstance(error, DiskFull):
                    self.view = View()
                self._log_once(error)
                await asyncio.sleep(limits.RENEW_INTERVAL_S)
            try:
                async with asyncio.timeout(limits.RENEW_INTERVAL_S):
                    await self._wake.wait()
            except TimeoutError:
                continue

    def _log_once(self, error: NotReady | DiskFull) -> None:
        if self._last_error is not type(error):
            self._last_error = type(error)
            log.warning("failed to renew the etcd lease", error=str(error))

    async def release(self) -> None:
        """Revokes the lease, which frees the leader key at once."""
        self._create_revision = 0
        if self._lease:
            await self._etcd.revoke_lease(self._lease)
            self._lease = 0
