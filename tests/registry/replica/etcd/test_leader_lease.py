"""The leader's lease beside an etcd that renews leases at once, but reads slowly or not at all."""

import asyncio
import time

import pytest

from registry.replica.etcd import limits
from registry.replica.etcd.errors import EtcdUnreachable
from registry.replica.etcd.layout import Keys
from registry.replica.etcd.leader_lease import LeaderLease
from weft.kernel.clock import SystemClock
from weft.pb.etcd.v1.log_pb2 import Server
from weft.pb.vendor.etcd.v3 import rpc_pb2 as pb

ME = Server(id="s1", address="127.0.0.1:8300")


class SlowEtcd:
    """The server leads for as long as its first lease lasts."""

    is_full = False

    def __init__(self) -> None:
        self.read_s, self.reads_fail = 0.0, False
        self._expires = 0.0

    @property
    def has_lease(self) -> bool:
        return time.monotonic() < self._expires

    async def grant_lease(self, ttl_s: int) -> int:
        assert not self._expires
        self._expires = time.monotonic() + ttl_s
        return 1

    async def renew_lease(self, _lease: int) -> bool:
        if self.has_lease:
            self._expires = time.monotonic() + limits.LEASE_TTL_S
        return self.has_lease

    async def txn(self, *_: object) -> None:
        await asyncio.sleep(self.read_s)

    async def read(self, *_: object) -> pb.TxnResponse:
        await asyncio.sleep(self.read_s)
        if self.reads_fail:
            raise EtcdUnreachable("etcd does not answer")
        row = pb.KeyValue(value=ME.SerializeToString(), lease=1, create_revision=5)
        return pb.TxnResponse(responses=[pb.ResponseOp(response_range=pb.RangeResponse(kvs=[row]))] * 2)


@pytest.fixture
async def leading():
    etcd = SlowEtcd()
    lease = LeaderLease(etcd, Keys("weft"), ME, SystemClock())
    await lease.renew()
    running = asyncio.ensure_future(lease.run())
    yield etcd, lease
    running.cancel()
    await asyncio.wait((running,))


async def test_leader_stays_while_etcd_is_slow(leading) -> None:
    etcd, lease = leading
    etcd.read_s = 3.5  # one member times out, and the next is slow
    for _ in range(150):
        await asyncio.sleep(0.2)
        assert etcd.has_lease and lease.epoch


@pytest.mark.invariant("progress")
async def test_leader_that_can_renew_but_not_read_gives_way(leading) -> None:
    etcd, lease = leading
    etcd.reads_fail = True
    await asyncio.sleep(10)
    assert not etcd.has_lease and not lease.epoch
