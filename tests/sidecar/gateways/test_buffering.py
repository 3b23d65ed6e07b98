"""An ingress buffers bodies and limits their size."""

import asyncio
import random
import threading
from contextlib import AsyncExitStack

import pytest
from aiohttp import web

from sidecar.gateways import temp_file
from sidecar.gateways.temp_file import PAGE_BYTES
from sidecar.proxy.deadlines import on_timer
from tests.support.data_plane.http1 import SOCKET, calling
from tests.support.data_plane.ingress import SHOP, gateway, listener, route, rule, running_edge, trusting
from tests.support.data_plane.proxy_engines import seconds_pass
from tests.support.faults.short_disk import leave_room
from tests.support.processes import free_port
from tests.support.protocols.wire import PREFACE, dial, frame, settings, u32
from tests.support.waiting import until

BODY = random.Random(1).randbytes(300_000)
MIB = 1024 * 1024
POST = [(":method", "POST"), (":scheme", "http"), (":authority", "a"), (":path", "/")]
TRAILERS = [("x-sum", "1")]


@pytest.fixture
async def edge(tmp_path):
    """The service `app` notes each request as it begins, and echoes it. A GET gets `edge.download`."""
    async with running_edge(tmp_path) as it:
        it.begun, it.statuses, it.download = [], [], BODY

        async def serve(request):
            it.begun.append(request.headers)
            if request.method != "GET":
                body = await request.content.read()
                return web.Response(body=body, status=it.statuses.pop() if it.statuses else 200)
            await (response := web.StreamResponse()).prepare(request)
            await response.write_eof(it.download)
            return response

        await it.serve("app", await it.app(serve))
        await it.write(gateway(listener(it.port)), buffered())
        it.engine, it.buffers = it.engines["edge"], it.engines["edge"].buffers
        yield it
        await until(
            lambda: not (it.buffers.uploads.used_pages or it.buffers.downloads.used_pages),
            "the files are free",
        )
        assert not it.buffers.collecting
        await until(lambda: not any(own.active for own in it.engine.telemetry.all_series.values()), "all end")
        assert it.engine.outbox.buffered == 0


def buffered(service="app", **more):
    return route(rule("/", service, **{"Buffering": True} | more))


def post(length=None, more=b""):
    framing = b"transfer-encoding: chunked" if length is None else b"content-length: %d" % length
    return b"POST / HTTP/1.1\r\nhost: a\r\n%b\r\n%b\r\n" % (framing, more)


def chunk(data):
    return b"%x\r\n%b\r\n" % (len(data), data)


async def head_of(reader):
    return await reader.readuntil(b"\r\n\r\n")


async def holds(edge, size):
    buffers = edge.buffers
    await until(
        lambda: buffers.collecting and buffers.uploads.used_pages == size // PAGE_BYTES, "it is buffered"
    )


def grow_old(edge, seconds):
    for it in edge.engine._caller_exchanges():
        it.started -= seconds


async def test_buffered_request_is_forwarded_once_complete_and_has_content_length(edge):
    chunked = [(post() + chunk(it) * bool(it) + chunk(b""), it) for it in (b"", b"12345", BODY)]
    async with calling(edge.port) as (reader, writer):
        for wire, body in *chunked, *((post(len(it)) + it, it) for it in (b"12345", BODY)):
            edge.begun.clear()
            writer.write(wire[:-1])
            await holds(edge, len(body))
            assert not edge.begun
            writer.write(wire[-1:])
            assert (await head_of(reader)).startswith(b"HTTP/1.1 200 ")
            assert await reader.readexactly(len(body)) == body
            (seen,) = edge.begun
            assert seen["content-length"] == str(len(body)) and "transfer-encoding" not in seen


async def test_buffered_http2_request_gains_content_length(edge):
    client = await dial(edge.port)
    for sid, end in (1, lambda: client.data(1, end=True)), (3, lambda: client.headers(3, TRAILERS, end=True)):
        edge.begun.clear()
        client.headers(sid, [*POST, ("expect", "100-continue")])
        await until(lambda sid=sid: client.heard(sid).blocks == [{":status": "100"}], "the gateway asks")
        for at in range(0, 60_000, 15_000):
            client.data(sid, BODY[at : at + 15_000])
        await holds(edge, 60_000)
        assert not edge.begun
        end()
        assert (await client.over(sid)).data == BODY[:60_000]
        assert edge.begun[0]["content-length"] == "60000" and "expect" not in edge.begun[0]
    client.close()


