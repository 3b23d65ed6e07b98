"""Answers grpc.health.v1 for a whole service, with the best response of the instances that the caller uses.

A client takes its sidecar for one server, and would stop calling at one instance's NOT_SERVING. Each instance
is asked with a copy of the caller's own request (an `Inquiry`), so its sidecar applies the intentions as to
any call.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import cast

from weft.probing.grpc_health import MESSAGE_BYTES_MAX, frame_message

from ..h2.block import Field
from ..h2.errors import ErrorCode
from ..h2.frames import DATA
from ..h2.outbox import NEVER, Outbox
from ..h2.stream import RECV_DONE, Stream
from ..policy.grpc_health import FINAL, NOT_SERVING, WATCH, Grade
from ..policy.local_replies import Response
from ..policy.retry import NO_RETRY
from .downstream import Downstream
from .endpoint import Endpoint
from .exchange import (
    GRPC_HEAD,
    Exchange,
    Plan,
    cancel_upstream,
    ensure_placeholder,
    is_grpc_web,
    reset_caller,
    respond,
)
from .grpc_replies import end_health_watches, send_message, send_trailers
from .inquiries import Inquiry, InquiryDownstream
from .request_state import arm_timer, request_state_of
from .target_pool import TargetPool, target_pool_of

INSTANCES_MAX = 32  # that one call asks at a time
OPEN_MAX = 4096  # per process, of health calls and of their copies; a further call goes to one instance
HEDGE_S = 0.25  # after so long without an answer, a second instance is asked
PATIENCE_S = 3.0  # how long a bad answer is held back for an instance that has yet to answer

Plans = Callable[[Exchange], Sequence[Plan]]
"""Returns a forwarding plan for each target that the sender of a health call would use now."""


class ServiceHealth:
    """Answers gRPC health calls on behalf of upstream services, and tracks the process's open ones."""

    def __init__(self, outbox: Outbox) -> None:
        self.downstream = InquiryDownstream(outbox)
        self.calls: set[HealthCall] = set()
        self._unfit: dict[Downstream, dict[Watch, frozenset[Endpoint]]] = {}

    @property
    def room(self) -> int:
        """How many more health calls, or copies of them, may be opened."""
        return OPEN_MAX - max(len(self.calls), len(self.downstream.streams))

    def unfit_for(self, client: Downstream) -> frozenset[Endpoint]:
        """Returns the instances that `client` should avoid, as they do not serve what it watches."""
        return frozenset().union(*self._unfit[client].values()) if client in self._unfit else frozenset()

    def set_unfit(self, client: Downstream, watch: Watch, unfit: frozenset[Endpoint]) -> None:
        """Records the instances that `watch` has found not to be serving, so that `client` avoids them."""
        by_watch = self._unfit.pop(client, {})
        if by_watch.pop(watch, frozenset()) != unfit:
            client.manager.clear_plan_cache()
        if unfit:
            by_watch[watch] = unfit
        if by_watch:
            self._unfit[client] = by_watch

    def answer(self, plans: Plans, exchange: Exchange) -> None:
        """Handles a health call instead of its upstream pool. The call must already be counted in metrics."""
        if is_grpc_web(exchange):
            exchange.plan.pool.send(exchange)
            return
        ensure_placeholder(exchange)
        exchange.buffer = _RequestReader(exchange, partial(self._start, plans))
        exchange.buffer.on_parked(exchange)

    def _start(self, plans: Plans, exchange: Exchange, body: bytes) -> None:
        if self.room <= 0 or len(body) > MESSAGE_BYTES_MAX:
            exchange.plan.pool.send(exchange)
            return
        cancel_upstream(exchange, ErrorCode.CANCEL)
        kind = Watch if (b":path", WATCH) in exchange.plan.fields else Check
        call = kind(self, exchange, body, plans)
        self.calls.add(call)
        request_state_of(exchange).on_end = call.close
        call.start()

    def tick(self) -> None:
        for call in self.calls:
            call.tick()

    def refresh(self) -> None:
        """Re-evaluates all open health calls, because the instances or routes may have changed."""
        for call in self.calls:
            call.schedule_update()

    def close(self) -> None:
        for call in list(self.calls):
            call.close()


