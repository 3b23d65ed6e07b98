"""Inbound checks that must run for every request: JWT expiry, rate limits, authorisers, timeouts, faults."""

from collections.abc import Sequence
from math import ceil
from typing import TYPE_CHECKING, NamedTuple

from ..config.admission import Fault
from ..errors import FaultInjected, RateLimited
from ..h2.block import Head
from ..h2.errors import ErrorCode
from ..policy.ext_authz import Allowed
from ..policy.faults import NOTHING, Injection, draw_all
from ..policy.local_replies import LOCAL_REPLIES, LocalReply
from ..policy.normalize import widened
from ..policy.permissions import RequestVerdict
from ..policy.rate_limit import Limiter, refused_for
from ..telemetry.counters import INJECTED, RATE_LIMITED
from .exchange import Exchange, Plan, answer, count
from .ext_authz import Checked
from .request_state import answer_on_purpose, end_by, hold, slow_down
from .start import start

if TYPE_CHECKING:
    from .inbound import InboundManager

_LIMITED = LOCAL_REPLIES[RateLimited]
_FAULT = LOCAL_REPLIES[FaultInjected]


class MatchedFilters(NamedTuple):
    """The rate limits and faults that match a head, and the response time-out (0: none)."""

    limiters: Sequence[Limiter] = ()
    faults: Sequence[Fault] = ()
    timeout_s: float = 0.0
    checked: Checked | None = None  # set if an authoriser must be asked


class InboundFilters:
    """The filters for the requests that share a head on one connection. `begin` runs for each request."""

    __slots__ = ("_caller", "_filters", "_head", "_manager", "_refusal", "_request_verdict")

    def __init__(
        self,
        manager: "InboundManager",
        head: Head,
        caller: str,
        request_verdict: RequestVerdict | None,
        refusal: LocalReply | None,
        filters: MatchedFilters,
    ) -> None:
        """`caller` is the proven identity. `refusal` is the reply that follows from `request_verdict`."""
        self._manager = manager
        self._head = head
        self._caller = caller
        self._request_verdict = request_verdict
        self._refusal = refusal
        self._filters = filters

    def begin(self, exchange: Exchange) -> None:
        request_verdict = self._request_verdict
        if request_verdict is not None and not request_verdict.stands(wall := self._manager.wall()):
            head = self._head
            plan = self._manager.decide_at(exchange.conn, head, wall)
            if head.plan_for is self._manager.epoch:
                head.plan = plan
            start(exchange, plan)
            return
        how = self._refusal or self._manager.check_underscores(exchange) or self._over_limit(exchange)
        if how is not None:
            count(exchange)
            answer(exchange, how)
        elif self._filters.checked is not None:
            self._manager.authorizers.check(exchange, self._filters.checked, self._send_allowed)
        else:
            self._send(exchange)

    def _send_allowed(self, exchange: Exchange, verdict: Allowed) -> None:
        old, block = exchange.plan, exchange.block
        exchange.block = verdict.beside(widened(block) if b":path" in dict(verdict.target) else block)
        if (fields := verdict.with_target(verdict.kept(old.fields))) != old.fields:
            plan = exchange.plan = Plan(fields, old.pool, old.series, old.grpc, old.head_only)
            plan.method, plan.usual_status, plan.replay_max = old.method, old.usual_status, old.replay_max
        self._send(exchange)

    def _send(self, exchange: Exchange) -> None:
        count(exchange)
        if self._filters.timeout_s:
            end_by(exchange, exchange.started + self._filters.timeout_s)
        injection = self._drawn(exchange)
        if injection is NOTHING:
            exchange.plan.pool.send(exchange)
        else:
            inject(exchange, injection)

    def _over_limit(self, exchange: Exchange) -> LocalReply | None:
        limiters = self._filters.limiters
        refused = refused_for(limiters, self._caller, exchange.started) if limiters else None
        if refused is None:
            return None
        limiter, seconds = refused
        name = limiter.limit.name
        self._manager.telemetry.count(RATE_LIMITED, exchange.plan.series.call.source, name).value += 1
        return _LIMITED._replace(
            grpc_message=f"{_LIMITED.grpc_message} by {name}",
            fields=((b"retry-after", b"%d" % ceil(seconds)),),
        )

    def _drawn(self, exchange: Exchange) -> Injection:
        if not self._filters.faults:
            return NOTHING
        injection = draw_all(self._filters.faults, self._manager.wall(), exchange.plan.pool.draw)
        for name in injection.names:
            self._manager.telemetry.count(INJECTED, exchange.plan.series.call.source, name).value += 1
        return injection


def inject(exchange: Exchange, injection: Injection) -> None:
    how = None
    message = f"{_FAULT.grpc_message} by {', '.join(injection.names)}"
    if injection.reset:
        how = _FAULT._replace(reset_code=ErrorCode.INTERNAL_ERROR)
    elif injection.abort is not None:
        http_status, grpc_status = injection.abort.http_status, injection.abort.grpc_status
        how = _FAULT._replace(http_status=http_status, grpc_status=grpc_status, grpc_message=message)
    if injection.bytes_per_second and how is None:
        slow_down(exchange, injection.bytes_per_second)
    if injection.delay_s:
        hold(exchange, injection.delay_s, how)
    elif how is not None:
        answer_on_purpose(exchange, how)
    else:
        exchange.plan.pool.send(exchange)
