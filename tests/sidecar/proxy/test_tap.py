"""`/tap`: who looks sees the requests that it asked for, without secrets; nobody pays when nobody looks."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from typing import Any

import pytest

from sidecar.admin.server import Admin
from sidecar.errors import TapsFull
from sidecar.proxy.engine import Engine
from sidecar.telemetry.calls import REDACTED
from sidecar.telemetry.counters import TAPPED
from sidecar.telemetry.sinks import TAPS_MAX, Sinks
from sidecar.telemetry.stats import Telemetry
from sidecar.telemetry.tap import QUEUE_MAX
from sidecar.telemetry.tap_feed import open_feed
from tests.support.data_plane.http1 import Pair, aiohttp_app, pair
from tests.support.protocols.otlp import ended
from tests.support.waiting import until
from weft.kernel.clock import Clock, SystemClock
from weft.protocol.tap_query import InvalidTapQuery, TapFilter


class Reader:
    """One who reads `/tap`."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    async def line(self) -> dict[str, Any]:
        async with asyncio.timeout(20):
            return dict(json.loads(await self.reader.readline()))


@asynccontextmanager
async def reading(engine: Engine, query: str = "") -> AsyncIterator[Reader]:
    admin = Admin({}, {"/tap": partial(open_feed, engine.sinks)})
    host, _, port = (await admin.start("127.0.0.1", 0)).rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    try:
        writer.write(f"GET /tap?{query} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
        head = await reader.readuntil(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 200 ") and b"application/x-ndjson" in head
        yield Reader(reader, writer)
    finally:
        writer.close()
        await until(lambda: not engine.sinks.taps, "the tap is gone with its reader")
        await admin.close()


@pytest.fixture
async def there() -> AsyncIterator[Pair]:
    async with aiohttp_app() as app, pair(app) as running:
        yield running


async def get(there: Pair, path: str, *lines: str) -> None:
    asked = (f"GET {path} HTTP/1.1", "Host: orders", "Connection: close", *lines, "")
    assert (await there.ask("".join(f"{line}\r\n" for line in asked).encode())).startswith(b"HTTP/1.1 ")


async def test_tap_shows_live_requests_with_secrets_redacted(there: Pair) -> None:
    async with reading(there.web) as tap:
        await get(there, "/seen?token=s3cret", "Authorization: Bearer s3cret", "User-Agent: test")
        line = await tap.line()
    assert (line["method"], line["path"], line["http_status"]) == ("GET", "/seen", 200)
    assert (line["direction"], line["source"], line["destination"]) == ("outbound", "web", "orders")
    assert dict(line["headers"]) == {"user-agent": "test", "authorization": REDACTED}
    assert "s3cret" not in json.dumps(line)


async def test_tap_shows_only_requests_matching_filter(there: Pair) -> None:
    async with reading(there.orders, "status=503,404&path=/status/&direction=inbound") as tap:
        for path in ("/seen", "/status/200", "/status/404", "/nowhere", "/status/503"):
            await get(there, path)
        assert [(await tap.line())["http_status"] for _ in range(2)] == [404, 503]
    async with reading(there.orders, "failed=true") as tap:
        for status in (200, 404, 500):
            await get(there, f"/status/{status}")
        assert (await tap.line())["http_status"] == 500


async def test_observer_is_removed_when_no_tap_is_open(there: Pair) -> None:
    sides = list(there.web._managers())
    async with reading(there.web):
        assert all(side.observer is not None for side in sides)
    assert all(side.observer is None for side in sides)


async def test_tap_expires_after_its_duration(there: Pair) -> None:
    async with reading(there.web, "seconds=0.1") as tap:
        assert await asyncio.wait_for(tap.reader.read(), 20) == b""


async def test_full_tap_queue_drops_and_counts_requests() -> None:
    telemetry = Telemetry()
    sinks = Sinks(telemetry, SystemClock())
    with sinks.open_tap(TapFilter(), 1000.0) as tap:
        for _ in range(QUEUE_MAX + 5):
            tap.offer(ended())
    assert telemetry.count(TAPPED, "dropped").value == 5


def test_requests_over_tap_rate_are_dropped_and_counted() -> None:
    class Still(SystemClock):
        now = 0.0

        def monotonic(self) -> float:
            return self.now

    clock: Clock = (still := Still())
    telemetry = Telemetry()
    with Sinks(telemetry, clock).open_tap(TapFilter(), 10.0) as tap:
        assert sum(tap.try_acquire() for _ in range(15)) == 10
        still.now += 0.5
        assert sum(tap.try_acquire() for _ in range(15)) == 5
    assert telemetry.count(TAPPED, "dropped").value == 15


def test_concurrent_taps_are_limited() -> None:
    sinks = Sinks(Telemetry(), SystemClock())
    with ExitStack() as stack:
        for _ in range(TAPS_MAX):
            stack.enter_context(sinks.open_tap(TapFilter(), 1.0))
        with pytest.raises(TapsFull):
            stack.enter_context(sinks.open_tap(TapFilter(), 1.0))
    assert not sinks.taps


@pytest.mark.parametrize(
    ("query", "says"),
    [
        ("status=UNAVAILABEL", "status 'UNAVAILABEL' is not valid"),
        ("status=600", "status '600' is not valid"),
        ("status=", "status '' is not valid"),
        ("stats=1", "'stats' must be one of status, method"),
        ("direction=up", "direction must be inbound or outbound, not 'up'"),
        ("failed=1", "failed must be true or false, not '1'"),
        ("rate=0", "rate must be a number above 0 and at most 1000, not '0'"),
        ("rate=nan", "rate must be a number above 0 and at most 1000, not 'nan'"),
        ("seconds=3601", "seconds must be a number above 0 and at most 3600, not '3601'"),
        ("path=a&path=b", "is specified twice"),
        ("path=" + "a" * 1025, "path is longer than 1024"),
        ("&".join(f"a{n}=1" for n in range(20)), "more than 16 fields"),
    ],
)
def test_invalid_tap_query_is_rejected(query: str, says: str) -> None:
    with (
        pytest.raises(InvalidTapQuery, match=says.replace("(", r"\(")),
        open_feed(Sinks(Telemetry(), SystemClock()), query),
    ):
        pass


def test_status_filter_accepts_names_numbers_and_classes() -> None:
    sinks = Sinks(Telemetry(), SystemClock())
    with open_feed(sinks, "status=UNAVAILABLE,13,404,5xx"):
        (tap,) = sinks.taps
        assert tap.filter.grpc_statuses == {14, 13}
        assert tap.filter.http_statuses == {404, *range(500, 600)}


async def test_invalid_tap_query_gets_400_with_hint(there: Pair) -> None:
    admin = Admin({}, {"/tap": partial(open_feed, there.web.sinks)})
    port = int((await admin.start("127.0.0.1", 0)).rpartition(":")[2])
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"GET /tap?status=x HTTP/1.1\r\nHost: localhost\r\n\r\n")
    answer = await reader.read()
    assert answer.startswith(b"HTTP/1.1 400 ") and b"use one such as UNAVAILABLE, 503 or 5xx" in answer
    writer.close()
    await admin.close()