class _RequestReader:
    """Buffers a request's body, and calls `on_done` once it is complete or exceeds MESSAGE_BYTES_MAX."""

    def __init__(self, exchange: Exchange, on_done: Callable[[Exchange, bytes], None]) -> None:
        self._exchange = exchange
        self._on_done = on_done

    def on_parked(self, source: Stream) -> None:
        exchange = self._exchange
        if exchange.state & RECV_DONE or exchange.peer.parked_bytes > MESSAGE_BYTES_MAX:
            exchange.buffer = None
            body = b"".join(value for kind, value, _ in exchange.peer.parked or () if kind == DATA)
            self._on_done(exchange, body)


class HealthCall:
    """The base of Check and Watch: a client's health call, and the copies of it that are sent to instances.

    `_inquiries` holds the copies by instance. The one under the key None is load-balanced like an ordinary
    call.
    """

    def __init__(self, owner: ServiceHealth, exchange: Exchange, body: bytes, plans: Plans) -> None:
        self._owner = owner
        self._exchange = exchange
        self._outbox = exchange.conn.outbox
        self._body = body
        self._plans = plans
        self._inquiries: dict[Endpoint | None, Inquiry] = {}
        self._is_update_due = False
        self._width = 1  # how many instances may be asked while none has answered
        self._hedge = asyncio.get_running_loop().call_later(HEDGE_S, self._widen)

    def start(self) -> None:
        raise NotImplementedError

    def _update(self) -> None:
        raise NotImplementedError

    def tick(self) -> None:
        self._widen()

    def close(self) -> None:
        self._owner.calls.discard(self)
        self._hedge.cancel()
        for key in list(self._inquiries):
            self._forget(key)

    def _forget(self, key: Endpoint | None) -> None:
        self._inquiries.pop(key).cancel(
            ErrorCode.LOST_HEDGE if self._exchange.responded else ErrorCode.CANCEL
        )

    def _widen(self) -> None:
        self._width = min(self._width + 1, INSTANCES_MAX)
        self.schedule_update()

    def schedule_update(self) -> None:
        """Schedules one re-evaluation of the responses.

        It is deferred because responses arrive in the middle of another connection's work, and often several
        at once.
        """
        if not self._is_update_due:
            self._is_update_due = True
            self._outbox.call_soon(self._run_update)

    def _run_update(self) -> None:
        self._is_update_due = False
        if self in self._owner.calls and self._exchange.grpc_status < 0:
            self._outbox.now = self._outbox.clock()
            self._update()
            self._outbox.flush()

    def _usable_instances(self) -> dict[Endpoint, Plan]:
        plans = self._plans(self._exchange)
        return {endpoint: plan for plan in plans for endpoint in target_pool_of(plan).picker.hosts_in_use()}

    def _ask_more(self, unasked: dict[Endpoint, Plan], count: int) -> None:
        """Sends copies of the call to random instances of `unasked`, until there are `count` copies."""
        left = list(unasked)
        while left and len(self._inquiries) < count and (self._owner.room > 0 or not self._inquiries):
            endpoint = left.pop(int(left[0].pool.random() * len(left)))
            self._ask(endpoint, unasked[endpoint])

    def _ask(self, endpoint: Endpoint | None, plan: Plan) -> None:
        inquiry = self._owner.downstream.copy_call(self._exchange, self._body, plan, self.schedule_update)
        self._inquiries[endpoint] = inquiry
        state = request_state_of(inquiry.exchange)
        own = request_state_of(self._exchange)
        state.hash_key = own.hash_key
        state.try_deadline = own.try_deadline
        own.try_deadline = NEVER  # only the copies make attempts
        arm_timer(inquiry.exchange, state)
        if endpoint is None:
            pool = target_pool_of(plan)
            pool.enqueue(inquiry.exchange, pool.pick(state.hash_key))
        else:
            inquiry.exchange.attempts = NO_RETRY
            endpoint.pool.enqueue(inquiry.exchange, endpoint)

    def _is_worth_waiting_for(self, inquiry: Inquiry) -> bool:
        return self._outbox.now - inquiry.exchange.started < PATIENCE_S

    def _end_as(self, inquiry: Inquiry) -> None:
        """Ends the client's call with the trailers, HTTP status or reset that `inquiry` has received."""
        exchange = self._exchange
        answer = inquiry.answer
        exchange.endpoint = inquiry.exchange.endpoint
        exchange.attempts = inquiry.attempts
        exchange.reason = answer.reason
        if answer.trailers:
            send_trailers(exchange, answer.trailers)
        elif answer.http_status > 200 and not exchange.responded:
            respond(exchange, Response(answer.http_status))
        else:
            reset_caller(exchange, answer.reset_code, answer.grpc_status)


