"""`Expect: 100-continue` is between the caller and the application (RFC 9110 section 10.1.1)."""

import asyncio
from collections.abc import Awaitable, Callable

import aiohttp
import pytest

from sidecar.config.snapshot import Address, Protocol
from tests.sidecar.proxy.upgrades import LAST, Seen
from tests.support.data_plane.http1 import aiohttp_app, calling, pair, raw_app
from tests.support.data_plane.proxy_engines import seconds_pass
from tests.support.protocols.wire import App, dial
from tests.support.waiting import until

HEAD = b"POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\nExpect: 100-continue\r\n"
ASK = HEAD + b"\r\n"
GO = b"HTTP/1.1 100 Continue\r\n\r\n"
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
POST = (
    *((":method", "POST"), (":scheme", "http"), (":path", "/"), (":authority", "a")),
    *(("content-length", "5"), ("expect", "100-continue")),
)
Serve = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class Judge:
    """An application that says what becomes of each body once a test lets it."""

    def __init__(self, answer: bytes, *, then: bytes = b"") -> None:
        self.answer, self.then = answer, then
        self.heads: list[bytes] = []
        self.bodies: list[bytes] = []
        self.go = asyncio.Event()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.heads.append(await reader.readuntil(b"\r\n\r\n"))
        await self.go.wait()
        writer.write(self.answer)
        self.bodies.append(await reader.read(5))
        writer.write(self.then)
        await reader.read()


async def test_100_continue_from_app_is_forwarded() -> None:
    judge = Judge(GO, then=OK)
    async with (
        raw_app(judge.serve) as app,
        pair(app, app_protocol=Protocol.HTTP) as there,
        calling(there.port) as (reader, writer),
    ):
        writer.write(ASK)
        await until(lambda: judge.heads, "the application is asked")
        assert b"\r\nexpect: 100-continue\r\n" in judge.heads[0]
        judge.go.set()
        assert await reader.readuntil(b"\r\n\r\n") == GO
        writer.write(b"hello")
        answer = await reader.readuntil(b"\r\n\r\nok")
        assert answer.startswith(b"HTTP/1.1 200 OK\r\n") and b"close" not in answer
        assert judge.bodies == [b"hello"]


@pytest.mark.parametrize("sends_all_the_same", [False, True])
async def test_app_rejection_before_body_is_forwarded_and_connection_closes(sends_all_the_same: bool) -> None:
    """Whether the body still comes nobody knows, so the connection ends, and the answer arrives whole."""
    judge = Judge(b"HTTP/1.1 413 Content Too Large\r\nContent-Length: 2\r\n\r\nno")
    async with (
        raw_app(judge.serve) as app,
        pair(app, app_protocol=Protocol.HTTP) as there,
        calling(there.port) as (reader, writer),
    ):
        writer.write(ASK)
        judge.go.set()
        answer = await reader.read()
        assert answer.startswith(b"HTTP/1.1 413 ") and answer.endswith(b"\r\n\r\nno")
        assert b"connection: close\r\n" in answer
        if sends_all_the_same:
            writer.write(b"hello")

            async def has_closed() -> bool:
                await seconds_pass(1, there.web)
                return not there.web.outbound["orders"].connections

            await until(has_closed, "our side closes")
        await until(lambda: judge.bodies, "the application's connection ends")
        assert judge.bodies == [b""]


async def test_sidecar_denial_is_sent_without_100_continue() -> None:
    async with aiohttp_app() as app, pair(app, app_protocol=Protocol.HTTP, rules=()) as there:
        assert (await there.ask(ASK)).startswith(b"HTTP/1.1 403 ")


async def test_sidecar_sends_100_continue_if_app_ignores_expect() -> None:
    judge = Judge(b"", then=OK)
    judge.go.set()
    async with (
        raw_app(judge.serve) as app,
        pair(app, app_protocol=Protocol.HTTP) as there,
        calling(there.port) as (reader, writer),
    ):
        writer.write(ASK)
        assert await reader.readuntil(b"\r\n\r\n") == GO
        writer.write(b"hello")
        assert (await reader.readuntil(b"\r\n\r\nok")).startswith(b"HTTP/1.1 200 OK\r\n")
        assert judge.bodies == [b"hello"]


async def test_no_100_continue_if_client_already_sent_body() -> None:
    judge = Judge(b"", then=OK)
    judge.go.set()
    async with raw_app(judge.serve) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        assert (await there.ask(ASK + b"hello", b"\r\n\r\nok")).startswith(b"HTTP/1.1 200 OK\r\n")


