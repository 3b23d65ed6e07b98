"""Sends heartbeats to a proxy from the event loop. Its replies show that it runs, and report problems."""

import asyncio
from collections.abc import Callable, Iterator, Sized
from contextlib import contextmanager

from weft.kernel.pacing import LoopLag, in_step
from weft.kernel.troubles import HUNG_S
from weft.pb.mesh.v1.mesh_pb2 import Heartbeat
from weft.protocol.server_roots import DIGEST_BYTES

from ..observe.comeback import SLOW_PERIOD_S, Comeback
from ..observe.troubles import read_troubles
from .deltas import OutgoingDelta
from .pusher import Stream

INTERVAL_MIN_S = 3.0
INTERVAL_MAX_S = 30.0
HEARTBEATS_PER_S = 200  # a server with more streams makes the interval longer


def interval_s(proxies: int) -> float:
    return min(INTERVAL_MAX_S, max(INTERVAL_MIN_S, proxies / HEARTBEATS_PER_S))


class Heartbeats:
    """Sends heartbeats to one process, on its streams in turn. While a reply is overdue, all of them count as
    silent, and each is asked for itself.

    At most one heartbeat on a stream is unanswered. `streams` are all streams of this server; their number
    sets the interval.
    """

    def __init__(self, streams: Sized, lag: LoopLag, comeback: Comeback) -> None:
        self._streams = streams
        self._lag = lag
        self._comeback = comeback
        self.members: dict[Stream, bool] = {}  # whether its answer is due; the next to be asked comes first
        self._pause_s = 0.0
        self._awaited: Stream | None = None
        self._silent_at_s = 0.0  # on the lag's clock
        self._timer: asyncio.TimerHandle | None = None

    @contextmanager
    def to(self, stream: Stream) -> Iterator[None]:
        """A new stream gets its own first heartbeat, which tells it the interval."""
        self._ask(stream)
        if self._timer is None:
            self._await(stream)
        try:
            yield
        finally:
            del self.members[stream]
            if self._awaited is stream or not self.members:
                self._send_next()

    def _ask(self, stream: Stream) -> None:
        self._pause_s = SLOW_PERIOD_S if self._comeback.is_crowded else interval_s(len(self._streams))
        stream.outbox.put(OutgoingDelta(0, 0, (), (), heartbeat_ms=round(self._pause_s * 1000)))
        self.members.pop(stream, None)
        self.members[stream] = True

    def _await(self, stream: Stream) -> None:
        self._awaited = stream
        self._silent_at_s = self._lag.responsive_time_s() + HUNG_S
        self._call_later(HUNG_S, self._check_silence)

    def _send_next(self) -> None:
        self._stop()
        if stream := next((stream for stream in self.members if not stream.status.is_silent), None):
            if not self.members[stream]:
                self._ask(stream)
            self._await(stream)

    def _stop(self) -> None:
        self._awaited = None
        if self._timer:
            self._timer.cancel()
            self._timer = None  # it would form a cycle with this object

    def _call_later(self, delay_s: float, callback: Callable[[], None]) -> None:
        if self._timer:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(delay_s, callback)

    def _check_silence(self) -> None:
        if (left_s := self._silent_at_s - self._lag.responsive_time_s()) > 0.001:
            self._call_later(left_s, self._check_silence)
            return
        self._stop()
        for stream, is_due in list(self.members.items()):
            stream.status.is_silent = True
            if not is_due:
                self._ask(stream)

    def on_answer(self, stream: Stream, answer: Heartbeat) -> None:
        status = stream.status
        status.is_silent = False
        status.has_unsaved_rules = answer.has_unsaved_rules
        status.other_processes = answer.other_processes
        status.roots_digest = answer.server_roots_digest[:DIGEST_BYTES]
        if status.data_plane is None:  # else the problems are those of the agent that subscribes for it
            status.set_troubles(read_troubles(answer.troubles))
        if self.members.get(stream):  # a proxy also sends one unasked
            self.members[stream] = False
            if self._awaited is stream or self._timer is None:
                self._awaited = None
                self._call_later(in_step(self._pause_s), self._send_next)