async def test_100_continue_is_sent_only_for_body_within_limit(edge, monkeypatch):
    monkeypatch.setattr("sidecar.proxy.http1_downstream.CONTINUE_S", 3600)
    await edge.write(buffered(MaxRequestBytes=5))
    async with calling(edge.port) as (reader, writer):
        writer.write(post(5, b"expect: 100-continue\r\n"))
        assert await head_of(reader) == b"HTTP/1.1 100 Continue\r\n\r\n"
        writer.write(b"12345")
        assert (await reader.readuntil(b"12345")).startswith(b"HTTP/1.1 200 ")
        writer.write(post(6, b"expect: 100-continue\r\n"))
        assert (await reader.read()).startswith(b"HTTP/1.1 413 ")


@pytest.mark.parametrize("buffering", [False, True])
async def test_client_receives_413_while_still_uploading(edge, buffering):
    both = gateway(listener(edge.port), listener(tls := free_port(), "shop", Name="tls"))
    await edge.write(SHOP, both, buffered(Buffering=buffering, MaxRequestBytes=10))
    body = bytes(4 * MIB)
    for wire in post(len(body)) + body, post() + chunk(body):
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", tls, ssl=trusting(), server_hostname="shop.test"
        )
        writer.write(wire)
        await writer.drain()
        head = await head_of(reader)
        writer.transport.abort()
        assert head.startswith(b"HTTP/1.1 413 ") and b"connection: close" in head
    client = await dial(edge.port)
    for sid, size in (1, 11), (3, 10):
        client.headers(sid, POST)
        client.data(sid, b"a")
        client.data(sid, bytes(size - 1), end=True)
    assert [(await client.over(it)).blocks[0][":status"] for it in (1, 3)] == ["413", "200"]
    assert len(edge.begun) == 1 or not buffering
    client.close()


async def test_grpc_and_websockets_are_not_buffered(edge):
    await edge.write(buffered("web", MaxRequestBytes=1))
    async with calling(edge.port) as (reader, writer):
        writer.write(SOCKET)
        assert (await head_of(reader)).startswith(b"HTTP/1.1 101 ")
        writer.write(b"\x81\x82\0\0\0\0hi")
        assert await reader.readexactly(4) == b"\x81\x02HI"
    client = await dial(edge.port)
    client.headers(1)
    client.data(1, b"more than one byte")
    assert (await client.over(1)).blocks[0]["x-weft-reason"] != "body_too_large"  # `web` speaks no gRPC
    client.close()


async def test_upload_time_is_outside_route_timeout_and_retry_resends_body(edge):
    retry = {"NumRetries": 1, "RetryOnStatusCodes": [503]}
    await edge.write(buffered(TimeoutFilter={"RequestTimeout": "60s"}, RetryFilter=retry))
    edge.statuses = [503]
    async with calling(edge.port) as (reader, writer):
        writer.write(post() + chunk(BODY[:50_000]))
        await holds(edge, 50_000)
        grow_old(edge, 100)
        writer.write(chunk(b""))
        assert (await head_of(reader)).startswith(b"HTTP/1.1 200 ")
        assert await reader.readexactly(50_000) == BODY[:50_000]
    assert [it["content-length"] for it in edge.begun] == ["50000"] * 2


async def test_a_mirror_gets_the_whole_request(edge):
    to = {"Mirrors": [{"Service": "app", "Percent": 100}]}
    await edge.write(
        {"Kind": "service-router", "Name": "web", "Routes": [{"Destination": to}]}, buffered("web")
    )
    async with calling(edge.port) as (_, writer):
        writer.write(post().replace(b" / ", b" /seen ") + chunk(BODY[:50_000]) + chunk(b""))
        await until(lambda: edge.begun, "the copy arrives")
    assert edge.begun[0]["content-length"] == "50000"