class Check(HealthCall):
    """A grpc.health.v1 Check, answered with the best response of the instances.

    It begins as an ordinary call. Other instances are asked only if its response is late, or not SERVING.
    """

    def start(self) -> None:
        self._ask(None, self._exchange.plan)

    def close(self) -> None:
        if not self._exchange.responded and None in self._inquiries:  # that instance has let it expire
            self._exchange.endpoint = self._inquiries[None].exchange.endpoint
        super().close()

    def _update(self) -> None:
        grades = {
            inquiry: inquiry.answer.grade(is_watch=False)
            for inquiry in self._inquiries.values()
            if inquiry.has_ended
        }
        best = max(grades, key=grades.__getitem__, default=None)
        if best is None or grades[best] < Grade.REFUSED:
            first = self._inquiries[None].exchange
            asked = {*self._inquiries, first.endpoint, first.queued_on}
            unasked = {
                endpoint: plan for endpoint, plan in self._usable_instances().items() if endpoint not in asked
            }
            self._ask_more(unasked, self._width if best is None else INSTANCES_MAX)
        awaited = (inquiry for inquiry in self._inquiries.values() if inquiry not in grades)
        if best and (grades[best] is Grade.SERVING or not any(map(self._is_worth_waiting_for, awaited))):
            if best.answer.message:
                send_message(self._exchange, best.answer.message, best.answer.head)
            self._end_as(best)