@pytest.mark.parametrize("over_http_2", [False, True])
async def test_rejected_body_is_not_smuggled_as_next_request(over_http_2: bool) -> None:
    """An application that refuses a body may read what comes behind the head as the next request: it gets
    nothing that no rule has judged."""
    seen = Seen(b"413 Content Too Large\r\nContent-Length: 2\r\n\r\nno")
    length = len(LAST)
    async with raw_app(seen.serve) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        if over_http_2:
            wire = await dial(there.port)
            wire.headers(1, [(name, str(length) if name == "content-length" else it) for name, it in POST])
            wire.data(1, LAST, end=True)
            assert (await wire.over(1)).data == b"no"
            wire.close()
        else:
            answer = await there.ask(ASK.replace(b": 5", b": %d" % length) + LAST, b"\r\n\r\nno")
            assert answer.startswith(b"HTTP/1.1 413 ")
        await until(
            lambda: not there.orders.apps.http1.connector.connections(), "the application's connection ends"
        )
        assert len(seen.heads) == 1
        await until(lambda: there.orders.outbox.buffered == 0, "nothing is held")


@pytest.mark.parametrize("trailers", [b"", b"X-Sum: 5\r\n"])
@pytest.mark.parametrize("body", [b"", b"5\r\nhello\r\n"])
async def test_body_sent_before_100_continue_arrives_intact(body: bytes, trailers: bytes) -> None:
    whole = body + b"0\r\n" + trailers.lower() + b"\r\n"
    got: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        await asked.wait()
        writer.write(GO)
        got.append(await reader.readexactly(len(whole)))
        writer.write(OK)
        await reader.read()

    asked = asyncio.Event()
    async with (
        raw_app(serve) as app,
        pair(app, app_protocol=Protocol.HTTP) as there,
        calling(there.port) as (reader, writer),
    ):
        head = ASK.replace(b"Content-Length: 5", b"Transfer-Encoding: chunked")
        writer.write(head + body + b"0\r\n" + trailers + b"\r\n")
        (conn,) = await until(there.orders.apps.http1.connector.connections, "the application is asked")
        await until(lambda: any(it.peer.state & 1 for it in conn.streams.values()), "the body has come")
        asked.set()
        assert (await reader.readuntil(b"\r\n\r\nok")).startswith(GO + b"HTTP/1.1 200 OK\r\n")
        assert got == [whole]


async def test_expect_is_stripped_without_body_or_in_http_1_0() -> None:
    async with aiohttp_app() as app, pair(app, app_protocol=Protocol.HTTP) as there:
        ask = b"GET /seen HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nConnection: close\r\n\r\n"
        assert b"expect" not in (await there.ask(ask)).lower()
        ask = b"POST /seen HTTP/1.0\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\nhi"
        assert b"expect" not in (await there.ask(ask)).lower()


@pytest.mark.parametrize("refuses", [False, True])
async def test_expect_works_for_http2_client(refuses: bool) -> None:
    judge = Judge(OK if refuses else GO, then=b"" if refuses else OK)
    async with raw_app(judge.serve) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        wire = await dial(there.port)
        wire.headers(1, POST)
        await until(lambda: judge.heads, "the application is asked")
        assert b"\r\nexpect: 100-continue\r\n" in judge.heads[0]
        judge.go.set()
        await until(lambda: wire.heard(1).blocks, "the application's word comes")
        if not refuses:
            assert wire.heard(1).blocks[0] == {":status": "100"}
            wire.data(1, b"hello", end=True)
        heard = await wire.over(1)
        assert heard.blocks[-1][":status"] == "200" and heard.data == b"ok"
        wire.close()
        await until(lambda: judge.bodies, "the body came, or the connection ended")
        assert judge.bodies == [b"" if refuses else b"hello"]


async def test_expect_works_for_http2_app() -> None:
    server = await App().start()
    async with (
        pair(Address("127.0.0.1", server.port), app_protocol=Protocol.HTTP2) as there,
        calling(there.port) as (reader, writer),
    ):
        writer.write(ASK)
        wire = await server.wire()
        (sid,) = await wire.asked()
        assert wire.heard(sid).blocks[0]["expect"] == "100-continue"
        wire.headers(sid, ((":status", "100"),))
        assert await reader.readuntil(b"\r\n\r\n") == GO
        writer.write(b"hello")
        assert (await wire.over(sid)).data == b"hello"
        wire.headers(sid, ((":status", "204"),), end=True)
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 204 ")
    server.close()


async def test_expect_works_between_aiohttp_client_and_server() -> None:
    async with (
        aiohttp_app() as app,
        pair(app, app_protocol=Protocol.HTTP) as there,
        aiohttp.ClientSession(f"http://127.0.0.1:{there.port}") as session,
    ):
        for body in (b"hello", bytes(300_000)):
            async with session.post("/echo", data=body, expect100=True) as answer:
                assert (answer.status, await answer.read()) == (200, body)
