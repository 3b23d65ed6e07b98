"""The state of a request that needs more than forwarding: its time limits, its attempts, its mirrors.

A plain request has no RequestState. It gets one from `RouteAction.start`, or when it is retried.
`Timers` calls `deadlines.on_timer` when one of the state's timers is due.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

from weft.kernel.outcomes import NO_GRPC_STATUS, class_of, outcome

from ..h2.block import Block
from ..h2.outbox import NEVER
from ..h2.stream import CLOSED
from ..policy.local_replies import LocalReply
from ..policy.retry import NO_RETRY
from ..policy.timeouts import format_timeout, with_timeout
from .exchange import Exchange, Instance, Plan, ensure_placeholder, reply_locally
from .throttle import ResponseThrottle

if TYPE_CHECKING:
    from .request_limit import Slot

IDLE_CHECKS = 4  # idle checks per idle timeout; the timeout thus fires at most 25% late


class RequestState:
    """A request's timers and retry state. Times are monotonic seconds, and NEVER means unset."""

    __slots__ = (
        "backoff_offset", "budget_deadline", "counted", "deadline", "delayed_reply", "hash_key",
        "idle_check_at", "idle_s", "last_progress", "may_be_seen", "moves", "on_end", "previous_attempts",
        "quiet_since", "resume_at", "retrying", "send_mirrors", "slot", "throttle", "throttle_at", "tried",
        "try_deadline",
    )  # fmt: skip

    def __init__(self) -> None:
        self.deadline = NEVER  # for the whole request
        self.try_deadline = NEVER
        self.resume_at = NEVER  # when the next attempt begins
        self.delayed_reply: LocalReply | None = None  # if set, sent at `resume_at` instead of an attempt
        self.throttle: ResponseThrottle | None = None
        self.throttle_at = NEVER  # when the throttle next releases data
        self.idle_check_at = NEVER
        self.idle_s = 0.0
        self.quiet_since = 0.0
        self.last_progress: object = None  # the byte counts and states at the last idle check
        self.tried: tuple[Instance, ...] = ()
        self.may_be_seen = False  # it was sent on a kept-alive connection that then broke without an answer
        self.previous_attempts = 0  # our attempts that an application may have seen
        self.hash_key: int | None = None  # the hash that picks the instance
        self.retrying = False  # whether the request holds a place in the retry budget
        self.budget_deadline = NEVER  # the deadline of a retry that waits for room in the budget
        self.backoff_offset = 0  # retries that no longer count towards the back-off
        self.counted = False  # counted among its pool's requests
        self.send_mirrors: Callable[[Exchange], None] | None = None  # None once they are sent
        self.on_end: Callable[[], None] | None = None
        self.moves = 0  # how often a full instance has handed it back
        self.slot: Slot | None = None  # under `MaxInboundRequests`, while it waits for one or holds it

    def on_request_end(self, exchange: Exchange) -> None:
        plan = exchange.plan
        if self.on_end is not None:
            self.on_end()
            self.on_end = None
        if self.slot is not None:
            self.slot.on_request_end()
        if self.retrying and plan.budget is not None:
            self.retrying = False
            plan.budget.running -= 1
            if _was_served_by_well_instance(exchange):
                plan.budget.refund()
        if self.counted:
            self.counted = False
            plan.pool.requests -= 1
        if self.send_mirrors is not None:
            self.send_mirrors(exchange)
            self.send_mirrors = None
        endpoint = exchange.endpoint
        if endpoint is not None and endpoint.pool is not plan.pool:
            _count_under_failover(exchange, endpoint)


def _was_served_by_well_instance(exchange: Exchange) -> bool:
    endpoint = exchange.endpoint
    if endpoint is None or not 0 < exchange.http_status < 400 or exchange.grpc_status > 0:
        return False
    return not endpoint.health.has_failed_lately(exchange.conn.outbox.clock())


