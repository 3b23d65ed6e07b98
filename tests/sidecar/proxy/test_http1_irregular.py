"""What a caller gets of a response that breaks RFC 9112."""

import asyncio
import dataclasses

import aiohttp
import pytest
from structlog.testing import capture_logs

from sidecar.config.snapshot import AppPolicy, Protocol
from sidecar.config.traffic import HealthCheck, ProbeKind
from tests.support.data_plane.http1 import Serve, pair, raw_app
from tests.support.protocols.irregular_responses import CHUNKED, IRREGULAR, OK, REST
from tests.support.waiting import until

LAST = b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"


def _says(answer: bytes) -> Serve:
    """An application that answers in pieces, and closes."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        for at in range(0, len(answer), 8192):
            writer.write(answer[at : at + 8192])
            await asyncio.sleep(0)

    return serve


async def _given(answer: bytes) -> bytes:
    async with raw_app(_says(answer)) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        try:
            return await there.ask(LAST)
        except ConnectionError:
            return b""


async def test_noncompliant_but_unambiguous_responses_are_forwarded() -> None:
    cases = [answer for name, answer in IRREGULAR.items() if name != "many fields"]  # too many for aiohttp

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            head = await reader.readuntil(b"\r\n\r\n")
            writer.write(cases[int(head.split()[1][1:])])

    async with (
        raw_app(serve) as app,
        pair(app, app_protocol=Protocol.HTTP) as there,
        aiohttp.ClientSession(f"http://127.0.0.1:{there.port}") as session,
    ):
        for number, case in enumerate(cases):
            async with session.post(f"/{number}") as got:
                assert (got.status, got.headers["a"], await got.read()) == (200, "b c", b"hello"), case


LARGE = b"v" * 200_000


@pytest.mark.parametrize(
    "answer",
    [OK + b"X: %b\r\n" % LARGE + REST, CHUNKED + b"5\r\nhello\r\n0\r\nX: %b\r\n\r\n" % LARGE],
    ids=["head", "trailers"],
)
async def test_200_kb_of_response_headers_are_forwarded(answer: bytes) -> None:
    got = await _given(answer)
    assert got.startswith(OK) and b"hello" in got and b"\r\nx: %b\r\n" % LARGE in got


@pytest.mark.parametrize(
    ("answer", "problem"),
    [
        (OK + b"Content-Length: 4\r\n" + REST, "conflicting content-length headers"),
        (OK + b"X: secret\0\r\n" + REST, "the headers contain a NUL byte"),
        (OK + b"X: %b\r\n" % (b"secret" * 50_000) + REST, "the head of the message is over 262144 bytes"),
        (OK + b"X: secret", "the connection closed before the end of the headers"),
    ],
    ids=["lengths", "nul", "large", "cut"],
)
async def test_502_body_and_log_describe_malformed_response(answer: bytes, problem: str) -> None:
    with capture_logs() as logged:
        head, _, body = (await _given(answer)).partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 502 ") and b"x-weft-reason: malformed_response" in head
    assert body.decode() == f"weft: malformed response from the application: {problem}\n"
    assert [it["problem"] for it in logged if it.get("reason") == "malformed_response"] == [problem]


@pytest.mark.parametrize(
    ("rest", "problem"),
    [
        (b"5\r\nhel", "the connection closed before the end of the body"),
        (b"five\r\n", "a chunk size is malformed"),
    ],
)
async def test_log_gives_reason_for_truncated_body(rest: bytes, problem: str) -> None:
    with capture_logs() as logged:
        assert not (await _given(CHUNKED + rest)).endswith(b"0\r\n\r\n")
    assert [it["problem"] for it in logged if it.get("reason") == "malformed_response"] == [problem]


async def test_a_malformed_response_fails_a_health_check() -> None:
    check = HealthCheck(ProbeKind.HTTP, "/", interval_s=0.01, timeout_s=60)
    async with raw_app(_says(b"nonsense\r\n")) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        snapshot = there.orders.snapshot
        inbound = dataclasses.replace(snapshot.inbound, app_policy=AppPolicy(checks=(check,)))
        there.orders.swap_snapshot(dataclasses.replace(snapshot, inbound=inbound))
        await until(there.orders.unhealthy_reason, "the application counts as unhealthy")
