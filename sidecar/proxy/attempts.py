"""Handles a request's failed attempts, which pools, connections and timers report: it retries or gives up.

`policy.failures` decides. This module gives it the facts and carries its decision out.
"""

from typing import TYPE_CHECKING, cast

from weft.kernel.outcomes import class_of, outcome

from ..errors import DeadlineExceeded, HeadersTooLarge, UpstreamLost
from ..h2.block import Block
from ..h2.errors import ErrorCode
from ..h2.outbox import NEVER
from ..h2.stream import CLOSED, RECV_DONE, SENT_DONE, Stream
from ..http1 import logins
from ..policy import failures
from ..policy.failover import BUDGET_POLL_INTERVAL_S, BUDGET_WAIT_S, is_unavailable_status
from ..policy.failures import Action, Candidate, Decision, Failure, FailureKind
from ..policy.local_replies import LOCAL_REPLIES, LocalReply, Response
from ..policy.response_filter import all_fields
from ..policy.retry import NO_POLICY, PUSHBACK, backoff_s, is_repetition, with_previous_attempts
from ..policy.timeouts import has_expired, request_timeout
from . import evidence
from .cuts import log_throttled, report_cut
from .exchange import (
    DENIAL_CODE,
    DENIED,
    Exchange,
    ensure_placeholder,
    reply_locally,
    reset_caller,
    respond,
)
from .peer_replies import is_stale_reply, own_reply_reason
from .request_state import RequestState, arm_timer, request_state_of, schedule_attempt

if TYPE_CHECKING:
    from .endpoint import Endpoint
    from .pool import Pool
    from .upstream import Upstream

_TIMEOUT = LOCAL_REPLIES[DeadlineExceeded]
_LOST = LOCAL_REPLIES[UpstreamLost]


def _pool_of(exchange: Exchange) -> Pool:
    return cast("Pool", exchange.plan.pool)


class _Attempt:
    """Presents an exchange as a `failures.Attempt`. It failed at `endpoint`, and a retry would go to `other`.

    A dying cluster or gateway fails more requests at once than any retry budget allows. So if the instance is
    `gone` and another cluster can serve, the retry is `deferred`: it waits for room in the budget.

    A gRPC client's own retry or hedge is retried only if it is `unprocessed`, that is, no application has
    seen it. So the client's attempts and ours add up, and do not multiply.
    """

    __slots__ = (
        "answered",
        "deferred",
        "endpoint",
        "exchange",
        "failed",
        "gone",
        "link_lost",
        "needs_budget",
        "number",
        "other",
        "policy",
        "replayable",
        "unprocessed",
    )

    def __init__(
        self,
        exchange: Exchange,
        endpoint: Endpoint | None,
        *,
        gone: bool = False,
        link_lost: bool = False,
        unprocessed: bool = False,
    ) -> None:
        self.exchange = exchange
        self.gone = gone
        self.link_lost = link_lost  # the same instances may answer through another gateway
        self.deferred = False
        self.needs_budget = False
        self.endpoint = endpoint
        self.other: Endpoint | None = None
        self.number = exchange.attempts
        self.unprocessed = unprocessed
        self.policy = exchange.plan.retry if unprocessed or not _is_repeated_by_client(exchange) else None
        is_small = unprocessed or exchange.replay_bytes <= exchange.plan.replay_max
        has_body = (exchange.replay is not None and is_small) or exchange.peer.conn is None
        self.replayable = has_body and exchange.state != CLOSED
        self.answered = exchange.responded
        self.failed = _candidate_state(endpoint)

    def has_other_instances(self) -> bool:
        return _pool_of(self.exchange).has_other_instances(self.endpoint)

    def pick_other_instance(self) -> Candidate:
        self.other = _pool_of(self.exchange).pick_for_retry(self.exchange, self.endpoint, self.number + 1)
        return _candidate_state(self.other)

    def has_budget(self) -> bool:
        self.needs_budget = True
        if _budget_has_room(self.exchange):
            return True
        pool = _pool_of(self.exchange)
        failed = None if self.link_lost or self.endpoint is None else self.endpoint.pool
        self.deferred = self.gone and self.policy is not None and pool.has_healthy_failover(failed)
        if not self.deferred:
            _report_over_budget(pool)
        return self.deferred