def _count_under_failover(exchange: Exchange, endpoint: Instance) -> None:
    """Moves a request that failed over between clusters to the metrics of the target that served it.

    Otherwise its result could skew the analysis of a canary.
    """
    plan = exchange.plan
    pool = endpoint.pool
    if (pool.is_remote or plan.pool.is_remote) and exchange.attempts < NO_RETRY:
        series = exchange.conn.manager.telemetry.series(*plan.series.call._replace(target=pool.series.target))
        plan.series.active -= 1
        series.active += 1
        exchange.plan = Plan(plan.fields, pool, series, plan.grpc, plan.head_only)


def request_state_of(exchange: Exchange) -> RequestState:
    """Returns the request's state, and creates it if needed. An existing deadline is kept."""
    request_state = exchange.request_state
    if request_state is None:
        request_state = exchange.request_state = RequestState()
        request_state.deadline = exchange.due
    return request_state


def set_deadline(exchange: Exchange, due: float) -> None:
    """Sets the deadline. For an upgrade, it limits only the time to open the tunnel."""
    exchange.due = due
    if exchange.block.head.protocol:
        request_state_of(exchange)
    exchange.conn.outbox.schedule_timer(due)


def arm_timer(exchange: Exchange, request_state: RequestState) -> None:
    due = exchange.due = min(
        request_state.deadline,
        request_state.try_deadline,
        request_state.resume_at,
        request_state.idle_check_at,
        request_state.throttle_at,
    )
    exchange.conn.outbox.schedule_timer(due)


# --- limits ------------------------------------------------------------------------------------------


def update_grpc_timeout(exchange: Exchange, now: float) -> None:
    """Sets a gRPC request's grpc-timeout header to the time left until its overall deadline.

    The per-try time-out is not sent, because the server would apply it to an answered stream too.
    """
    request_state = exchange.request_state
    ends = exchange.due if request_state is None else request_state.deadline
    if exchange.plan.grpc and ends != NEVER:
        exchange.block = with_timeout(exchange.block, format_timeout(ends - now))


def on_response_head(exchange: Exchange, request_state: RequestState, block: Block) -> None:
    """Stops the per-try timer and sends the mirrors."""
    request_state.try_deadline = NEVER
    if request_state.slot is not None:
        request_state.slot.on_response_head(block)
    # An accepted upgrade becomes a tunnel, which has no deadline.
    if exchange.block.head.protocol and block.head.status < 300:
        request_state.deadline = NEVER
    if request_state.send_mirrors is not None:
        request_state.send_mirrors(exchange)
        request_state.send_mirrors = None


# --- waits and injected faults -------------------------------------------------------------------------


def delay_request(exchange: Exchange, seconds: float, then: LocalReply | None) -> None:
    """Delays the request. Afterwards it is sent, or answered with `then` if that is set."""
    request_state = request_state_of(exchange)
    request_state.delayed_reply = then
    ensure_placeholder(exchange)
    schedule_attempt(exchange, request_state, seconds)


def send_injected_reply(exchange: Exchange, reply: LocalReply) -> None:
    """Answers with an injected fault. The registry gets a separate count of injected failures."""
    result = outcome(class_of(reply.http_status), reply.grpc_status if exchange.plan.grpc else NO_GRPC_STATUS)
    if result.is_bad and exchange.state != CLOSED:
        exchange.plan.series.injected += 1
    reply_locally(exchange, reply)


def throttle_response(exchange: Exchange, bytes_per_second: int) -> None:
    request_state = request_state_of(exchange)
    now = exchange.conn.outbox.clock()
    request_state.throttle = ResponseThrottle(exchange, bytes_per_second, now)
    request_state.throttle_at = now
    arm_timer(exchange, request_state)


def schedule_attempt(exchange: Exchange, request_state: RequestState, seconds: float) -> None:
    outbox = exchange.conn.outbox
    request_state.resume_at = outbox.clock() + seconds
    arm_timer(exchange, request_state)
