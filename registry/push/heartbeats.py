"""Sends heartbeats to a proxy from the event loop. Its replies show that it runs, and report problems."""

import asyncio
from collections.abc import Callable, Sized

from weft.kernel.pacing import LoopLag, in_step
from weft.kernel.troubles import HUNG_S
from weft.pb.mesh.v1.mesh_pb2 import Heartbeat

from ..observe.comeback import SLOW_PERIOD_S, Comeback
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

    def __init__(self, stream: Stream, streams: Sized, lag: LoopLag, comeback: Comeback) -> None:
        self._stream = stream
        self._streams = streams
        self._lag = lag
        self._comeback = comeback
        self._pause_s = 0.0
        self._silent_at_s: float | None = None  # on the lag's clock; None unless an answer is due
        self._timer: asyncio.TimerHandle | None = None

    def send(self) -> None:
        """Sends a heartbeat. Its answer schedules the next one, until `stop`."""
        self._pause_s = SLOW_PERIOD_S if self._comeback.is_crowded else interval_s(len(self._streams))
        self._stream.outbox.put(OutgoingDelta(0, 0, (), (), heartbeat_ms=round(self._pause_s * 1000)))
        self._silent_at_s = self._lag.responsive_time_s() + HUNG_S
        self._call_later(HUNG_S, self._check_silence)

    def stop(self) -> None:
        if self._timer:
            self._timer.cancel()
            self._timer = None  # it would form a cycle with this object

    def _call_later(self, delay_s: float, callback: Callable[[], None]) -> None:
        self.stop()
        self._timer = asyncio.get_running_loop().call_later(delay_s, callback)

    def _check_silence(self) -> None:
        assert self._silent_at_s is not None  # an answer cancels this timer
        if (left_s := self._silent_at_s - self._lag.responsive_time_s()) > 0.001:
            self._call_later(left_s, self._check_silence)
        else:
            self._stream.status.is_silent = True

    def on_answer(self, answer: Heartbeat) -> None:
        status = self._stream.status
        status.is_silent = False
        status.has_unsaved_rules = answer.has_unsaved_rules
        if status.data_plane is None:  # else the problems are those of the agent that subscribes for it
            status.set_troubles(read_troubles(answer.troubles))
        if self._silent_at_s is not None:  # a proxy also sends one unasked
            self._silent_at_s = None
            self._call_later(in_step(self._pause_s), self.send)