def _budget_has_room(exchange: Exchange) -> bool:
    plan = exchange.plan
    now = exchange.conn.outbox.clock()
    retrying = request_state_of(exchange).retrying
    return plan.budget is None or plan.budget.has_room(plan.series, now, retrying=retrying)


def _is_repeated_by_client(exchange: Exchange) -> bool:
    is_our_mark = request_state_of(exchange).previous_attempts > 0
    return exchange.plan.grpc and not is_our_mark and is_repetition(exchange.block)


def _report_over_budget(pool: Pool) -> None:
    pool.series.retries_over_budget += 1
    total = pool.series.retries_over_budget
    log_throttled(pool.telemetry, "retry over budget", pool.name, destination=pool.name, total=total)


def _candidate_state(endpoint: Endpoint | None) -> Candidate:
    if endpoint is None:
        return Candidate.NONE
    return Candidate.FAILING if endpoint.is_failing else Candidate.WELL


# --- reports of pools --------------------------------------------------------------------------------


def on_connect_failed(exchange: Exchange, endpoint: Endpoint, detail: str, expects_instance: bool) -> None:
    pool = endpoint.pool
    kind = FailureKind.CONNECT_FAILED
    failure = Failure(
        kind, pool.name, detail, expects_instance=expects_instance, unreachable=pool.unreachable_reply
    )
    _retry_or_fail(exchange, endpoint, failure)


def on_wrong_protocol(pool: Pool, exchange: Exchange, need: str) -> None:
    reply = failures.wrong_protocol_reply(pool.name, need)
    report_cut(pool.telemetry, reply.reason, destination=pool.name, problem=need)
    _reply_with_body(exchange, reply)


# --- reports of connections --------------------------------------------------------------------------


def on_head_too_large(upstream: Upstream, exchange: Exchange) -> None:
    """Refuses a request whose headers exceed the upstream's limit, with a local reply.

    The request is never sent, so it counts as no instance's failure.
    """
    limit = f"{upstream.pool.name} accepts {upstream.peer_header_list_max} bytes"
    setting = "MaxRequestHeadersKB" if upstream.tls_peer is not None else "the server's own limit on headers"
    reply_locally(exchange, LOCAL_REPLIES[HeadersTooLarge].with_detail(limit), setting=setting)


def on_reset(upstream: Upstream, stream: Stream, code: int) -> None:
    exchange = cast(Exchange, stream.peer)
    if code == ErrorCode.REFUSED_STREAM and upstream.pool.take_back(upstream, stream):
        return
    if (
        code == DENIAL_CODE
        and exchange.responded
        and upstream.tls_peer is not None
        and not exchange.plan.grpc
    ):
        upstream.detach_for_retry(stream)
        reply_locally(exchange, DENIED)
    else:
        _on_stream_failed(upstream, stream, failures.classify_reset(code, exchange.responded), code)


def on_goaway(upstream: Upstream, stream: Stream) -> None:
    """Handles a stream that the instance did not process: its id is above the GOAWAY's last stream id."""
    _on_stream_failed(upstream, stream, FailureKind.ABOVE_GOAWAY)


def on_connection_lost(upstream: Upstream, stream: Stream) -> None:
    kind = _classify_loss(cast(Exchange, stream.peer), upstream.was_idle)
    if kind is FailureKind.STALE:  # the idle connections may be as dead, and the retry needs a sound one
        for idle in upstream.endpoint.all_conns():
            idle.retire()
    _on_stream_failed(upstream, stream, kind)


def _classify_loss(exchange: Exchange, was_idle: bool) -> FailureKind:
    return failures.classify_loss(
        exchange.block.head.method,
        was_idle=was_idle,
        held_whole=exchange.replay is not None and bool(exchange.state & RECV_DONE),
        may_be_seen=request_state_of(exchange).may_be_seen,
    )


