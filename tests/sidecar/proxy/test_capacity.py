"""An instance carries thousands of open streams, and a full one refuses at once."""

import asyncio
import contextlib
import dataclasses
import resource

import pytest
from structlog.testing import capture_logs

from sidecar.config.snapshot import Address, Protocol
from sidecar.h2.errors import ErrorCode
from tests.support.data_plane.http1 import calling, pair, raw_app
from tests.support.data_plane.proxy_engines import cuts, inbound_port
from tests.support.protocols.wire import dial
from tests.support.waiting import until
from weft.host import open_files

GET = b"GET / HTTP/1.1\r\nhost: orders\r\n\r\n"
EVENTS = [(":method", "GET"), (":scheme", "http"), (":authority", "orders"), (":path", "/")]


async def streams(reader, writer):
    await reader.readuntil(b"\r\n\r\n")
    writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
    await reader.read()


@pytest.fixture
def many_files():
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    open_files.raise_limit()
    if open_files.limit() < 4096:
        pytest.skip("needs 4,096 open files")
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


@pytest.mark.system
async def test_over_1024_simultaneous_streams_are_served(many_files):
    async with raw_app(streams) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        caller = await dial(inbound_port(there.orders), ssl=there.mesh.tls("web").client)
        sids = range(1, 2 * 1200, 2)
        for sid in sids:
            caller.headers(sid, EVENTS, end=True)
        await until(lambda: all(caller.heard(sid).blocks for sid in sids), "all are answered", 60)
        assert {caller.heard(sid).blocks[0][":status"] for sid in sids} == {"200"}
        assert (await there.ask(GET, b"\r\n\r\n")).startswith(b"HTTP/1.1 200")
        caller.close()


async def test_instance_at_capacity_rejects_immediately_and_error_names_limit_setting():
    async with raw_app(streams) as app, pair(app) as there, contextlib.AsyncExitStack() as held:
        snapshot = there.orders.snapshot
        there.orders.swap_snapshot(
            dataclasses.replace(snapshot, inbound=dataclasses.replace(snapshot.inbound, connections_max=2))
        )
        for first in (GET, b"\0 of another protocol\r\n\r\n"):
            reader, writer = await held.enter_async_context(calling(there.port))
            writer.write(first)
            await reader.readuntil(b"\r\n\r\n")
        with capture_logs() as logs:
            assert (await there.ask(GET, b"\r\n\r\n")).startswith(b"HTTP/1.1 503")
        assert cuts(there.orders) == {"instance_full": 1}
        assert [(it["caller"], it["setting"]) for it in logs] == [("web", "MaxInboundConnections")]
        writer.close()
        await until(lambda: not there.orders.apps.tcp.connector.connections(), "a place is free")
        assert (await there.ask(GET, b"\r\n\r\n")).startswith(b"HTTP/1.1 200")


async def test_http2_app_at_capacity_causes_refused_stream(mesh, app):
    app._values = ((3, 1),)
    engine = await mesh.engine(mesh.snapshot("orders", app=Address("127.0.0.1", app.port)))
    engine.app.connector.set_stream_limit(6)
    caller = await dial(inbound_port(engine), ssl=mesh.tls("web").client)
    for sid in range(1, 14, 2):
        caller.headers(sid)
    assert (await caller.over(13)).reset == ErrorCode.REFUSED_STREAM
    assert cuts(engine) == {"instance_full": 1}
    caller.close()


async def test_open_file_limit_is_reported_as_rejection_reason(monkeypatch):
    async with (
        raw_app(streams) as app,
        pair(app, protocol=Protocol.HTTP, app_protocol=Protocol.HTTP) as there,
    ):
        async with calling(there.port) as (reader, writer), calling(there.port) as (second, asks):
            writer.write(GET)
            await reader.readuntil(b"\r\n\r\n")
            monkeypatch.setattr(open_files, "limit", lambda: open_files.SPARE_FILES)
            asks.write(GET)
            assert (await second.readline()).startswith(b"HTTP/1.1 503")
            assert await there.ask(b"") == b""
        assert cuts(there.web) == cuts(there.orders) == {"open_files": 1}
        await asyncio.sleep(0)
