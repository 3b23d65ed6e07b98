# Hot path: bench/features.py
"""Inbound checks for each request: rules on varying values, JWTs, limits, authorisers, timeouts, faults."""

from collections.abc import Sequence
from functools import partial
from math import ceil
from typing import TYPE_CHECKING

from ..config.admission import Fault
from ..errors import FaultInjected, RateLimited
from ..h2.block import Block, Field
from ..h2.errors import ErrorCode
from ..policy.ext_authz import Allowed
from ..policy.faults import NOTHING, Injection, sample_faults
from ..policy.local_replies import LOCAL_REPLIES, LocalReply
from ..policy.normalize import move_to_head
from ..policy.rate_limit import Limiter, check_limits
from ..policy.verdicts import Findings, VerdictCache, lacking_key_sets, withheld_headers
from ..telemetry.counters import INJECTED, RATE_LIMITED
from .exchange import Exchange, Plan, count_call, reply_locally
from .ext_authz import CheckContext
from .holding import hold_for_keys
from .request_state import delay_request, send_injected_reply, set_deadline, throttle_response

if TYPE_CHECKING:
    from .inbound import InboundManager

_LIMITED = LOCAL_REPLIES[RateLimited]
_FAULT = LOCAL_REPLIES[FaultInjected]


class FilterResult:
    """The inbound rules' outcome for a request: any refusal, and the rate limits and faults to apply."""

    __slots__ = ("faults", "lacking", "limiters", "refusal", "tokens")

    def __init__(
        self,
        refusal: LocalReply | None,
        limiters: Sequence[Limiter],
        faults: Sequence[Fault],
        findings: Findings,
    ) -> None:
        self.refusal = refusal
        self.limiters = limiters
        self.faults = faults
        self.tokens: frozenset[bytes] = withheld_headers(findings)  # these are not forwarded
        self.lacking = lacking_key_sets(findings)


