"""Calls, streams and TCP connections that stay open. They are found when somebody asks for the figures."""

from collections.abc import Iterable

from ..h2.settings import STREAM_WINDOW_BYTES
from ..h2.stream import RECV_DONE
from ..telemetry.stats import Direction, Gauges, Methods
from .exchange import Exchange, notes_of

LONG_S = 1.0  # a call counts as open from this age on, and its bytes are counted


def look(exchanges: Iterable[Exchange], now: float, methods: Methods, gauges: Gauges) -> None:
    """Adds the long ones of `exchanges` to `gauges`, and counts the bytes that they have moved."""
    for exchange in exchanges:
        if now - exchange.started < LONG_S:
            continue
        plan, notes = exchange.plan, notes_of(exchange)
        sent = notes.request_bytes
        count_bytes(exchange)
        if notes.request_bytes > sent:
            notes.sent_at = now
        is_uploading = not (plan.is_tunnel or exchange.state & RECV_DONE) and now - notes.sent_at < LONG_S
        waiting = int(not exchange.answered and not is_uploading)
        gauges.add(plan.series, 1, waiting)
        if plan.grpc and plan.series.call.direction is Direction.INBOUND:
            gauges.add(methods.of(exchange.block.head.path, may_add=True), 1, waiting)


def count_bytes(exchange: Exchange) -> None:
    """Flow control has counted them already. This adds what is new to the call's series."""
    notes, series, half = notes_of(exchange), exchange.plan.series, exchange.peer
    sent = exchange.moved + STREAM_WINDOW_BYTES
    series.request_bytes += sent - notes.request_bytes
    notes.request_bytes = sent
    if exchange.answered and half.conn is not None:
        received = half.moved + half.conn.first_window
        series.response_bytes += received - notes.response_bytes
        notes.response_bytes = received
