"""The sidecar closes an idle connection before the application does."""

import asyncio
import contextlib
import dataclasses
from collections.abc import AsyncIterator

import pytest

from sidecar.config.snapshot import AppPolicy, Protocol
from sidecar.proxy.socket_options import unacked_bytes
from tests.sidecar.proxy.upgrades import Seen
from tests.support.data_plane.http1 import Pair, calling, pair, raw_app
from tests.support.waiting import until

POST = b"POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"


@contextlib.asynccontextmanager
async def _kept(setting_s: float, fields: bytes = b"", size: int = 0) -> AsyncIterator[Pair]:
    """The engine does not tick, so only a timer of the connection can close it."""
    seen = Seen(b"200 OK\r\n%bContent-Length: %d\r\n\r\n%b" % (fields, size, bytes(size)))
    async with raw_app(seen.serve) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        snapshot = there.orders.snapshot
        inbound = dataclasses.replace(snapshot.inbound, app_policy=AppPolicy(keep_alive_s=setting_s))
        there.orders.swap_snapshot(dataclasses.replace(snapshot, inbound=inbound))
        there.orders._timer.cancel()
        yield there


@pytest.mark.parametrize(
    ("setting_s", "said", "idle_s"),
    [(0, None, 1), (30, None, 30), (0, 75, 74), (30, 75, 30), (30, 5, 4), (0, 1, 0.5)],
)
async def test_idle_timeout_follows_setting_and_keep_alive_header(
    setting_s: float, said: int | None, idle_s: float
) -> None:
    async with _kept(setting_s, b"Keep-Alive: timeout=%d\r\n" % said if said else b"") as there:
        there.orders.outbox.clock = lambda: 1000.0
        assert b" 200 " in await there.ask(POST)
        (kept,) = there.orders.apps.http1.connector.connections()
        assert kept.timer_at <= kept.idle_until == 1000 + idle_s


@pytest.mark.parametrize(("setting_s", "fields"), [(0.02, b""), (3600, b"Keep-Alive: timeout=0\r\n")])
async def test_idle_connection_closes_without_periodic_tick(setting_s: float, fields: bytes) -> None:
    async with _kept(setting_s, fields) as there:
        for _ in range(2):
            assert b" 200 " in await there.ask(POST)
            await until(lambda: not there.orders.apps.http1.connector.connections(), "it goes")


async def test_time_blocked_on_slow_client_counts_toward_app_connection_idle_timeout() -> None:
    """The application may have written its last byte long before the sidecar reads it."""
    async with _kept(3600, size=20_000_000) as there, calling(there.port) as (reader, writer):
        writer.write(POST)
        pool = there.orders.apps.http1
        await until(
            lambda: any(it.read_paused for it in pool.connector.connections()), "the response is held back"
        )
        clock = there.orders.outbox.clock
        there.orders.outbox.clock = lambda: clock() + 3600
        assert len(await reader.read()) > 20_000_000
        await until(lambda: not pool.connector.connections(), "it goes")


async def test_never_used_connection_is_closed_when_idle() -> None:
    async with _kept(0.02) as there:
        pool = there.orders.apps.http1
        (endpoint,) = pool.endpoints.values()
        pool.connector._connecting.append(endpoint)
        await asyncio.wait_for(pool.connector._connect(endpoint, endpoint), 20)
        await until(lambda: not pool.connector.connections(), "it goes")
        assert not pool.series.connect_failures


async def test_response_headers_are_tcp_acked_immediately() -> None:
    """Without TCP_NODELAY, the application's kernel sends the body only after that acknowledgement."""
    apps: list[asyncio.StreamWriter] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        apps.append(writer)
        with contextlib.suppress(asyncio.IncompleteReadError):
            while await reader.readuntil(b"\r\n\r\n"):
                writer.write(b"HTTP/1.1 200 OK\r\nKeep-Alive: timeout=600\r\nContent-Length: 4\r\n\r\n")

    async with (
        raw_app(serve) as app,
        pair(app, app_protocol=Protocol.HTTP) as there,
        calling(there.port) as (reader, writer),
    ):
        for _ in range(20):  # Linux acknowledges at once while a connection is new
            writer.write(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
            await reader.readuntil(b"\r\n\r\n")
            assert not unacked_bytes(apps[-1].transport)
            apps[-1].write(b"body")
            assert await reader.readexactly(4) == b"body"
        assert len(apps) == 1
