"""Measures calls, streams and TCP connections that stay open. It runs only when metrics are collected."""

from collections.abc import Iterable

from weft.kernel.outcomes import GIVEN_UP_S

from ..h2.settings import STREAM_WINDOW_BYTES
from ..h2.stream import RECV_DONE
from ..telemetry.stats import Direction, Gauges, Methods
from .exchange import Exchange, notes_of

LONG_S = 1.0  # calls older than this appear in the gauge of open calls, and their bytes are counted


def look(exchanges: Iterable[Exchange], now: float, methods: Methods, gauges: Gauges) -> None:
    """Adds the exchanges older than LONG_S to `gauges`, and counts the bytes that they have moved."""
    for exchange in exchanges:
        if now - exchange.started < LONG_S:
            continue
        plan, notes = exchange.plan, notes_of(exchange)
        sent = notes.request_bytes
        count_bytes(exchange)
        if notes.request_bytes > sent:
            notes.sent_at = now
        waiting = int(has_stalled(exchange, now) or _awaits_answer(exchange, now - notes.sent_at))
        gauges.add(plan.series, 1, waiting)
        if plan.grpc and plan.series.call.direction is Direction.INBOUND:
            gauges.add(methods.of(exchange.block.path(), may_add=True), 1, waiting)


def _awaits_answer(exchange: Exchange, since_sent_s: float) -> bool:
    has_sent_all = bool(exchange.state & RECV_DONE)
    if not exchange.answered:
        return exchange.plan.is_tunnel or has_sent_all or since_sent_s >= LONG_S
    # The kernel accepts connections even for a frozen server. So a tunnel counts as waiting if its client has
    # closed, and the server has neither sent a byte nor closed.
    return exchange.plan.is_tunnel and has_sent_all and not notes_of(exchange).response_bytes


def has_stalled(exchange: Exchange, now: float) -> bool:
    """Whether a response has stopped short of its declared length, without back-pressure from the caller."""
    half = exchange.peer
    if not exchange.answered or half.left <= 0 or half.recv_window <= 0 or exchange.parked is not None:
        return False
    return now - half.grew_at >= max(GIVEN_UP_S, min(LONG_S, (now - exchange.started) / 2))


def count_bytes(exchange: Exchange) -> None:
    """Updates the byte metrics with the exchange's new traffic, as read from its flow-control counters."""
    notes, series, half = notes_of(exchange), exchange.plan.series, exchange.peer
    sent = exchange.moved + STREAM_WINDOW_BYTES
    series.request_bytes += sent - notes.request_bytes
    notes.request_bytes = sent
    if exchange.answered and half.conn is not None:
        received = half.moved + half.conn.first_window
        series.response_bytes += received - notes.response_bytes
        notes.response_bytes = received