def _on_stream_failed(upstream: Upstream, stream: Stream, kind: FailureKind, code: int = -1) -> None:
    exchange = cast(Exchange, stream.peer)
    pool = upstream.pool
    if kind is FailureKind.REFUSED_STREAM:  # recorded first, so that the retry sees a resulting ejection
        evidence.record_failure(exchange, upstream.endpoint, failures.NO_RESPONSE)
    elif kind is FailureKind.STALE:
        request_state_of(exchange).may_be_seen = True
    upstream.detach_for_retry(stream)
    if evidence.was_tunnel(exchange) and _is_normal_tunnel_end(exchange, upstream, kind):
        exchange.conn.reset_stream(exchange, code if code >= 0 else ErrorCode.INTERNAL_ERROR)
        return
    is_app_down = kind in (FailureKind.REFUSED_STREAM, FailureKind.STALE) and upstream.is_app_down
    failure = Failure(
        kind,
        pool.name,
        "its application is down" if is_app_down else "",
        reset_code=code,
        expects_instance=is_app_down and pool.expects_app(exchange),
        unreachable=pool.unreachable_reply,
        remote=pool.is_remote,
        stray=evidence.is_http_to_grpc(exchange),
    )
    _retry_or_fail(exchange, upstream.endpoint, failure)


def _is_normal_tunnel_end(exchange: Exchange, upstream: Upstream, kind: FailureKind) -> bool:
    """Whether a reset is the tunnel's normal end. Servers such as PostgreSQL reset when the client quits.

    That reset can overtake the caller's END_STREAM, so only the caller's sidecar can judge it.
    """
    if exchange.conn.has_caller_closed(exchange):
        return True
    is_of_application = exchange.conn.tls_peer is not None and kind is FailureKind.CONNECTION_LOST
    if is_of_application:
        problem = f"weft: lost the connection to {upstream.pool.name}"
        exchange.conn.report(_LOST.reason, destination=exchange.plan.series.call.destination, problem=problem)
    return is_of_application


def on_malformed_response(upstream: Upstream, exchange: Exchange, detail: str) -> None:
    """Handles a response that broke the protocol. The stream has already been reset."""
    upstream.report("malformed_response", problem=detail)
    _retry_or_fail(exchange, upstream.endpoint, Failure(FailureKind.MALFORMED, upstream.pool.name, detail))


def refuse_login(upstream: Upstream, exchange: Exchange, response: Block) -> bool:
    """Replaces a challenge that the caller would answer on another connection. Returns whether it did."""
    request = all_fields(exchange.plan.fields, exchange.block.extra)
    fields = all_fields(response.head.fields, response.extra)
    if not logins.needs_next_leg(request, response.head.status, fields):
        return False
    if upstream.tls_peer is None:  # the application keeps the half-done login with the connection
        upstream.retire()
    reply = failures.login_reply(exchange.plan.series.call.destination)
    upstream.report(reply.reason, problem=reply.grpc_message)
    _reply_with_body(exchange, reply)
    return True


def retry_on_error(upstream: Upstream, stream: Stream, error: Block, end: int) -> bool:
    """Retries the request after an error status, if it may. Returns whether it has taken the request over.

    Without a retry policy, that needs the called sidecar's word that a kept-alive connection has broken.
    """
    exchange: Exchange = stream.peer  # type: ignore[assignment]  # always
    plan = exchange.plan
    head = error.head
    is_stale = upstream.tls_peer is not None and is_stale_reply(error)
    if is_stale and _classify_loss(exchange, was_idle=True) is FailureKind.STALE:
        _on_stream_failed(upstream, stream, FailureKind.STALE)
        return True
    if not failures.is_retriable(plan.retry or NO_POLICY, head.status, head.grpc_status):
        return False  # return early, so that an ordinary 404 stays cheap
    attempt = _Attempt(exchange, upstream.endpoint, gone=is_unavailable_status(head.status, head.grpc_status))
    pushback = head.value(PUSHBACK) if plan.grpc else None
    left_s = request_state_of(exchange).deadline - upstream.outbox.clock()
    decision = failures.evaluate_response(attempt, head.status, head.grpc_status, pushback, left_s)
    if decision.action is Action.PASS_ON:
        return False
    reason = own_reply_reason(error) if upstream.tls_peer is not None else ""
    evidence.record_error(exchange, upstream.endpoint, head.grpc_status, head.status, reason)
    if outcome(class_of(head.status), head.grpc_status).is_bad:
        upstream.endpoint.count_failure()
    over = end and stream.state & SENT_DONE
    upstream.detach_for_retry(stream, -1 if over else ErrorCode.CANCEL)
    request_state = _start_retry(attempt)
    schedule_attempt(exchange, request_state, _retry_delay_s(exchange, request_state, decision))
    return True