class Watch(HealthCall):
    """A grpc.health.v1 Watch that follows the instances as they come and go, and streams their best status.

    Without a sidecar, the local application would watch every instance, and avoid those that answer
    NOT_SERVING. So its Watch makes the sidecar avoid them. The Watch of an ingress gateway's client does not
    affect load balancing, and needs only one instance that serves.
    """

    def __init__(self, owner: ServiceHealth, exchange: Exchange, body: bytes, plans: Plans) -> None:
        super().__init__(owner, exchange, body, plans)
        self._steers = exchange.conn.manager.is_local
        self._answered: dict[Endpoint | None, Inquiry] = {}  # each instance's last answered copy of the call
        self._sent = b""
        self._is_serving = False
        self._may_repeat = False  # copies of the call are repeated and replaced only once a second

    def start(self) -> None:
        self.schedule_update()

    def tick(self) -> None:
        self._may_repeat = True
        super().tick()

    def close(self) -> None:
        super().close()
        self._owner.set_unfit(self._exchange.conn, self, frozenset())

    def _forget(self, key: Endpoint | None) -> None:
        super()._forget(key)
        self._answered.pop(key, None)
        if key is not None:
            self._set_check_result(key, is_sick=False)

    def _set_check_result(self, endpoint: Endpoint, *, is_sick: bool) -> None:
        cast(TargetPool, endpoint.pool).set_check_result(endpoint, is_sick, self)

    def _grade(self, key: Endpoint | None) -> Grade | None:
        return self._answered[key].answer.grade(is_watch=True) if key in self._answered else None

    def _update(self) -> None:
        plans = self._plans(self._exchange)
        if any(target_pool_of(plan).is_closed for plan in plans) and self._exchange.responded:
            end_health_watches([self._exchange])
            return
        self._take_answers()
        usable = self._usable_instances()
        wanted: dict[Endpoint | None, Plan] = dict(usable.items()) if usable else {None: plans[0]}
        self._drop_unwanted(wanted, plans)
        self._repeat_ended(usable, plans[0])
        self._ask_unasked(usable)
        self._may_repeat = False
        if self._steers:
            unfit = (
                endpoint for endpoint in self._answered if endpoint in usable and self._says_unfit(endpoint)
            )
            self._owner.set_unfit(self._exchange.conn, self, frozenset(unfit))
        if not usable and not _has_unknown_instance(plans):  # a copy would wait for a new instance
            self._send_status(frame_message(NOT_SERVING), GRPC_HEAD)
        else:
            self._send_best(
                [endpoint for endpoint in self._inquiries if endpoint in wanted or self._says_unfit(endpoint)]
            )

    def _says_unfit(self, key: Endpoint | None) -> bool:
        """Whether the instance's last message has a status other than SERVING."""
        return self._grade(key) in (Grade.NOT_SERVING, Grade.UNKNOWN)

    def _take_answers(self) -> None:
        for key, inquiry in self._inquiries.items():
            if inquiry.has_ended or inquiry.answer.message:
                self._answered[key] = inquiry
                # At MaxConnections, a pool may send the copy to another instance than `key`.
                if self._steers and key is not None and inquiry.exchange.endpoint in (key, None):
                    self._set_check_result(key, is_sick=self._grade(key) is Grade.NOT_SERVING)

    def _drop_unwanted(self, wanted: dict[Endpoint | None, Plan], plans: Sequence[Plan]) -> None:
        """Cancels the Watch copies to instances that are no longer candidates for the client's calls.

        Those to instances that are merely avoided stay open, to notice their recovery.
        """
        pools = _pools_of(plans)
        for key in [endpoint for endpoint in self._inquiries if endpoint not in wanted]:
            if key is None or key.removed or key.pool not in pools or not key.health.is_eligible:
                self._forget(key)

    def _repeat_ended(self, usable: dict[Endpoint, Plan], default: Plan) -> None:
        for key, inquiry in list(self._inquiries.items()):
            grade = self._grade(key)
            is_needed = key is None or key in usable or grade is Grade.NOT_SERVING
            if self._may_repeat and inquiry.has_ended and is_needed and grade not in FINAL:
                self._ask(key, default if key is None else usable.get(key, inquiry.exchange.plan))
        if not usable and None not in self._inquiries:
            self._ask(None, default)

    def _ask_unasked(self, usable: dict[Endpoint, Plan]) -> None:
        was_serving = self._is_serving
        self._is_serving = any(
            self._grade(endpoint) is Grade.SERVING for endpoint in self._answered if endpoint in usable
        )
        if was_serving and not self._is_serving:  # a refusal would end the call now, and may be out of date
            for key in [endpoint for endpoint in self._answered if self._grade(endpoint) in FINAL]:
                self._forget(key)
        if self._is_serving and (not self._steers or len(self._inquiries) >= INSTANCES_MAX):
            return
        unasked = {endpoint: plan for endpoint, plan in usable.items() if endpoint not in self._inquiries}
        if unasked and self._may_repeat and len(self._inquiries) >= INSTANCES_MAX:
            self._forget(next(iter(self._inquiries)))
        self._ask_more(unasked, INSTANCES_MAX if self._steers or self._answered else self._width)

    def _send_best(self, keys: list[Endpoint | None]) -> None:
        grades = {key: grade for key in keys if (grade := self._grade(key)) is not None}
        if not grades:
            return
        best = max(grades, key=grades.__getitem__)
        awaited = (self._inquiries[key] for key in keys if key not in grades)
        if grades[best] is not Grade.SERVING and any(map(self._is_worth_waiting_for, awaited)):
            return
        answer = self._answered[best].answer
        if grades[best] in (*FINAL, Grade.ERROR):
            self._end_as(self._answered[best])
        else:
            self._send_status(answer.message or frame_message(NOT_SERVING), answer.head or GRPC_HEAD)

    def _send_status(self, message: bytes, head: tuple[Field, ...]) -> None:
        """Sends a health status to the client if it has changed, and no earlier one is still queued.

        So a client that reads slowly skips to the newest status.
        """
        if message != self._sent and self._exchange.parked is None:
            self._sent = message
            send_message(self._exchange, message, head)


def _pools_of(plans: Sequence[Plan]) -> set[TargetPool]:
    """The pools of these plans, and those to which they may fail over."""
    return {pool for own in map(target_pool_of, plans) for pool in (own, *own.failover)}


def _has_unknown_instance(plans: Sequence[Plan]) -> bool:
    """Whether any instance has unknown health because its agent is lost. Such an instance may yet answer."""
    pools = _pools_of(plans)
    return any(endpoint.health.is_unknown for pool in pools for endpoint in pool.endpoints.values())
