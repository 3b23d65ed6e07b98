"""Callers that connect long before their first request."""

import asyncio
import contextlib
import dataclasses
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from sidecar.config.snapshot import Protocol
from sidecar.config.traffic import Route
from sidecar.h2.frames import PREFACE
from sidecar.proxy import detect
from sidecar.proxy.silent_clients import AwaitedRequest
from sidecar.proxy.waiting import Waiting
from sidecar.telemetry.stats import OUTCOME
from tests.sidecar.proxy.upgrades import OK, Seen
from tests.support.data_plane.http1 import Pair, aiohttp_app, calling, pair, raw_app
from tests.support.data_plane.ingress import gateway, listener, route, running_edge
from tests.support.data_plane.ingress import rule as ingress_rule
from tests.support.data_plane.proxy_engines import cuts, seconds_pass, with_rules
from tests.support.data_plane.scripted import get
from tests.support.data_plane.service import allow, prefix, rule
from tests.support.protocols.wire import dial, settings
from tests.support.waiting import until
from weft.kernel.outcomes import NO_GRPC_STATUS

MKCOL = b"MKCOL /dav HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"
ONLY_HTTP = ("a router", "permissions", "http", "grpc")


@pytest.fixture(autouse=True)
def _short_silence(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sidecar.proxy.connection_manager.SILENCE_S", 0.02)


@contextlib.asynccontextmanager
async def _only_http(why: str) -> AsyncIterator[Pair]:
    protocol = {"http": Protocol.HTTP, "grpc": Protocol.GRPC}.get(why, Protocol.UNKNOWN)
    async with (
        raw_app(Seen(OK).serve) as app,
        pair(app, protocol=protocol, app_protocol=Protocol.HTTP) as there,
    ):
        if why == "permissions":
            there.orders.swap_snapshot(with_rules(there.orders.snapshot, rule(allow(prefix("/dav")))))
        if why == "a router":
            snapshot = there.web.snapshot
            upstream = snapshot.upstreams["orders"]
            routed = Route("dav", upstream.routes[0].splits, match=prefix("/dav"))
            upstreams = {"orders": dataclasses.replace(upstream, routes=(routed,))}
            there.web.swap_snapshot(dataclasses.replace(snapshot, upstreams=upstreams))
        yield there


async def _is_awaited(there: Pair) -> None:
    callers = there.web.outbound["orders"].connections
    await until(lambda: [type(it) for it in callers] == [AwaitedRequest], "the request is awaited")


@pytest.mark.parametrize("why", ONLY_HTTP)
async def test_first_request_long_after_connect_is_served(why: str) -> None:
    async with _only_http(why) as there, calling(there.port) as (reader, writer):
        await _is_awaited(there)
        await seconds_pass(400, there.web)
        writer.write(MKCOL[:2])
        await asyncio.sleep(0)
        writer.write(MKCOL[2:])
        assert (await reader.read()).startswith(b"HTTP/1.1 200 ")
        await until(lambda: not there.web.outbound["orders"].connections, "no connection is left")


@pytest.mark.parametrize("why", ONLY_HTTP)
async def test_http2_is_detected_after_client_is_initially_idle(why: str) -> None:
    async with _only_http(why) as there:
        wire = await dial(there.port, first=b"")
        await _is_awaited(there)
        wire.send(PREFACE + settings())
        wire.headers(1, get("/dav"), end=True)
        assert (await wire.over(1)).data == b"ok"
        wire.close()


@pytest.mark.invariant("bypass")
@pytest.mark.parametrize("why", ["a router", "permissions"])
async def test_non_http_data_from_initially_idle_client_is_rejected(why: str) -> None:
    async with _only_http(why) as there, calling(there.port) as (reader, writer):
        await _is_awaited(there)
        writer.write(b"*1\r\n$4\r\nPING\r\n")
        with contextlib.suppress(ConnectionError):
            assert await reader.read() == b""
        assert not there.orders.apps.tcp.connector.connections()
        assert why != "a router" or cuts(there.web) == {"not_parsed": 1}


@pytest.mark.parametrize("greeting", [b"", b"220 ready\r\n"])
async def test_delayed_first_request_is_counted_as_http_unless_server_sent_data_first(
    greeting: bytes,
) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(greeting)
        with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 500 Oops\r\nContent-Length: 0\r\n\r\n")

    async with (
        raw_app(serve) as app,
        pair(app, protocol=Protocol.UNKNOWN, app_protocol=Protocol.UNKNOWN) as there,
        calling(there.port) as (reader, writer),
    ):
        await until(there.orders.apps.tcp.connector.connections, "the connection passes as TCP")
        await reader.readexactly(len(greeting))
        writer.write(MKCOL)
        assert (await reader.read()).startswith(b"HTTP/1.1 500 ")
        counted = there.web.telemetry.all_series.values()
        assert sum(it.ended[OUTCOME[500] + NO_GRPC_STATUS] for it in counted) == (0 if greeting else 1)


async def test_ingress_detects_http2_after_client_is_initially_idle(tmp_path: Path) -> None:
    async with running_edge(tmp_path) as edge, aiohttp_app() as app:
        await edge.serve("billing", app.port)
        await edge.write(gateway(listener(edge.port)), route(ingress_rule("/", "billing")))
        wire = await dial(edge.port, first=b"")
        callers = edge.engines["edge"]._downstreams
        await until(lambda: AwaitedRequest in map(type, callers()), "the request is awaited")
        wire.send(PREFACE + settings())
        wire.headers(1, get("/seen"), end=True)
        assert (await wire.over(1)).blocks[0][":status"] == "200"
        wire.close()


async def test_idle_client_does_not_block_drain() -> None:
    async with _only_http("a router") as there, calling(there.port) as (reader, _):
        await _is_awaited(there)
        there.web.outbound["orders"].drain_for_shutdown()
        await seconds_pass(3, there.web)
        assert await reader.read() == b""


async def test_ten_thousand_idle_clients_are_not_dropped() -> None:
    sniffing = Waiting(detect.SILENCE_S)
    transport = Mock(spec=asyncio.Transport)
    for _ in range(10_000):
        detect.Sniffer(lambda _: None, sniffing).connection_made(transport)
    assert len(sniffing) == 10_000 and not transport.abort.called
    for sniffer in list(sniffing):
        sniffer.connection_lost(None)
