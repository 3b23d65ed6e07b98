"""The waits on TCP connections, as the caller's sidecar reports them. Only a test moves the time."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack

import pytest

from registry.measurements.tally import Tally
from sidecar.config.snapshot import Protocol
from tests.sidecar.proxy.test_call_stats import ReportingEngines, world  # noqa: F401
from tests.support.data_plane.http1 import calling, raw_app
from tests.support.waiting import until
from weft.pb.mesh.v1.observe_pb2 import Waits

End = tuple[asyncio.StreamReader, asyncio.StreamWriter]
QUERY = b"\0\1 query"


async def say(sender: End, receiver: End) -> None:
    sender[1].write(QUERY)
    await receiver[0].readexactly(len(QUERY))


class Database:
    """The test plays both ends of each connection."""

    def __init__(self, engines: ReportingEngines, stack: AsyncExitStack) -> None:
        self.engines, self._stack = engines, stack
        self._accepted: asyncio.Queue[End] = asyncio.Queue()
        self._ended = asyncio.Event()

    async def start(self) -> None:
        async def serve(*end) -> None:
            self._accepted.put_nowait(end)
            await self._ended.wait()

        await self.engines.start(await self._stack.enter_async_context(raw_app(serve)), Protocol.TCP)
        self._stack.callback(self._ended.set)

    async def connect(self, first: bytes = QUERY) -> tuple[End, End]:
        client = await self._stack.enter_async_context(calling(self.engines.port))
        client[1].write(first)
        server = await self._accepted.get()
        await server[0].readexactly(len(first))
        return client, server

    async def pooled(self) -> tuple[End, End]:
        """A connection whose first query has been answered and reported."""
        client, server = await self.connect()
        await say(server, client)
        self.report()
        return client, server

    def passes(self, seconds: float) -> None:
        self.engines.clock.now += seconds

    def report(self) -> Waits | None:
        assert not self.engines.callee.take().waits
        (waits,) = self.engines.caller.take().waits or [None]
        return waits


def answered_s(waits: Waits) -> float:
    """The length of the one answered wait."""
    assert waits.fine_latency == (1).to_bytes(4, "little")
    return Tally(fine=1 << 32 * waits.fine_first).quantile_s(1)


@pytest.fixture
async def db(world: ReportingEngines) -> AsyncIterator[Database]:  # noqa: F811
    async with AsyncExitStack() as stack:
        await (made := Database(world, stack)).start()
        yield made


@pytest.mark.parametrize(("seconds", "long_ms"), [(0.02, 0), (0.5, 500)])
async def test_wait_runs_from_the_query_to_the_first_bytes_of_its_answer(db, seconds, long_ms):
    client, server = await db.pooled()
    db.passes(60)
    await say(client, server)
    for _ in range(2):
        db.passes(seconds)
        await say(server, client)
    waits = db.report()
    assert (waits.peer, waits.long_ms, waits.open) == ("orders", long_ms, 0)
    assert answered_s(waits) == pytest.approx(seconds, rel=0.05)


async def test_open_waits_are_in_each_report_and_their_time_counts_once(db):
    connections = [await db.pooled() for _ in range(2)]
    for client, server in connections:
        await say(client, server)
        db.passes(2)
    for long_ms, longest_ms in (6000, 4000), (2000, 5000):
        waits = db.report()
        assert (waits.open, waits.long_ms, waits.longest_ms) == (2, long_ms, longest_ms)
        db.passes(1)
    await say(*reversed(connections[0]))
    waits = db.report()
    assert (waits.open, waits.long_ms, waits.longest_ms) == (1, 2000, 4000)
    assert answered_s(waits) == pytest.approx(6, rel=0.05)
    metrics = "wait_seconds_count", "long_wait_seconds_total", "open_waits", "longest_open_wait_seconds"
    lines = (line for name in metrics for line in db.engines.caller.lines(f"weft_tcp_{name}"))
    assert [float(line.split()[-1]) for line in lines] == [3, 10, 1, 4]


async def test_idle_pooled_connection_and_pushed_messages_are_no_waits(db):
    client, server = await db.pooled()
    for _ in range(2):
        db.passes(60)
        assert db.report() is None
        await say(server, client)


async def test_greeting_is_no_wait(db):
    client, server = await db.connect(first=b"")
    db.passes(3)
    await say(server, client)
    assert db.report() is None
    await say(client, server)
    db.passes(0.01)
    await say(server, client)
    assert answered_s(db.report()) == pytest.approx(0.01, rel=0.05)


async def test_upload_waits_only_from_its_last_bytes(db):
    client, server = await db.pooled()
    for _ in range(6):
        await say(client, server)
        db.passes(0.2)
        assert db.report() is None
    await say(server, client)
    assert answered_s(db.report()) == pytest.approx(0.2, rel=0.05)


async def test_stream_to_a_server_that_never_answers_is_no_wait(db):
    await db.connect()
    db.passes(60)
    assert db.report() is None


async def test_client_that_goes_on_without_an_answer_is_no_longer_taken_to_wait(db):
    """As with logs over TLS, whose handshake had answers."""
    client, server = await db.pooled()
    for _ in range(2):
        await say(client, server)
        db.passes(30)
    assert db.report() is None
    await say(server, client)
    assert db.report().long_ms == 0


async def test_client_waits_on_after_its_half_close(db):
    client, server = await db.pooled()
    await say(client, server)
    client[1].write_eof()
    await server[0].read()
    db.passes(2)
    assert db.report().open == 1
    await say(server, client)
    assert answered_s(db.report()) == pytest.approx(2, rel=0.05)


async def test_nothing_is_awaited_from_a_server_that_has_closed_its_side(db):
    client, server = await db.pooled()
    server[1].write_eof()
    await client[0].read()
    await say(client, server)
    db.passes(2)
    assert db.report() is None


async def test_client_that_does_not_read_its_answer_does_not_wait(db):
    client, server = await db.pooled()
    server[1].write(bytes(32 * 1024 * 1024))
    callers = db.engines.web.outbound["orders"].connections
    await until(lambda: any(conn.paused for conn in callers), "the sidecar cannot write")
    await say(client, server)
    db.passes(2)
    assert db.report() is None
    server[1].transport.abort()
