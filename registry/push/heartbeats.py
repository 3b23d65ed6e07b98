"""Sends heartbeats to a proxy from the event loop. Its replies show that it runs, and report problems."""

import asyncio
from collections.abc import Sized
from typing import NoReturn

from weft.kernel.pacing import LoopLag, in_step
from weft.kernel.troubles import HUNG_S
from weft.pb.mesh.v1.mesh_pb2 import Heartbeat

from ..observe.troubles import read_troubles
from .deltas import OutgoingDelta
from .pusher import Stream

INTERVAL_MIN_S = 3.0
INTERVAL_MAX_S = 30.0
HEARTBEATS_PER_S = 200  # a server with more proxies makes the interval longer


def interval_s(proxies: int) -> float:
    return min(INTERVAL_MAX_S, max(INTERVAL_MIN_S, proxies / HEARTBEATS_PER_S))


class Heartbeats:
    """Sends heartbeats on one proxy's stream, and marks the proxy as silent while a reply is overdue.

    At most one heartbeat is unanswered. `streams` are all streams of this server; their number sets the
    interval.
    """

    def __init__(self, stream: Stream, streams: Sized, lag: LoopLag) -> None:
        self._stream = stream
        self._streams = streams
        self._lag = lag
        self._answered = asyncio.Event()

    async def run(self) -> NoReturn:
        while True:
            pause_s = interval_s(len(self._streams))
            self._answered.clear()
            self._stream.outbox.put_nowait(OutgoingDelta(0, 0, (), (), heartbeat_ms=round(pause_s * 1000)))
            try:
                async with self._lag.timeout(HUNG_S):
                    await self._answered.wait()
            except TimeoutError:
                self._stream.status.is_silent = True
                await self._answered.wait()
            await asyncio.sleep(in_step(pause_s))

    def on_answer(self, answer: Heartbeat) -> None:
        status = self._stream.status
        status.is_silent = False
        status.has_unsaved_rules = answer.has_unsaved_rules
        if status.data_plane is None:  # else the problems are those of the agent that subscribes for it
            status.set_troubles(read_troubles(answer.troubles))
        self._answered.set()
