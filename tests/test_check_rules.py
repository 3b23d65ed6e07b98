"""Each kind of check judges an HTTP status as the manual's table says."""

import asyncio
import re
import socket
import struct
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace

import pytest
from aiohttp import web

from sidecar.config.snapshot import Address, AppPolicy, Protocol
from sidecar.config.traffic import HealthCheck, ProbeKind
from tests.registry.local_services.probing import http_server, prober
from tests.support.data_plane.proxy_engines import EngineMesh
from tests.support.sources import PROJECT
from tests.support.waiting import until
from weft_instance.supervisor.application_check import Checks, check

ROWS = {200: "200 to", 299: "200 to", 302: "301, 302", 304: "any other from", 429: "429", 503: "503"}
ROWS |= {404: "any other |", 500: "any other |"}
WORDS = {"passing": "passes", "warning": "warns", "critical": "fails"}


async def by_agent(port):
    async with prober() as probe:
        outcome = await probe("http", http=f"http://127.0.0.1:{port}/health")
    return "is followed" if outcome.output.endswith("moved") else WORDS[outcome.status]


async def by_supervisor(port):
    verdict = await check(port, Checks("/health"))
    if verdict.is_healthy:
        return "passes"
    return "fails, unless busy" if verdict.failure.is_due_to_load(is_busy=True) else "fails"


async def by_sidecar(port, asked):
    mesh = EngineMesh()
    snapshot = mesh.snapshot("orders", app=Address("127.0.0.1", port))
    policy = AppPolicy(checks=(HealthCheck(ProbeKind.HTTP, "/health", 0.02, 30.0, unhealthy_threshold=1),))
    inbound = replace(snapshot.inbound, app_policy=policy, app_protocol=Protocol.HTTP)
    try:
        engine = await mesh.engine(replace(snapshot, inbound=inbound))
        asked.clear()
        await until(lambda: asked.count("/health") > 1, "the first probe is judged")
        return "fails" if engine.unhealthy_reason() else "passes"
    finally:
        await mesh.close()


@pytest.mark.parametrize("status", ROWS)
async def test_status_is_judged_as_the_manual_says(status):
    def answer(request):
        asked.append(request.path)
        if request.path == "/moved":
            return web.Response(text="moved")
        return web.Response(status=status, headers={"Location": "/moved"})

    asked = []
    page = (PROJECT / "docs/reference/checks.md").read_text()
    (row,) = re.findall(rf"^\| {re.escape(ROWS[status])}.*", page, re.MULTILINE)
    agent, supervisor, sidecar = (cell.strip() for cell in row.split("|")[2:5])
    async with http_server(answer) as url:
        port = int(url.rstrip("/").rpartition(":")[2])
        assert await by_agent(port) == agent.partition(",")[0]
        assert await by_supervisor(port) == supervisor
        assert await by_sidecar(port, asked) == sidecar.partition(",")[0]


async def test_redirect_to_a_wildcard_host_means_loopback():
    def answer(request):
        location = f"http://0.0.0.0:{request.url.port}/moved"
        return web.Response(status=200 if request.path == "/moved" else 302, headers={"Location": location})

    async with http_server(answer) as url:
        assert await by_agent(int(url.rstrip("/").rpartition(":")[2])) == "passes"


async def close(_reader, _writer):
    """The server closes the connection as soon as this returns."""


async def stay(reader, _writer):
    await reader.read()


async def reset(_reader, writer):
    writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


async def drip(reader, writer):
    while not reader.at_eof():
        writer.write(b"x")
        await writer.drain()
        await asyncio.sleep(1)


async def flood(_reader, writer):
    while True:
        writer.write(b"x" * 65536)
        await writer.drain()


START = "HTTP/1.1 {} Words\r\n"
LENGTH = START + "Content-Length: 99\r\n\r\nup"
CHUNKED = START + "Transfer-Encoding: chunked\r\n\r\n"
IRREGULAR = {
    "short": (LENGTH, close),
    "short and open": (LENGTH, stay),
    "short and reset": (LENGTH, reset),
    "slow": (LENGTH, drip),
    "long": (START + "Content-Length: 2\r\n\r\nup and more", close),
    "no length and open": (START + "\r\nup", stay),
    "no length and reset": (START + "\r\nup", reset),
    "endless": (START + "\r\nup", flood),
    "invalid length": (START + "Content-Length: -1\r\n\r\nup", close),
    "no last chunk": (CHUNKED + "2\r\nup\r\n", close),
    "short chunk": (CHUNKED + "9\r\nup", close),
    "invalid chunk": (CHUNKED + "2\r\nup\r\nzz\r\n", stay),
    "endless line after a chunk": (CHUNKED + "2\r\nup", flood),
    "not compressed": (START + "Content-Encoding: gzip\r\nContent-Length: 2\r\n\r\nup", stay),
    "HTTP/1.0 with bare LF": ("HTTP/1.0 {}\nA: b\n\nup", close),
    "odd headers": (START + "A: b\r\n folded\r\nC : ä\r\nD:\r\nno colon\r\n\r\nup", close),
    "interim answers": ("HTTP/1.1 100 Go\r\n\r\nHTTP/1.1 103 Hint\r\nLink: </a>\r\n\r\n" + LENGTH, reset),
}


@asynccontextmanager
async def answering(response, then):
    """Gives the port of a server that sends `response`, and goes on as `then` does."""
    ended = []

    async def answer(reader, writer):
        with closing(writer), suppress(ConnectionError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(response.encode())
            await then(reader, writer)
        ended.append(writer)

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1]
        await until(lambda: ended, "the prober leaves")


@pytest.mark.parametrize(("status", "verdict"), [(200, "passing"), (429, "warning"), (500, "critical")])
@pytest.mark.parametrize("kind", IRREGULAR)
async def test_status_decides_however_irregular_the_rest(kind, status, verdict):
    response, then = IRREGULAR[kind]
    async with answering(response.format(status), then) as port, prober() as probe:
        of_agent = await probe("http", http=f"http://127.0.0.1:{port}/")
    async with answering(response.format(status), then) as port:
        of_supervisor = await check(port, Checks("/"))
    assert of_agent.status == verdict
    assert "Output: up" in of_agent.output
    assert (of_supervisor.is_healthy, of_supervisor.note) == (status == 200, f"GET /: {status}")
