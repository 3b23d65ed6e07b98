"""Ends a call of grpc-go within a message, with the status that the sidecar means.

grpc-java, grpc-js and gRPC's C core read trailers that follow a part of a message. grpc-go ignores them, and
reports INTERNAL. It takes another status from the end of its connection, and since 1.73 from a reset.
"""

import asyncio
from typing import TYPE_CHECKING

from ..h2.block import Block, Field
from ..h2.errors import ErrorCode
from ..h2.frames import END_STREAM
from ..h2.stream import CLOSED, RECV_DONE
from ..policy.local_replies import PERMISSION_DENIED, RESOURCE_EXHAUSTED, UNAVAILABLE

if TYPE_CHECKING:
    from .downstream import Downstream
    from .exchange import Exchange

OTHER_CALLS_S = 1.0  # how long a cut call waits for the other calls of its connection to end
_RESETS = {PERMISSION_DENIED: ErrorCode.INADEQUATE_SECURITY, RESOURCE_EXHAUSTED: ErrorCode.ENHANCE_YOUR_CALM}


def has_sent(request: Block) -> bool:
    return b"grpc-go/" in (request.extra.value(b"user-agent") or request.head.value(b"user-agent") or b"")


def is_concerned(exchange: Exchange) -> bool:
    """Whether this is a call of grpc-go, with a `grpc_status` that can be told without trailers."""
    can_be_told = exchange.grpc_status == UNAVAILABLE or exchange.grpc_status in _RESETS
    return exchange.boundaries is not None and can_be_told and has_sent(exchange.block)


def end_within_message(exchange: Exchange, trailers: tuple[Field, ...]) -> bool:
    """Ends the call with its `grpc_status`, if `trailers` would not. Returns whether it did.

    Nothing may be parked on the exchange.
    """
    sent = exchange.boundaries
    if sent is None or not sent.is_within_message() or not is_concerned(exchange):
        return False
    if exchange.grpc_status in _RESETS:
        exchange.conn.reset_stream(exchange, _RESETS[exchange.grpc_status])
    else:
        # grpc-go repeats a refused call unless it has read a message (gRFC A6). A client that has ended its
        # request learns of the reset only by reading, and so after the whole message.
        may_refuse = sent.has_whole_message and bool(exchange.state & RECV_DONE)
        _end_with_connection(exchange, () if may_refuse else trailers)
    return True


def _end_with_connection(exchange: Exchange, trailers: tuple[Field, ...]) -> None:
    """Forgets the call and drains its connection, whose close then ends it. Other calls are never cut."""
    conn = exchange.conn
    conn.drain()
    conn.remember_reset(exchange.sid)
    exchange.state = CLOSED
    conn.on_stream_closed(exchange)
    asyncio.get_running_loop().call_later(OTHER_CALLS_S, _end_stream, conn, exchange.sid, trailers)


def _end_stream(conn: Downstream, sid: int, trailers: tuple[Field, ...]) -> None:
    """Ends the call if others still hold its connection: with `trailers`, or else with REFUSED_STREAM."""
    if conn.streams and not conn.closing:
        if trailers:
            conn.write_block(sid, conn.encoder.encode(trailers), END_STREAM)
        conn.send_reset(sid, ErrorCode.NO_ERROR if trailers else ErrorCode.REFUSED_STREAM)
        conn.outbox.flush()
