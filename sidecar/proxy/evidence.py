"""Records how each attempt at a request ended, as a `Result` for load balancing and outlier detection.

`Downstream.on_stream_closed` records ordinary successes itself. `policy.failures` says which errors are
failures of the instance.
"""

from weft.kernel.outcomes import CANCELLED, NO_GRPC_STATUS

from ..errors import DeadlineExceeded
from ..h2.stream import RECV_DONE
from ..policy import failures, grpc_health
from ..policy.local_replies import INTERNAL, LOCAL_REPLIES
from ..policy.results import Result, Verdict
from ..policy.retry import NO_RETRY
from ..policy.timeouts import request_timeout
from .exchange import Exchange, Instance, hash_of

# A call that ends without an answer is a failure only if it has waited for WAITED_MIN_S, and its instance has
# answered nothing for SILENT_S. That is longer than a pause for garbage collection or a live migration.
WAITED_MIN_S = 0.25
SILENT_S = 7.0
_CHECKERS = b"weft-health-check", b"Envoy/HC"
_TIMEOUT = LOCAL_REPLIES[DeadlineExceeded]


def record_end(exchange: Exchange, instance: Instance) -> None:
    """Records a request that has ended at `instance`, by what its caller got."""
    if was_tunnel(exchange):  # it was recorded when it opened
        return
    grpc_status = exchange.grpc_status
    has_timed_out = exchange.reason == _TIMEOUT.reason
    if (
        has_timed_out
        and not exchange.plan.grpc
        and not exchange.responded
        and not _is_callers_fault(exchange)
    ):
        record_failure(exchange, instance, _TIMEOUT.http_status)
    elif (
        has_timed_out
        or grpc_status == _TIMEOUT.grpc_status
        or (grpc_status == CANCELLED and not exchange.responded)
    ):
        _record_unanswered(exchange, instance)
    elif exchange.http_status < 400 and grpc_status <= CANCELLED and not exchange.reason:
        record(exchange, instance, Verdict.GOOD)  # a caller may cancel a stream when it has had enough
    elif grpc_status == INTERNAL and is_http_to_grpc(exchange):
        record(exchange, instance, Verdict.REJECTED)
    else:
        record_error(exchange, instance, grpc_status, exchange.http_status, exchange.reason)


def record_error(
    exchange: Exchange, instance: Instance, grpc_status: int, http_status: int, reason: str
) -> None:
    """Records an error response. `reason` is set if a sidecar has made it."""
    if failures.may_be_shed(grpc_status, http_status, reason) and not is_health_check(exchange):
        instance.health.on_shed(exchange.conn.outbox.clock())
    blame = failures.final_outlier_status(grpc_status, http_status, reason)
    if blame is None:
        record(exchange, instance, failures.blameless_verdict(grpc_status, http_status))
        return
    if not reason:
        instance.health.error_at = exchange.conn.outbox.clock()
    record_failure(exchange, instance, blame, grpc_status)


def record_failure(
    exchange: Exchange, instance: Instance, http_status: int, grpc_status: int = NO_GRPC_STATUS
) -> None:
    """Records an error that counts for all settings of ejection. `http_status` is 0 without a response."""
    instance.health.failures += 1
    record(exchange, instance, Verdict.FAILURE, http_status, grpc_status)


def _record_unanswered(exchange: Exchange, instance: Instance) -> None:
    """Records a call that has run out of time, or that its caller has given up."""
    if awaits_upload(exchange):
        return
    now = exchange.conn.outbox.clock()
    is_silent = instance.health.answered_at < min(exchange.started, now - SILENT_S)
    is_hashed = hash_of(exchange) is not None
    has_hung = is_silent and now - exchange.started >= WAITED_MIN_S and not is_hashed
    record(exchange, instance, Verdict.FAILURE if has_hung else Verdict.BAD)


def record(
    exchange: Exchange,
    instance: Instance,
    verdict: Verdict,
    http_status: int = failures.NO_RESPONSE,
    grpc_status: int = NO_GRPC_STATUS,
) -> None:
    if verdict is Verdict.GOOD and exchange.attempts >= NO_RETRY:  # a broken instance may pass a health check
        return
    instance.record(
        Result(
            verdict,
            exchange.started,
            exchange.conn.outbox.clock(),
            exchange.open_before,
            hash_of(exchange),
            http_status,
            grpc_status if exchange.plan.grpc else NO_GRPC_STATUS,
        )
    )


def record_short_connection(exchange: Exchange, instance: Instance) -> None:
    """A TCP server that turns connections away never has any open. It counts like its peers for a while."""
    health = instance.health
    average = (exchange.plan.series.active - instance.active) // max(len(instance.pool.live) - 1, 1)
    health.short_connections += max(1, average + 1 - instance.active - health.short_connections)


def is_health_check(exchange: Exchange) -> bool:
    """Whether the request says that it is a health check, of gRPC, of a sidecar or of Envoy."""
    block = exchange.block
    if exchange.plan.grpc:
        return block.path().startswith(grpc_health.PATH_PREFIX)
    agent = block.head.value(b"user-agent") or block.extra.value(b"user-agent")
    return agent in _CHECKERS and bool(exchange.state & RECV_DONE)


def is_http_to_grpc(exchange: Exchange) -> bool:
    return exchange.plan.pool.serves_grpc and not exchange.plan.grpc


def was_tunnel(exchange: Exchange) -> bool:
    """Whether the instance accepted a tunnel. A later reset may be due to the caller's bad input."""
    head = exchange.block.head
    is_accepted = exchange.responded and exchange.http_status < 300
    return is_accepted and (bool(head.protocol) or head.method == b"CONNECT")


def _is_callers_fault(exchange: Exchange) -> bool:
    """Whether the caller set the deadline itself, as gRPC-Web clients do, or stalled its upload."""
    if timeout_s := request_timeout(exchange.block):
        state = exchange.request_state
        if state is not None and state.deadline == exchange.started + timeout_s:
            return True
    return awaits_upload(exchange)


def awaits_upload(exchange: Exchange) -> bool:
    """Whether the caller has stalled its upload, though it has window left and awaits no 100 Continue."""
    sent = exchange.block.content_length() - exchange.body_left
    return (
        exchange.body_left > 0
        and exchange.recv_window > 0
        and (sent > 0 or not exchange.block.head.value(b"expect"))
    )
