"""Enforces `MaxInboundRequests`: holds requests back until the application has a slot for them.

`policy.request_queue` decides who is next and who is refused. `hand_back` describes the frames by which a
calling sidecar moves a waiting request to another instance.
"""

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING

from ..errors import DeadlineExceeded, Overloaded
from ..h2 import frames
from ..h2.block import Block
from ..h2.errors import ErrorCode
from ..h2.outbox import Outbox
from ..h2.stream import RECV_DONE
from ..policy.local_replies import LOCAL_REPLIES
from ..policy.request_queue import RequestQueue
from ..policy.timeouts import parse_timeout
from .evidence import is_health_check
from .exchange import (
    HANDED_BACK,
    Exchange,
    cancel_upstream,
    ensure_placeholder,
    reply_locally,
)
from .request_state import arm_timer, request_state_of

if TYPE_CHECKING:
    from .downstream import Downstream

# Anybody can claim to be a health checker, so only this many such requests of a connection pass each second.
PROBES_PER_S = 5
# An application has this many times the queue's longest wait to end a request whose caller has left.
ABANDONED_WAITS = 10
CHECK_S = 0.05  # how often the waiting requests and the held slots are checked, while any request waits
_OVERLOADED = LOCAL_REPLIES[Overloaded]
_TIMEOUT = LOCAL_REPLIES[DeadlineExceeded]


class Slot:
    """One request's claim on the application, from its arrival until the application is done with it."""

    __slots__ = ("_limit", "exchange", "is_abandoned", "send")

    def __init__(self, limit: RequestLimit, exchange: Exchange, send: Callable[[Exchange], None]) -> None:
        self._limit = limit
        self.exchange = exchange
        self.send = send
        self.is_abandoned = False

    def on_response_head(self, response: Block) -> None:
        """A response without a length may be a stream, which must hold no slot."""
        if response.content_length() <= 0:
            self._limit.leave(self)

    def on_request_end(self) -> None:
        if not self.is_abandoned:
            self._limit.leave(self)

    def keep_until_done(self, transport: asyncio.Transport) -> None:
        """Takes over the HTTP/1.1 connection on which the application works for a caller that has left."""
        self.is_abandoned = True
        self._limit.watch_abandoned(self, transport)

    def hand_back(self) -> None:
        self._limit.hand_back(self)


