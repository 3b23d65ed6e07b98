"""Distinguishes a local reply of the called sidecar from a response of its application.

Applications often pass on the error of a call that they made. Their sidecar marks such a response, so that a
denial is counted only for the pair of services between which it happened.
"""

from weft.kernel.outcomes import CANCELLED

from ..h2.block import Block, Literal
from ..h2.primitives import encode_raw
from ..policy.local_replies import LOCAL_REPLIES, STALE, STALE_HEADER
from ..telemetry.stats import Direction
from .exchange import Exchange, get_details, keep_grpc_message

RELAYED = b"x-weft-relayed"
_MARK = Literal(RELAYED, encode_raw(b"1"), never_indexed=False).to_hpack()
_BY_FIELD = {reply.reason.encode(): reply.reason for reply in LOCAL_REPLIES.values()}


def attribute_error(exchange: Exchange, error: Block, from_sidecar: bool) -> Block:
    """Records the reason of an error that the called sidecar generated.

    If our application only passed such an error on, returns it with the RELAYED header added.
    """
    if error.head.grpc_status == CANCELLED:  # `is_cancelled_by_server` needs a message
        get_details(exchange).grpc_message = _header_value(error, b"grpc-message") or b"CANCELLED"
    elif error.head.grpc_status > 0:
        keep_grpc_message(exchange, _header_value(error, b"grpc-message"))
    if from_sidecar:
        exchange.reason = own_reply_reason(error) or exchange.reason
    elif exchange.plan.series.call.direction is Direction.INBOUND and own_reply_reason(error):
        return Block(error.head, error.extra.with_wire(error.extra.wire + _MARK))
    return error


def is_cancelled_by_server(exchange: Exchange) -> bool:
    """Whether the server, and not the caller, has ended the gRPC call with CANCELLED.

    A call that its caller cancels is recorded with the same status, but has no message.
    """
    return exchange.grpc_status == CANCELLED and bool(exchange.details.grpc_message)


def own_reply_reason(error: Block) -> str:
    """Returns the x-weft-reason of an error response that the peer sidecar has generated itself.

    Returns "" for other errors, and for a local reply that was only relayed.
    """
    reason = _BY_FIELD.get(_header_value(error, b"x-weft-reason"), "")
    return "" if reason and _header_value(error, RELAYED) else reason


def is_stale_reply(error: Block) -> bool:
    """Whether the peer sidecar says that a reused connection to its application broke under the request."""
    return bool(_header_value(error, STALE_HEADER)) and own_reply_reason(error) == STALE.reason


def _header_value(block: Block, name: bytes) -> bytes:
    return block.head.value(name) or block.extra.value(name) or b""