# --- reports of timers -------------------------------------------------------------------------------


def on_per_try_timeout(exchange: Exchange) -> None:
    """Handles an expired per-try timeout, which limits only the wait for the response head."""
    if exchange.responded:
        return
    half = exchange.peer
    endpoint = cast("Endpoint | None", exchange.endpoint or exchange.queued_on)
    failure = Failure(FailureKind.TIMED_OUT)
    if endpoint is not None and not evidence.awaits_upload(exchange):
        evidence.record_failure(exchange, endpoint, _TIMEOUT.http_status, _TIMEOUT.grpc_status)
    # The attempt is still running. For a retry, cancel it first, and let `_retry_or_fail` pick the instance.
    if (reply := failures.evaluate_failure(_Attempt(exchange, endpoint), failure).reply) is not None:
        reply_locally(exchange, reply)
        return
    if half.conn is None:
        if exchange.queued_on is not None:
            exchange.queued_on.abandon(exchange)
    elif half.state != CLOSED:
        cast("Upstream", half.conn).detach_for_retry(half, ErrorCode.CANCEL)
    _retry_or_fail(exchange, endpoint, failure)


# --- retrying or failing the request -----------------------------------------------------------------


def _retry_or_fail(exchange: Exchange, endpoint: Endpoint | None, failure: Failure) -> None:
    """Carries out the decision of `evaluate_failure`. The exchange is on no connection and in no queue."""
    link_lost = failure.remote and failure.kind is FailureKind.CONNECTION_LOST
    gone = failure.kind is not FailureKind.TIMED_OUT
    attempt = _Attempt(
        exchange, endpoint, gone=gone, link_lost=link_lost, unprocessed=failure.kind.unprocessed
    )
    decision = failures.evaluate_failure(attempt, failure)
    if endpoint is not None and decision.outlier_status is not None:
        evidence.record_failure(exchange, endpoint, decision.outlier_status)
    if decision.blameless:
        exchange.endpoint = None
    is_last = decision.reply is not None or decision.action is Action.PASS_ON
    is_counted_at_end = is_last and exchange.endpoint is endpoint
    if endpoint is not None and not is_counted_at_end and failure.kind not in failures.ROUTINE:
        endpoint.count_failure()
    if decision.reply is not None:
        send_reply = _reply_with_body if failure.kind is FailureKind.MALFORMED else reply_locally
        send_reply(exchange, decision.reply)
    elif decision.action is Action.PASS_ON:
        _forward_reset(exchange, failure)
    elif decision.action is Action.WAIT_FOR_INSTANCE:
        _pool_of(exchange).wait_for_instance(exchange)
    else:
        request_state = _start_retry(attempt)
        if delay_s := _retry_delay_s(exchange, request_state, decision):
            schedule_attempt(exchange, request_state, delay_s)
        else:
            start_attempt(exchange, request_state, attempt.other or endpoint)


def _forward_reset(exchange: Exchange, failure: Failure) -> None:
    code = failure.reset_code
    status = failures.grpc_status_of(failure)
    if code == ErrorCode.CANCEL:
        if exchange.responded and exchange.block.head.method == b"CONNECT":  # TCPIdleTimeout sends CANCEL
            exchange.grpc_status = status
            exchange.conn.reset_stream(exchange, code)
            return
        waited_s = exchange.conn.outbox.clock() - exchange.started
        if exchange.plan.grpc and has_expired(request_timeout(exchange.block), waited_s):
            status = _TIMEOUT.grpc_status  # grpc-go's server resets a call at its deadline
    reset_caller(exchange, code, status)