class RequestLimit:
    """The slots of one instance, or of one of its ports."""

    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        self._queue: RequestQueue[Slot] = RequestQueue()
        self._awaiting_room: dict[Downstream, None] = {}
        self._abandoned: dict[Slot, asyncio.Transport] = {}
        self._probes: Counter[Downstream] = Counter()
        self._is_dispatch_scheduled = False
        self._timer: asyncio.TimerHandle | None = None

    def resize(self, slots: int) -> None:
        """0 lifts the limit, and lets all waiting requests pass."""
        self._queue.slots = slots
        self._schedule_dispatch()

    def tick(self) -> None:
        self._probes.clear()
        self._queue.lend_slots(_waits_for_caller, self._outbox.clock())
        self._awaiting_room = {conn: None for conn in self._awaiting_room if not conn.closing}

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        for transport in list(self._abandoned.values()):
            transport.abort()

    # --- arriving ------------------------------------------------------------------------------------

    def admit(self, exchange: Exchange, send: Callable[[Exchange], None]) -> None:
        """Calls `send` once the request has a slot, or at once if it needs none."""
        if self._is_health_check(exchange):
            send(exchange)
            return
        slot = request_state_of(exchange).slot = Slot(self, exchange, send)
        if self._queue.add(slot, exchange.plan.series.call.source, self._outbox.now):
            send(exchange)
        else:
            self._begin_waiting(exchange)
            self._shed()

    def _is_health_check(self, exchange: Exchange) -> bool:
        if not is_health_check(exchange):
            return False
        if exchange.plan.grpc:
            return True
        self._probes[exchange.conn] += 1
        return self._probes[exchange.conn] <= PROBES_PER_S

    def _begin_waiting(self, exchange: Exchange) -> None:
        series = exchange.plan.series
        series.queued += 1
        series.requests -= 1  # until it is sure that no other instance will count it
        ensure_placeholder(exchange)
        if exchange.plan.grpc and (timeout_s := parse_timeout(exchange.block.extra.timeout or b"")):
            state = request_state_of(exchange)
            state.deadline = min(state.deadline, exchange.started + timeout_s)
            arm_timer(exchange, state)
        if exchange.conn.peer_takes_back:
            exchange.conn.send_frame(frames.QUEUE, frames.WAITING, exchange.sid, b"")
            self._awaiting_room[exchange.conn] = None

    # --- leaving -------------------------------------------------------------------------------------

    def leave(self, slot: Slot) -> None:
        exchange = slot.exchange
        request_state_of(exchange).slot = None
        if self._queue.is_waiting(slot):
            self._queue.remove(slot, is_lost=exchange.reason != HANDED_BACK)
            _count_end_of_wait(exchange)
        else:
            self._queue.release(slot, self._outbox.clock(), is_answered=exchange.responded)
        self._schedule_dispatch()

    def hand_back(self, slot: Slot) -> None:
        exchange = slot.exchange
        if self._queue.is_waiting(slot):
            exchange.plan.series.handed_back += 1
            exchange.reason = HANDED_BACK
            exchange.on_end = None
            cancel_upstream(exchange, ErrorCode.CANCEL)
            exchange.conn.reset_stream(exchange, ErrorCode.REFUSED_STREAM)

    def watch_abandoned(self, slot: Slot, transport: asyncio.Transport) -> None:
        def on_done() -> None:
            del self._abandoned[slot]
            self.leave(slot)

        self._abandoned[slot] = transport
        patience_s = self._queue.wait_max_s(self._outbox.clock())
        transport.set_protocol(_AbandonedRequest(transport, patience_s, on_done))

    def _shed(self) -> None:
        for slot in self._queue.shed(self._outbox.clock()):
            request_state_of(slot.exchange).slot = None
            _count_end_of_wait(slot.exchange)
            reply_locally(slot.exchange, _OVERLOADED, setting="MaxInboundRequests")
        if self._timer is None and self._queue:
            self._timer = asyncio.get_running_loop().call_later(CHECK_S, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._queue.lend_slots(_waits_for_caller, self._outbox.clock())
        self._dispatch()

    # --- giving slots away --------------------------------------------------------------------------

    def report_room(self, conn: Downstream) -> None:
        """Tells the caller once that a slot is free, now or when that is so."""
        self._awaiting_room[conn] = None
        self._schedule_dispatch()

    def _schedule_dispatch(self) -> None:
        """Waits for the end of this turn, which may yet cancel more requests, or free a connection."""
        if (self._queue or self._awaiting_room) and not self._is_dispatch_scheduled:
            self._is_dispatch_scheduled = True
            self._outbox.call_soon(self._dispatch)

    def _dispatch(self) -> None:
        self._is_dispatch_scheduled = False
        now = self._outbox.now = self._outbox.clock()
        while (slot := self._queue.pop(now)) is not None:
            self._start(slot, now)
        self._shed()
        if self._queue.has_free_slot:
            for conn in self._awaiting_room:
                conn.send_frame(frames.QUEUE, frames.ROOM, 0, b"")
            self._awaiting_room.clear()
        self._outbox.flush()

    def _start(self, slot: Slot, now: float) -> None:
        exchange = slot.exchange
        _count_end_of_wait(exchange)
        if exchange.conn.closing:  # the streams of a lost connection are cancelled in batches
            self.leave(slot)
        elif now >= request_state_of(exchange).deadline:
            reply_locally(exchange, _TIMEOUT)
        else:
            if exchange.conn.peer_takes_back:
                exchange.conn.send_frame(frames.QUEUE, frames.STARTED, exchange.sid, b"")
            slot.send(exchange)


def _count_end_of_wait(exchange: Exchange) -> None:
    series = exchange.plan.series
    series.queued -= 1
    series.requests += exchange.reason != HANDED_BACK


def _waits_for_caller(slot: Slot) -> bool:
    """Whether the caller has yet to read the response so far, or to send the rest of an upload."""
    exchange = slot.exchange
    if slot.is_abandoned:
        return False
    if exchange.responded:
        return exchange.parked is not None or not exchange.state & RECV_DONE
    return not (exchange.plan.grpc or exchange.state & RECV_DONE) and exchange.peer.parked is None


class _AbandonedRequest(asyncio.Protocol):
    """Waits until the application answers or closes. Most servers would go on working if we closed, so only
    a request that takes longer than `patience_s` is told by a half-close that its caller has left."""

    def __init__(self, transport: asyncio.Transport, patience_s: float, on_done: Callable[[], None]) -> None:
        self._transport = transport
        self._on_done = on_done
        call_later = asyncio.get_running_loop().call_later
        self._timers = (
            call_later(patience_s, self._half_close),
            call_later(patience_s * ABANDONED_WAITS, transport.abort),
        )

    def _half_close(self) -> None:
        try:
            self._transport.write_eof()
        except OSError:
            self._transport.abort()

    def data_received(self, data: bytes) -> None:
        self._transport.abort()

    def connection_lost(self, error: Exception | None) -> None:
        for timer in self._timers:
            timer.cancel()
        self._on_done()
