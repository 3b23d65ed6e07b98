"""Connections on the event loop that servers run on, with and without TLS: who does not read is let go.

uvloop's TLS transports tell nothing of what waits beneath them, which is why the kernel is asked.
"""

import asyncio
import ssl
import time
from collections.abc import Callable
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import pytest
import uvloop
from aiohttp import web

from registry.api.connection import Connections
from registry.limits.guard import Limits
from registry.limits.refusals import Limit
from registry.limits.settings import LimitSettings
from tests.support.identity.pki import self_signed_pem
from tests.support.waiting import until

ANSWER_BYTES = 30_000_000  # more than the kernel's buffers on both sides


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("registry.limits.settings.STALL_S", 0.2)
    monkeypatch.setattr("registry.api.connection.SWEEP_S", 0.05)


@pytest.fixture
def tls(tmp_path: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    certificate, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    for path, pem in zip((certificate, key), self_signed_pem(), strict=True):
        path.write_bytes(pem)
    context.load_cert_chain(certificate, key)
    return context


async def answer(_request: web.BaseRequest) -> web.Response:
    return web.Response(body=bytes(ANSWER_BYTES))


async def asked(
    tls: ssl.SSLContext | None, then: Callable[[Limits, asyncio.StreamReader], Any]
) -> dict[Limit, int]:
    """Asks for the answer, and leaves what follows to `then`."""
    limits = Limits(LimitSettings(), time.monotonic)
    connections = Connections(answer, limits, handler_cancellation=True, access_log=None)
    connections.start()
    listener = await asyncio.get_running_loop().create_server(connections, "127.0.0.1", 0, ssl=tls)
    port = listener.sockets[0].getsockname()[1]
    client = ssl.create_default_context() if tls else None
    if client:
        client.check_hostname, client.verify_mode = False, ssl.CERT_NONE
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=client, limit=1024)
    try:
        writer.write(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        await then(limits, reader)
    finally:
        writer.transport.abort()
        listener.close()
        await connections.stop()
        await connections.shutdown(1)
    return limits.counts()


async def not_reading(limits: Limits, _reader: asyncio.StreamReader) -> None:
    await until(lambda: limits.counts()[Limit.SLOW_READER] == 1, "the client is let go")
    await until(lambda: limits.connections.total == 0, "its place is free")


async def reading_steadily(_limits: Limits, reader: asyncio.StreamReader) -> None:
    found = 0
    while some := await reader.read(300_000):
        found += len(some)
        await asyncio.sleep(0.01)  # about a second in all: five times the patience
    assert found > ANSWER_BYTES


@pytest.mark.parametrize("over", ["plaintext", "TLS"])
@pytest.mark.parametrize("loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
@pytest.mark.system
def test_client_that_does_not_read_is_disconnected(loop: Any, over: str, tls: ssl.SSLContext) -> None:
    with asyncio.Runner(loop_factory=loop) as runner:
        runner.run(asked(tls if over == "TLS" else None, not_reading))


@pytest.mark.parametrize("over", ["plaintext", "TLS"])
@pytest.mark.parametrize("loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
@pytest.mark.system
def test_steady_reader_gets_full_response(loop: Any, over: str, tls: ssl.SSLContext) -> None:
    with asyncio.Runner(loop_factory=loop) as runner:
        counts = runner.run(asked(tls if over == "TLS" else None, reading_steadily))
    assert counts[Limit.SLOW_READER] == 0


@pytest.mark.parametrize("loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def test_timeout_sweep_tolerates_closing_tls_connection(
    loop: Any, tls: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A TLS transport loses its socket one turn of the loop before its protocol hears of it."""
    taken: list[Any] = []
    take = Connections.try_add
    monkeypatch.setattr(Connections, "try_add", lambda self, it: taken.append(it) or take(self, it))

    async def sweeping(limits: Limits, reader: asyncio.StreamReader) -> None:
        await reader.read(1)
        taken[0].abort()
        while limits.connections.total:
            assert taken[0].exceeded_timeout(0.0) is None
            await asyncio.sleep(0)

    with asyncio.Runner(loop_factory=loop) as runner:
        runner.run(asked(tls, sweeping))


@asynccontextmanager
async def raw(client):
    host, _, port = client.registry.http.partition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    with closing(writer):
        async with asyncio.timeout(20):
            yield reader, writer


@pytest.mark.parametrize("end", [b"\r", b"x" * 20_000], ids=["carriage return", "too long"])
async def test_the_log_does_not_quote_a_malformed_request(client, caplog, end) -> None:
    async with raw(client) as (reader, writer):
        writer.write(b"GET / HTTP/1.1\r\nHost: localhost\r\nX-Consul-Token: hush" + end + b"\r\n\r\n")
        assert b" 400 " in await reader.readline()
    assert "malformed" in caplog.text
    assert "hush" not in caplog.text


@pytest.mark.parametrize(
    ("more", "status"),
    [
        (b"Content-Type: application/json\r\n" * 2, b"200"),
        (b"Content-Type: application/octet-stream\r\nContent-Type: application/json\r\n", b"200"),
        (b"Content-Length: 74\r\n", b"400"),
        (b"Host: localhost\r\n", b"400"),
        (b"Transfer-Encoding: chunked\r\n" * 2, b"400"),
    ],
)
async def test_only_content_type_header_may_be_duplicated(client, more, status) -> None:
    body = b"PUT / \r\n" + b"Content-Type: application/json\r\n" * 2 + b"\r\n"
    async with raw(client) as (reader, writer):
        writer.write(
            b"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 74\r\n" + more + b"\r\n" + body
        )
        assert status in await reader.readline()
    assert (await client.call("GET", "/v1/kv/a?raw"))[2] == body * (status == b"200")


async def test_a_client_that_expects_100_continue_gets_it(client) -> None:
    async with raw(client) as (reader, writer):
        writer.write(b"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n")
        writer.write(b"Expect: 100-Continue\r\n\r\n")
        assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
        writer.write(b"x")
        assert b" 200 " in await reader.readline()