class InboundFilters:
    """The filters for the requests that share a head on one connection. `on_request` runs for each."""

    __slots__ = ("_bans_underscore", "_caller", "_checked", "_manager", "_reads", "_timeout_s", "_verdicts")

    def __init__(
        self,
        manager: InboundManager,
        caller: str,
        verdicts: VerdictCache,
        reads: frozenset[bytes],
        timeout_s: float,
        checked: CheckContext | None,
    ) -> None:
        """`caller` is the authenticated identity. `reads` names the per-request values that the rules read
        in addition to the cached `Head`. `timeout_s` limits the response, unless it is 0."""
        self._manager = manager
        self._caller = caller
        self._verdicts = verdicts
        self._reads = reads
        self._timeout_s = timeout_s
        self._checked = checked
        self._bans_underscore: bool = manager.bans_underscore()

    def on_request(self, exchange: Exchange) -> None:
        result = self._judge(exchange)
        if result.refusal is None or not (
            result.lacking and hold_for_keys(exchange, result.lacking, self._resume)
        ):
            self._apply(exchange, result)

    def _resume(self, exchange: Exchange) -> None:
        self._apply(exchange, self._judge(exchange))

    def _judge(self, exchange: Exchange) -> FilterResult:
        result: FilterResult = self._verdicts.result_for(exchange.block, self._manager.wall_time())
        return result

    def _apply(self, exchange: Exchange, result: FilterResult) -> None:
        claims = self._verdicts.claims
        reply = result.refusal
        if reply is None and self._bans_underscore:
            reply = self._manager.check_underscores(exchange)
        if reply is None and result.limiters:
            reply = self._check_rate_limits(exchange, result)
        if reply is not None:
            count_call(exchange)
            reply_locally(exchange, reply)
        elif self._checked is not None:
            proceed = partial(self._on_authorized, result, claims)
            self._manager.authorizers.check(exchange, self._checked, proceed)
        else:
            _replace_tokens(exchange, result.tokens, claims)
            self._send(exchange, result)

    def _on_authorized(
        self, result: FilterResult, claims: tuple[Field, ...], exchange: Exchange, verdict: Allowed
    ) -> None:
        _replace_tokens(exchange, result.tokens, claims)
        old = exchange.plan
        block = exchange.block
        block = _withhold_headers(block, frozenset(filter(verdict.drops_header, self._reads)))
        rewrites_path = b":path" in dict(verdict.target)
        exchange.block = verdict.apply_to_block(move_to_head(block) if rewrites_path else block)
        if (fields := verdict.with_target(verdict.filter_headers(old.fields))) != old.fields:
            plan = exchange.plan = Plan(fields, old.pool, old.series, old.grpc, old.head_only)
            plan.method = old.method
            plan.paths = old.paths
            plan.ok_status = old.ok_status
            plan.replay_max = old.replay_max
        self._send(exchange, result)

    def _send(self, exchange: Exchange, result: FilterResult) -> None:
        count_call(exchange)
        if self._timeout_s:
            set_deadline(exchange, exchange.started + self._timeout_s)
        limit = self._manager.limit
        if limit is None or exchange.block.head.method == b"CONNECT":
            self._send_or_inject(result, exchange)
        else:
            limit.admit(exchange, partial(self._send_or_inject, result))

    def _send_or_inject(self, result: FilterResult, exchange: Exchange) -> None:
        injection = self._sample_faults(exchange, result.faults) if result.faults else NOTHING
        if injection is NOTHING:
            exchange.plan.pool.send(exchange)
        else:
            inject_fault(exchange, injection)

    def _check_rate_limits(self, exchange: Exchange, result: FilterResult) -> LocalReply | None:
        refused = check_limits(result.limiters, self._caller, exchange.conn.outbox.now)
        if refused is None:
            return None
        limiter, seconds = refused
        name = limiter.limit.name
        self._manager.telemetry.count(RATE_LIMITED, exchange.plan.series.call.source, name).value += 1
        return _LIMITED._replace(
            grpc_message=f"{_LIMITED.grpc_message} by {name}",
            fields=((b"retry-after", b"%d" % ceil(seconds)),),
        )

    def _sample_faults(self, exchange: Exchange, faults: Sequence[Fault]) -> Injection:
        injection = sample_faults(faults, self._manager.wall_time(), exchange.plan.pool.random)
        for name in injection.names:
            self._manager.telemetry.count(INJECTED, exchange.plan.series.call.source, name).value += 1
        return injection


def _replace_tokens(exchange: Exchange, tokens: frozenset[bytes], claims: tuple[Field, ...]) -> None:
    if tokens:
        exchange.block = _withhold_headers(exchange.block, tokens)
    if claims:
        exchange.block = Block(exchange.block.head, exchange.block.extra.with_never_indexed(claims))


def _withhold_headers(block: Block, names: frozenset[bytes]) -> Block:
    """Returns the request with the headers `names` hidden from the application.

    They move from `extra` into `head`, whose fields are not forwarded from here. They are kept so that an
    open stream can be authorised again when the intentions change.
    """
    head = block.head.copy_with(block.extra.get_fields(names), b"")
    return Block(head, block.extra.without(names.__contains__))


def inject_fault(exchange: Exchange, injection: Injection) -> None:
    reply = None
    message = f"{_FAULT.grpc_message} by {', '.join(injection.names)}"
    if injection.reset:
        reply = _FAULT._replace(reset_code=ErrorCode.INTERNAL_ERROR)
    elif injection.abort is not None:
        http_status = injection.abort.http_status
        grpc_status = injection.abort.grpc_status
        reply = _FAULT._replace(http_status=http_status, grpc_status=grpc_status, grpc_message=message)
    if injection.bytes_per_second and reply is None:
        throttle_response(exchange, injection.bytes_per_second)
    if injection.delay_s:
        delay_request(exchange, injection.delay_s, reply)
    elif reply is not None:
        send_injected_reply(exchange, reply)
    else:
        exchange.plan.pool.send(exchange)