async def test_a_stalled_upload_ends_with_408(edge, monkeypatch):
    monkeypatch.setattr("sidecar.proxy.engine.TICK_S", 3600)
    await edge.write(gateway(listener(edge.port), ClientTimeouts={"RequestBody": "3s"}))
    client = await dial(edge.port)
    client.headers(1, POST)
    client.data(1, b"a")
    await client.pinged()
    await seconds_pass(4, edge.engine)
    assert (await client.over(1)).blocks[0][":status"] == "408"
    client.close()


async def test_ext_authz_check_runs_before_body_is_buffered(edge):
    goes_on = asyncio.Event()

    async def check(request):
        await goes_on.wait()
        return web.Response(status=200 if "cookie" in request.headers else 401, headers={"x-user": "ann"})

    await edge.serve("auth", await edge.app(check))
    guard = {"Service": "auth", "AllowedResponseHeaders": ["x-user"], "Timeout": "9s"}
    await edge.write(buffered(ExtAuthz=guard))
    async with AsyncExitStack() as stack:
        calls = [await stack.enter_async_context(calling(edge.port)) for _ in range(3)]
        for (_, writer), wire in zip(
            calls,
            (
                post() + chunk(BODY),
                post(None, b"cookie: a\r\n") + chunk(b"whole") + chunk(b""),
                post(None, b"cookie: a\r\n") + chunk(BODY),
            ),
            strict=True,
        ):
            writer.write(wire)
        await until(lambda: len(edge.engine.authorizers.downstream.streams) == 3, "all are held")
        assert not edge.buffers.uploads.used_pages
        goes_on.set()
        await until(lambda: edge.begun, "the whole one is sent")
        await holds(edge, len(BODY))
        await edge.write(buffered(ExtAuthz=guard, Headers=[{"Set": {"x-new": "1"}}]))
        calls[2][1].write(chunk(b""))
        assert [(await head_of(reader))[9:12] for reader, _ in calls] == [b"401", b"200", b"200"]
    seen = [(it["content-length"], it.getall("x-user"), "x-new" in it) for it in edge.begun]
    assert seen == [("5", ["ann"], False), (str(len(BODY)), ["ann"], True)]


async def test_buffered_upload_survives_service_change_and_gateway_drain(edge):
    await edge.write(buffered("web"))
    async with calling(edge.port) as (reader, writer):
        writer.write(post(2) + b"1")
        await until(lambda: edge.buffers.collecting, "the upload has begun")
        await edge.write(buffered())
        draining = asyncio.create_task(edge.engine.drain(30))
        await until(lambda: not edge.engine.bound_listeners(), "the drain has begun")
        writer.write(b"2")
        answer = await reader.read()
    assert answer.startswith(b"HTTP/1.1 200 ") and answer.endswith(b"12")
    await draining


