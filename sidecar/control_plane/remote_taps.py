"""Runs the taps (live views of requests, for `weft tap`) that the registry asks this sidecar for.

It sends the tapped requests over the observation stream.
"""

import asyncio
from collections.abc import Awaitable, Callable

from weft.kernel.aio import Tasks
from weft.kernel.errors import WeftError
from weft.pb.mesh.v1.observe_pb2 import Observation, Tapped

from ..telemetry.tap_feed import Feed, OpenTap

WAIT_S = 60.0  # the longest that one poll of a tap waits for requests
BATCH_MAX = 50  # requests per message: about 100 KiB

Send = Callable[[Observation], Awaitable[None]]
"""Sends one message. Blocks while the stream is full; the taps then drop records and count the drops."""


class RemoteTaps:
    """The taps opened over one observation stream. They close when the stream ends."""

    def __init__(self, open_tap: OpenTap, send: Send) -> None:
        self._open_tap = open_tap
        self._send = send
        self._tasks = Tasks()
        self._open: dict[int, asyncio.Task[None]] = {}

    def start(self, number: int, query: str) -> None:
        if number not in self._open:
            self._open[number] = self._tasks.spawn(self._run_tap(number, query), f"tap {number}")

    def stop(self, number: int) -> None:
        if task := self._open.pop(number, None):
            task.cancel()

    async def close(self) -> None:
        await self._tasks.close()

    async def _run_tap(self, number: int, query: str) -> None:
        try:
            with self._open_tap(query) as feed:
                async with asyncio.timeout(feed.seconds):
                    await self._forward(number, feed)
        except TimeoutError:
            pass
        except WeftError as error:
            await self._send(Observation(tapped=Tapped(id=number, error=str(error))))
        finally:
            self._open.pop(number, None)

    async def _forward(self, number: int, feed: Feed) -> None:
        while True:
            requests = (await feed.next(WAIT_S)).splitlines()
            for at in range(0, len(requests), BATCH_MAX):
                some = requests[at : at + BATCH_MAX]
                await self._send(Observation(tapped=Tapped(id=number, requests=some, lost=feed.pop_drops())))
