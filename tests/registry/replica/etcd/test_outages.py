"""Etcds that are there and not well: full at the start, frozen, or with a member that only learns."""

import asyncio
import signal
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from registry.catalog.cross_table.registrations import register
from registry.catalog.tables.services import read_service_names
from registry.errors import DiskFull
from registry.replica.etcd import client, limits
from registry.replica.etcd.address import parse
from registry.replica.etcd.engine import EtcdLog
from registry.replica.etcd.errors import EtcdUnreachable
from tests.support.control_plane.catalog import node, service, stamp
from tests.support.other_programs.etcd import ADDRESS, Opener, running_etcd
from tests.support.waiting import until
from weft.pb.catalog.v1.command_pb2 import Command

pytestmark = [pytest.mark.peer("etcd"), pytest.mark.peer("etcdctl"), pytest.mark.usefixtures("each_etcd")]

SMALL = ("--quota-backend-bytes", str(4 * 1024 * 1024))
LARGE = ("--quota-backend-bytes", str(64 * 1024 * 1024))


def _write(name: str, meta: dict[str, str] | None = None) -> Command:
    return register(stamp(), node(), [service(f"{name}-1", name, meta=meta or {})])


def _names(log: EtcdLog) -> set[str]:
    return set(read_service_names(log.view()).rows)


async def _fill(log: EtcdLog) -> None:
    """Until etcd takes no more."""
    meta = {f"k{number}": "v" * 500 for number in range(60)}
    with pytest.raises(DiskFull):
        for _ in range(1000):
            await log.propose(_write("wide", meta))


@pytest.mark.invariant("durability")
async def test_a_server_that_starts_with_a_full_etcd_serves_reads(tmp_path: Path, opened: Opener) -> None:
    with running_etcd(tmp_path, options=SMALL) as etcd:
        before = await opened(etcd.url("weft"))
        await before.propose(_write("web"))
        await _fill(before)
        await until(lambda: "NOSPACE" in etcd.ctl("alarm", "list"), "etcd raises the alarm")
        known = _names(before)
        await before.close()
        log = await opened(etcd.url("weft"))
        await log.read_index()
        assert _names(log) == known and not log.status().is_leader
        with pytest.raises(DiskFull, match="etcdctl alarm disarm"):
            await log.propose(_write("refused"))
        etcd.kill()
        etcd.options = LARGE
        etcd.restart()
        etcd.ctl("alarm", "disarm")
        await until(lambda: log.status().is_leader, "it leads")
        await log.propose(_write("after"))
        assert _names(log) == {*known, "after"}
        assert log.status().peers == (ADDRESS,)


async def test_leader_stays_known_while_etcd_is_full(tmp_path: Path, opened: Opener) -> None:
    """Its lease runs on: renewing it takes no space."""
    with running_etcd(tmp_path, options=SMALL) as etcd:
        leader = await opened(etcd.url("weft"))
        await _fill(leader)
        await until(lambda: "NOSPACE" in etcd.ctl("alarm", "list"), "etcd raises the alarm")
        other = await opened(etcd.url("weft"))
        assert other.status().leader_id == leader.server_id
        with pytest.raises(DiskFull):
            await other._leader_lease.renew()
        assert other.status().leader_id == leader.server_id


async def test_idle_watch_fails_over_from_frozen_member(
    tmp_path: Path, opened: Opener, monkeypatch: pytest.MonkeyPatch
) -> None:
    """gRPC sends two pings without data by itself, and then one a minute."""
    often = {"grpc.keepalive_time_ms": 1000}
    monkeypatch.setattr(client, "_OPTIONS", tuple((dict(client._OPTIONS) | often).items()))
    with running_etcd(tmp_path, 3, ("--grpc-keepalive-min-time", "100ms")) as etcd:
        log = await opened(etcd.url("weft"))
        await log.propose(_write("db"))
        watched = log._etcd._current
        log._etcd._current = (watched + 1) % 3  # as after one slow answer: the watch is alone there
        await asyncio.sleep(5)  # more than two pings
        frozen = etcd.members[watched].child
        assert frozen
        frozen.signal(signal.SIGSTOP)
        other = await opened(etcd.url("weft"))
        await other.propose(_write("web"))
        await until(lambda: _names(log) == {"web", "db"}, "the watch goes on elsewhere")


@pytest.mark.invariant("progress")
async def test_stuck_watch_hides_no_write_and_is_replaced(
    tmp_path: Path, opened: Opener, monkeypatch: pytest.MonkeyPatch
) -> None:
    stuck = asyncio.Event()

    async def silent(*_: object) -> AsyncIterator[Any]:
        stuck.set()
        yield await asyncio.Event().wait()

    monkeypatch.setattr(limits, "WATCH_LATE_S", 0.1)
    with running_etcd(tmp_path) as etcd:
        with monkeypatch.context() as patch:
            patch.setattr(client.Etcd, "watch", silent)
            log = await opened(etcd.url("weft"))
            await stuck.wait()
        other = await opened(etcd.url("weft"))
        await other.propose(_write("web"))
        await log.read_index()
        assert _names(log) == {"web"}
        await other.propose(_write("db"))
        await until(lambda: _names(log) == {"web", "db"}, "another watch has begun")


@pytest.mark.system
async def test_etcd_tolerates_keepalive_pings_of_idle_watch(tmp_path: Path) -> None:
    """It closes the connection at the third that comes too early."""
    with running_etcd(tmp_path) as etcd:
        raw = client.Etcd(parse(etcd.url("weft")), lambda _error: None)

        async def watch() -> None:
            async for _ in raw.watch([(b"a", b"b")], 1):
                pass

        watching = asyncio.ensure_future(watch())
        await asyncio.wait((watching,), timeout=5.5 * limits.KEEPALIVE_MS / 1000)
        assert not watching.done(), watching.exception()
        watching.cancel()
        await raw.close()


@pytest.fixture
async def learner() -> AsyncIterator[str]:
    """host:port of a member that answers as learners do since etcd 3.5."""

    async def refuse(_request: object, context: Any) -> None:
        await context.abort(grpc.StatusCode.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner")

    class Learner(grpc.GenericRpcHandler):
        def service(self, details: grpc.HandlerCallDetails) -> Any:
            streams = details.method.endswith(("Watch", "KeepAlive"))
            return (
                grpc.stream_stream_rpc_method_handler if streams else grpc.unary_unary_rpc_method_handler
            )(refuse)

    server = grpc.aio.server()
    server.add_generic_rpc_handlers((Learner(),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    yield f"127.0.0.1:{port}"
    await server.stop(None)


async def test_etcd_learner_endpoint_is_skipped(tmp_path: Path, learner: str, opened: Opener) -> None:
    with running_etcd(tmp_path) as etcd:
        log = await opened(etcd.url("weft").replace("etcd://", f"etcd://{learner},"))
        other = await opened(etcd.url("weft"))
        log._etcd._current = 0
        await log.propose(_write("web"))
        await other.propose(_write("db"))
        await until(lambda: _names(log) == {"web", "db"}, "it watches another member")


async def test_watch_closed_before_request_is_sent_reports_cause(
    learner: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    raw = client.Etcd(parse(f"etcd://{learner}"), lambda _error: None)
    real = grpc.aio._call.StreamStreamCall.write

    async def late(call: Any, request: Any) -> None:
        await until(call.done, "the watch is refused")
        await real(call, request)

    monkeypatch.setattr(grpc.aio._call.StreamStreamCall, "write", late)
    with pytest.raises(EtcdUnreachable, match="learner"):
        async for _ in raw.watch([(b"a", b"b")], 1):
            pass
    await raw.close()
