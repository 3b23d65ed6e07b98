"""Moves requests that wait at a full instance to one that has room, so that a pool acts like one queue.

Two sidecars exchange QUEUE frames for it, if the caller has sent the setting TAKES_BACK:

    flag      stream   from the instance                      from the caller
    WAITING   N        N waits for a slot; I am full         hand N back, if it still waits
    STARTED   N        N has got a slot
    ROOM      0        I have a limit, and a free slot       tell me when you have room

The instance hands a request back with REFUSED_STREAM. Until then the request keeps its turn there, so a slow
link loses nothing. While all instances are full, nothing moves.
"""

from typing import cast

from ..errors import Overloaded
from ..h2 import frames
from ..h2.stream import CLOSED, Stream
from ..policy.local_replies import LOCAL_REPLIES
from ..policy.picker import Picker, has_room
from ..policy.retry import NO_RETRY
from .endpoint import Endpoint
from .exchange import Exchange, attach_placeholder, reply_locally
from .pinned import pin_of
from .pool import Pool
from .request_state import request_state_of
from .upstream import Upstream

MOVES_MAX = 8  # for one request
_OVERLOADED = LOCAL_REPLIES[Overloaded]


class HandBacks:
    """The calling side, for one pool. It knows each request by its stream to the instance."""

    def __init__(self, pool: Pool, picker: Picker[Endpoint]) -> None:
        self._picker = picker
        self._pool = pool
        self._waiting: dict[Stream, None] = {}  # those that may move, oldest first
        self._recalled: dict[Stream, Endpoint] = {}  # and where each is to go

    def on_frame(self, upstream: Upstream, flag: int, stream: Stream | None) -> None:
        endpoint = upstream.endpoint
        endpoint.has_queue = True
        if flag == frames.ROOM:
            endpoint.is_full = False
            self._recall_oldest(endpoint)
        elif flag == frames.WAITING:
            endpoint.is_full = True
            if stream is not None and _may_move(stream):
                self._waiting[stream] = None
                self._recall(stream, self._picker.pick_with_room(endpoint))
        elif flag == frames.STARTED and stream is not None:
            self._waiting.pop(stream, None)
            if (missed := self._recalled.pop(stream, None)) is not None:
                self._recall_oldest(missed)

    def tick(self) -> None:
        """Forgets ended requests, and offers the others to instances that have joined or recovered."""
        self._waiting = {stream: None for stream in self._waiting if stream.state != CLOSED}
        self._recalled = {stream: to for stream, to in self._recalled.items() if stream.state != CLOSED}
        if (oldest := next(iter(self._waiting), None)) is not None:
            self._recall_oldest(self._picker.pick_with_room(_endpoint_of(oldest)))

    def _recall_oldest(self, to: Endpoint | None) -> None:
        if not self._waiting or to is None or not has_room(to) or to not in self._pool.live:
            return
        movable = (
            candidate
            for candidate in self._waiting
            if _may_move(candidate) and _endpoint_of(candidate) is not to
        )
        if (stream := next(movable, None)) is not None:
            self._recall(stream, to)

    def _recall(self, stream: Stream, to: Endpoint | None) -> None:
        if to is not None:
            del self._waiting[stream]
            self._recalled[stream] = to
            stream.conn.send_frame(frames.QUEUE, frames.WAITING, stream.sid, b"")

    def take_back(self, upstream: Upstream, stream: Stream) -> bool:
        """Sends a refused request on, if we have recalled it. That is no attempt and no failure."""
        if (to := self._recalled.pop(stream, None)) is None:
            return False
        exchange = cast(Exchange, stream.peer)
        pool = self._pool
        upstream.detach_for_retry(stream)
        exchange.endpoint = None
        if exchange.replay is None:  # the buffers have filled up since the recall
            reply_locally(exchange, _OVERLOADED)
            return True
        exchange.plan.series.handed_back += 1
        request_state_of(exchange).moves += 1
        attach_placeholder(exchange)
        if to.is_full or to.removed:
            to = self._picker.pick_with_room(upstream.endpoint) or pool.pick(here=True)
        pool.enqueue(exchange, to)
        if self._waiting and exchange.peer.conn is not None and exchange.peer.conn.peer_is_sidecar:
            exchange.peer.conn.send_frame(frames.QUEUE, frames.ROOM, 0, b"")
        return True


def _endpoint_of(stream: Stream) -> Endpoint:
    return cast(Upstream, stream.conn).endpoint


def _may_move(stream: Stream) -> bool:
    """A request with a hash or a pin stays at its own instance, and so does a health check."""
    exchange = cast(Exchange, stream.peer)
    if stream.state == CLOSED or exchange.replay is None or exchange.attempts >= NO_RETRY:
        return False
    if pin_of(exchange):
        return False
    state = request_state_of(exchange)
    return state.hash_key is None and state.moves < MOVES_MAX
