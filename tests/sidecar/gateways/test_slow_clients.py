"""An ingress ends clients that take too long, and says which setting decides."""

import asyncio

import pytest
from structlog.testing import capture_logs

from tests.support.data_plane.http1 import SOCKET, calling
from tests.support.data_plane.ingress import gateway, listener, route, rule, running_edge
from tests.support.data_plane.proxy_engines import seconds_pass
from tests.support.protocols.wire import PREFACE, dial, settings
from tests.support.waiting import until

SETTINGS = ("RequestHeaders", "Idle", "RequestBody", "Send", "TunnelIdle")
HTTP1 = {
    "RequestHeaders": (b"GET / HTTP/1.1\r\nHost: ", lambda conn: conn.reader.unread_bytes()),
    "Idle": (b"GET /seen HTTP/1.1\r\nhost: a\r\n\r\n", lambda conn: conn.written and not conn.streams),
    "RequestBody": (
        b"PUT /seen HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\n1",
        lambda conn: conn.streams,
    ),
    "Send": (b"GET /stream/3000 HTTP/1.1\r\nhost: a\r\n\r\n", lambda conn: conn.paused),
    "TunnelIdle": (SOCKET, lambda conn: conn.tunnel),
}


@pytest.fixture
async def edge(tmp_path):
    async with running_edge(tmp_path) as running:
        await limit(running)
        await running.write(route(rule()))
        yield running


async def limit(edge, **timeouts):
    await edge.write(gateway(listener(edge.port), ClientTimeouts=dict.fromkeys(SETTINGS, "0s") | timeouts))


async def waiting(edge, condition):
    manager = edge.engines["edge"].ports[edge.port].main
    return await until(lambda: next(filter(condition, manager.connections), None), "the ingress waits")


async def ended_by(edge, setting, is_ended):
    """The settings that the log names. No other setting ends the client."""
    await limit(edge, **{it: "50s" for it in SETTINGS if it != setting})
    await seconds_pass(100, *edge.engines.values())
    assert not is_ended()
    await limit(edge, **{setting: "50s"})
    with capture_logs() as logs:
        await seconds_pass(51, *edge.engines.values())
        await until(is_ended, "the client is ended")
    return [it["setting"] for it in logs if it["event"] == "traffic cut"]


@pytest.mark.parametrize("setting", SETTINGS)
async def test_each_client_timeout_applies_to_http1(edge, setting, monkeypatch):
    monkeypatch.setattr("sidecar.proxy.engine.TICK_S", 3600)
    await seconds_pass(1, *edge.engines.values())
    request, condition = HTTP1[setting]
    async with calling(edge.port) as (reader, writer):
        writer.write(request)
        conn = await waiting(edge, condition)
        named = await ended_by(edge, setting, lambda: conn.closing)
        assert named == ([] if setting == "Idle" else [f"ClientTimeouts.{setting}"])
        if setting.startswith("Request"):
            assert (await reader.read()).startswith(b"HTTP/1.1 408 ")


@pytest.mark.parametrize("setting", ["Idle", "RequestBody", "Send"])
async def test_each_client_timeout_applies_to_http2(edge, setting, monkeypatch):
    monkeypatch.setattr("sidecar.proxy.engine.TICK_S", 3600)
    await seconds_pass(1, *edge.engines.values())
    client = await dial(edge.port, first=PREFACE + settings((4, 0)))
    head = [(":scheme", "http"), (":authority", "a")]
    if setting == "Send":
        client.headers(1, [(":method", "GET"), (":path", "/stream/30"), *head], end=True)
        await until(lambda: client.heard(1).blocks, "the response begins")
    elif setting == "RequestBody":
        client.headers(1, [(":method", "PUT"), (":path", "/seen"), *head, ("content-length", "2")])
    await client.pinged()
    named = await ended_by(edge, setting, lambda: client.closed or client.heard(1).reset is not None)
    assert named == ([] if setting == "Idle" else [f"ClientTimeouts.{setting}"])
    client.close()
    await asyncio.sleep(0)


async def test_header_timeout_runs_from_first_byte_and_is_not_extended(edge):
    await limit(edge, RequestHeaders="20s")
    async with calling(edge.port) as (reader, writer):
        writer.write(HTTP1["Idle"][0])
        conn = await waiting(edge, HTTP1["Idle"][1])
        await seconds_pass(100, *edge.engines.values())
        writer.write(b"GET /")
        await waiting(edge, HTTP1["RequestHeaders"][1])
        await seconds_pass(2, *edge.engines.values())
        assert not conn.closing
        for _ in range(20):
            writer.write(b"a")
            await seconds_pass(1, *edge.engines.values())
        assert b"HTTP/1.1 408 " in await reader.read()


async def test_client_disconnect_before_response_is_counted_as_abandoned_request(edge, monkeypatch):
    monkeypatch.setattr("weft.kernel.outcomes.GIVEN_UP_S", 0.0)
    async with calling(edge.port) as (_, writer):
        writer.write(HTTP1["RequestBody"][0])
        await waiting(edge, lambda conn: conn.streams)
    counted = edge.engines["edge"].telemetry.all_series.values()
    await until(lambda: sum(it.given_up for it in counted) == 1, "the ingress counts it")