async def test_slow_uploads_are_evicted_when_temp_file_is_full(edge):
    await edge.write(gateway(listener(edge.port), MaxTempFileMB=1))
    async with AsyncExitStack() as stack:
        slow = [await stack.enter_async_context(calling(edge.port)) for _ in range(4)]
        for at, (_, writer) in enumerate(slow, 1):
            writer.write(post(MIB) + bytes(MIB // 4))
            await holds(edge, at * MIB // 4)
            grow_old(edge, 60)
        assert (await edge.get("/", method="POST", data=b"small")).body == b"small"
        assert len(edge.buffers.collecting) == 4
        assert (await edge.get("/", method="POST", data=BODY[:200_000])).body == BODY[:200_000]
        head = await head_of(slow[0][0])
        assert head.startswith(b"HTTP/1.1 503 ") and b"temp_file_full" in head
        assert len(edge.buffers.collecting) == 3
    async with calling(edge.port) as (reader, writer):
        writer.write(post(MIB + 1))
        assert (await head_of(reader)).startswith(b"HTTP/1.1 413 ")


@pytest.mark.parametrize("fault", ["missing", "short of room"])
async def test_unusable_temp_dir_fails_only_large_uploads(edge, monkeypatch, tmp_path, fault):
    if fault == "missing":
        monkeypatch.setenv("TMPDIR", str(tmp_path / "missing"))
    else:
        leave_room(monkeypatch, tmp_path, 0)
    monkeypatch.setattr(temp_file, "UNWRITTEN_PAGES_MAX", 2)
    assert (await edge.get("/", method="POST", data=BODY)).status == 503
    assert (await edge.get("/", method="POST", data=b"small")).body == b"small"
    client = await stalled_download(edge)
    assert await take(client) == BODY


async def test_hung_disk_delays_only_large_uploads(edge, monkeypatch):
    monkeypatch.setattr(temp_file, "UNWRITTEN_PAGES_MAX", 2)
    answers, write = threading.Event(), temp_file.TempFile._write_pages
    monkeypatch.setattr(temp_file.TempFile, "_write_pages", lambda *it: answers.wait(60) and write(*it))
    upload = asyncio.create_task(edge.get("/", method="POST", data=BODY))
    try:
        await until(lambda: edge.buffers.uploads.is_busy, "the upload waits")
        assert (await edge.get("/", method="POST", data=b"small")).body == b"small"
        assert await take(await stalled_download(edge)) == BODY
        assert edge.buffers.uploads.used_pages == 2 and not upload.done()
    finally:
        answers.set()
    assert (await upload).body == BODY


async def test_pages_that_have_left_the_page_cache_are_read_in_a_thread(edge, monkeypatch):
    monkeypatch.setattr(temp_file, "UNWRITTEN_PAGES_MAX", 4)
    monkeypatch.setattr("os.preadv", lambda *_: 0)
    assert (await edge.get("/", method="POST", data=BODY)).body == BODY
    client = await stalled_download(edge)
    await until(lambda: not open_calls(edge), "the service is free")
    assert await take(client) == BODY


async def stalled_download(edge):
    client = await dial(edge.port, first=PREFACE + settings((4, 0)))
    client.headers(1, [(":method", "GET"), *POST[1:]], end=True)
    await until(lambda: client.heard(1).blocks, "the response begins")
    client.credit = False
    return client


async def take(client):
    client.send(frame(8, 0, 0, u32(1 << 30)) + frame(8, 0, 1, u32(1 << 30)))
    heard = await client.over(1)
    client.close()
    return heard.data


def open_calls(edge):
    return sum(len(it.streams) for pool in edge.engine.pools.values() for it in pool.connector.connections())


async def test_slow_download_releases_upstream_and_avoids_route_timeouts(edge):
    await edge.write(buffered(TimeoutFilter={"RequestTimeout": "60s", "IdleTimeout": "60s"}))
    client = await stalled_download(edge)
    await until(lambda: not open_calls(edge), "the service is free")
    assert edge.engine.outbox.buffered <= 3 * PAGE_BYTES
    (exchange,) = edge.engine._caller_exchanges()
    for seconds in 100, 200:
        on_timer(exchange, exchange.started + seconds)
    assert await take(client) == BODY


async def test_large_download_leaves_temp_file_space_for_others(edge):
    await edge.write(gateway(listener(edge.port), MaxTempFileMB=1))
    edge.download = BODY * 5
    large = await stalled_download(edge)
    await until(lambda: edge.buffers.downloads.used_pages * PAGE_BYTES > MIB // 3, "it is read ahead")
    edge.download = BODY[:150_000]
    small = await stalled_download(edge)
    await until(lambda: open_calls(edge) == 1, "the small one is read")
    assert (await take(large), await take(small)) == (BODY * 5, BODY[:150_000])


async def test_progressing_buffered_download_avoids_send_timeout(edge, monkeypatch):
    monkeypatch.setattr("sidecar.proxy.engine.TICK_S", 3600)
    await edge.write(gateway(listener(edge.port), ClientTimeouts={"Send": "3s"}))
    client = await stalled_download(edge)
    await until(lambda: not open_calls(edge), "the service is free")
    client.send(frame(8, 0, 0, u32(1 << 30)))
    for _ in range(6):
        client.send(frame(8, 0, 1, u32(PAGE_BYTES)))
        await client.pinged()
        await seconds_pass(1, edge.engine)
    await client.pinged()
    assert client.heard(1).reset is None
    await seconds_pass(4, edge.engine)
    assert (await client.over(1)).reset is not None
    client.close()
