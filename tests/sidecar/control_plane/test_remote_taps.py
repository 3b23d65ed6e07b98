"""Taps that the registry asks for: told, bounded, gone when they are over."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

from sidecar.control_plane.remote_taps import BATCH_MAX, RemoteTaps
from sidecar.telemetry.sinks import TAPS_MAX, Sinks
from sidecar.telemetry.stats import Telemetry
from sidecar.telemetry.tap import QUEUE_MAX
from sidecar.telemetry.tap_feed import open_feed
from tests.support.protocols.otlp import ended
from tests.support.waiting import until
from weft.kernel.clock import SystemClock
from weft.pb.mesh.v1.observe_pb2 import Observation, Tapped


class Stream:
    """What a stream has taken, while it takes anything."""

    def __init__(self) -> None:
        self.told: list[Tapped] = []
        self.takes = asyncio.Event()
        self.takes.set()
        self.sinks = Sinks(Telemetry(), SystemClock())
        self.taps = RemoteTaps(partial(open_feed, self.sinks), self.send)

    async def send(self, observation: Observation) -> None:
        await self.takes.wait()
        self.told.append(observation.tapped)

    async def begun(self, count: int = 1) -> None:
        await until(lambda: len(self.sinks.taps) == count, f"{count} taps")

    def requests(self) -> int:
        return sum(len(message.requests) for message in self.told)


@asynccontextmanager
async def running() -> AsyncIterator[Stream]:
    stream = Stream()
    try:
        yield stream
    finally:
        await stream.taps.close()
        assert not stream.sinks.taps, "nobody looks any more, so nobody pays"


async def test_tap_streams_requests_until_registry_ends_it() -> None:
    async with running() as stream:
        stream.taps.start(7, "direction=outbound")
        await stream.begun()
        stream.sinks.taps[0].offer(ended())
        await until(stream.requests, "it is told")
        (message,) = stream.told
        told = json.loads(message.requests[0])
        assert (message.id, told["path"], told["grpc_status"]) == (7, "/shop.Orders/Get", 14)
        stream.taps.stop(7)
        await stream.begun(0)


async def test_tap_expires_after_its_duration() -> None:
    async with running() as stream:
        stream.taps.start(1, "seconds=0.05")
        await stream.begun()
        await stream.begun(0)
        assert stream.told == []


async def test_invalid_filter_and_too_many_taps_are_reported() -> None:
    async with running() as stream:
        stream.taps.start(1, "status=nonsense")
        await until(lambda: stream.told, "an answer")
        assert (
            stream.told[0].error == "status 'nonsense' is not valid: use one such as UNAVAILABLE, 503 or 5xx"
        )
        for number in range(2, TAPS_MAX + 3):
            stream.taps.start(number, "")
        await until(lambda: len(stream.told) == 2, "one is too many")
        assert stream.told[1].error == f"{TAPS_MAX} taps are open already; close one"


async def test_blocked_stream_drops_requests_and_counts_them() -> None:
    async with running() as stream:
        stream.takes.clear()
        stream.taps.start(1, "")
        await stream.begun()
        (tap,) = stream.sinks.taps
        tap.offer(ended())
        await until(tap.queue.empty, "the first one waits for the stream")
        for _ in range(QUEUE_MAX + 5):
            tap.offer(ended())
        stream.takes.set()
        await until(lambda: stream.requests() == QUEUE_MAX + 1, "all that were kept")
        assert sum(message.lost for message in stream.told) == 5
        assert max(len(message.requests) for message in stream.told) <= BATCH_MAX


async def test_starting_and_stopping_tap_are_idempotent() -> None:
    async with running() as stream:
        stream.taps.start(1, "")
        stream.taps.start(1, "")
        await stream.begun()
        stream.taps.stop(1)
        stream.taps.stop(1)
        await stream.begun(0)