def _reply_with_body(exchange: Exchange, reply: LocalReply) -> None:
    """As `reply_locally`, but sends the reply's message as the body if the windows allow it."""
    conn = exchange.conn
    plan = exchange.plan
    text = f"{reply.grpc_message}\n".encode()
    begun = exchange.responded or exchange.state & SENT_DONE or exchange.parked is not None
    if begun or plan.grpc or plan.head_only or min(exchange.window, conn.window) < len(text):
        reply_locally(exchange, reply)
        return
    plan.series.count_refusal(reply.reason)
    exchange.reason = reply.reason
    fields = (b"content-type", b"text/plain"), (b"x-weft-reason", reply.reason.encode())
    respond(exchange, Response(reply.http_status, fields, text))


def _retry_delay_s(exchange: Exchange, request_state: RequestState, decision: Decision) -> float:
    plan = exchange.plan
    retries = exchange.attempts - 1
    if decision.action is Action.RETRY_AFTER_BACKOFF:
        return backoff_s(plan.retry or NO_POLICY, retries - request_state.backoff_offset, plan.pool.random())
    if decision.action is Action.RETRY_AFTER_PUSHBACK:
        request_state.backoff_offset = retries  # gRFC A6: a pushback resets the back-off
    return decision.wait_s


def _start_retry(attempt: _Attempt) -> RequestState:
    exchange = attempt.exchange
    failed = attempt.endpoint
    request_state = request_state_of(exchange)
    if failed is not None:
        request_state.tried += (failed,)
    exchange.attempts += 1
    if not attempt.unprocessed:
        request_state.previous_attempts += 1
        if exchange.plan.grpc:
            exchange.block = with_previous_attempts(exchange.block, request_state.previous_attempts)
    exchange.endpoint = None
    exchange.http_status = 0
    exchange.grpc_status = -1
    request_state.try_deadline = NEVER
    if attempt.deferred:
        request_state.budget_deadline = exchange.conn.outbox.clock() + BUDGET_WAIT_S
        # A deferred retry gives up its place in the budget while it waits.
        if request_state.retrying and exchange.plan.budget is not None:
            request_state.retrying = False
            exchange.plan.budget.running -= 1
    else:
        _count_retry(exchange, request_state, is_free=not attempt.needs_budget)
    ensure_placeholder(exchange)
    return request_state


def _count_retry(exchange: Exchange, request_state: RequestState, *, is_free: bool = False) -> None:
    """Counts a retry in the metrics, and charges it to the retry budget unless it `is_free`.

    A transparent retry is free, since no application has seen the request before.
    """
    plan = exchange.plan
    plan.pool.series.retries += 1
    plan.series.retries += 1
    if plan.budget is None or is_free:
        return
    plan.budget.spend()
    if not request_state.retrying:
        request_state.retrying = True
        plan.budget.running += 1


def _acquire_retry_budget(exchange: Exchange, request_state: RequestState) -> bool:
    """Whether the budget admits a deferred retry now. If not, the retry waits again or finally fails."""
    plan = exchange.plan
    if _budget_has_room(exchange):
        request_state.budget_deadline = NEVER
        _count_retry(exchange, request_state)
        return True
    if exchange.conn.outbox.clock() < request_state.budget_deadline:
        schedule_attempt(exchange, request_state, BUDGET_POLL_INTERVAL_S * plan.pool.random())
    else:
        _report_over_budget(_pool_of(exchange))
        message = f"weft: {plan.pool.name} failed, and the retry budget stayed full"
        reply_locally(exchange, _LOST, message)
    return False


def start_attempt(exchange: Exchange, request_state: RequestState, endpoint: Endpoint | None = None) -> None:
    """Starts the next attempt at `endpoint`. If None, picks an instance, avoiding the last one tried."""
    if request_state.budget_deadline != NEVER and not _acquire_retry_budget(exchange, request_state):
        return
    plan = exchange.plan
    if plan.retry is not None and plan.retry.per_try_s:
        request_state.try_deadline = exchange.conn.outbox.clock() + plan.retry.per_try_s
        arm_timer(exchange, request_state)
    pool = _pool_of(exchange)
    if endpoint is None:
        last = cast("Endpoint", request_state.tried[-1]) if request_state.tried else None
        endpoint = pool.pick_for_retry(exchange, last, exchange.attempts) or (
            last if last in pool.live else None
        )
    pool.enqueue(exchange, endpoint)
