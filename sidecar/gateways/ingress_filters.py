"""What an ingress gateway does for each routed request: rate limits, authorisers, its own answers, CORS,
gRPC-Web, buffering, and the choice among weighted services."""

from collections.abc import Sequence
from functools import partial
from math import ceil
from typing import TYPE_CHECKING, NamedTuple

from weft.kernel.outcomes import OUTSIDE

from ..errors import NoRoute, RateLimited
from ..h2.block import Block, Head
from ..policy import cors, grpc_web
from ..policy.decisions import RequestValues
from ..policy.direct_responses import Answer
from ..policy.ext_authz import UNCHECKED, Allowed
from ..policy.forwarded import Client
from ..policy.header_edits import make_editor
from ..policy.ingress_routing import Routed
from ..policy.local_replies import LOCAL_REPLIES, LocalReply
from ..policy.normalize import move_to_head
from ..policy.rate_limit import Limiter, check_limits
from ..policy.response_filter import LENGTH, ResponseFilter, edit_extra
from ..proxy.exchange import Exchange, Plan, count_call, reply_locally, respond
from ..proxy.ext_authz import CheckContext
from ..proxy.holding import hold_for_keys
from ..proxy.route_action import RouteAction
from ..proxy.start import start_request
from ..telemetry.counters import FILTERED, RATE_LIMITED
from .buffering import BodyBuffer, needs_body_buffer

if TYPE_CHECKING:
    from .ingress_manager import IngressManager

_OTHER_DIALECT = LOCAL_REPLIES[NoRoute].with_detail("the rules before and after the check differ in GRPCWeb")
_LIMITED = LOCAL_REPLIES[RateLimited]


class _Request(NamedTuple):
    client: Client
    values: RequestValues
    granted: Allowed = UNCHECKED
    has_waited: bool = False  # for a JWT provider's keys


class IngressFilters:
    """Applies rate limits, authorisers, CORS and other filters to the requests that are routed alike.

    `plans` has a forwarding plan for each of the route's weighted services. `only_plan` is set if there is
    nothing to filter or to choose.
    """

    def __init__(
        self,
        manager: IngressManager,
        head: Head,
        routed: Routed,
        plans: Sequence[Plan],
        limiters: Sequence[Limiter],
    ) -> None:
        self._manager = manager
        self._router = manager.router
        self._epoch = manager.epoch
        self._routed = routed
        self._plans = plans
        self._limiters = limiters
        rule = routed.rule.config if routed.rule else None
        self._route = rule.route.name if rule else ""
        self._editor = make_editor(rule.route.response_headers) if rule and routed.answer else None
        self._cors = (
            cors.response_fields(rule.cors, head)
            if rule and rule.cors and not cors.preflight_method(head)
            else ()
        )
        self.dialect = grpc_web.detect_dialect(head) if rule and rule.grpc_web else None
        self._local = local = manager.local_plan(head)
        local.grpc |= self.dialect is not None
        local.replay_max = max([plan.replay_max for plan in plans], default=local.replay_max)
        local.refusal = routed.refusal
        has_filter = rule and (rule.cors or rule.grpc_web or needs_body_buffer(rule))
        self.only_plan: Plan | None = None
        if not (has_filter or limiters or routed.authorizers or routed.answer or plans[1:]):
            self.only_plan = local if routed.refusal else plans[0]

    def on_request(self, exchange: Exchange, client: Client, values: RequestValues) -> None:
        if self.only_plan and not values.lacking:
            self._start(client, values, exchange)
            return
        exchange.plan = self._local
        if self._cors or self.dialect:
            exchange.response_filter = ResponseFilter(self._cors, self.dialect)
        if self.dialect:
            self._count_filtered("grpc_web")
            exchange.block = Block(exchange.block.head, edit_extra(exchange.block.extra, LENGTH.__eq__))
            exchange.transcode = grpc_web.TextDecoder().decode if self.dialect.sends_text else None
        refusal = self._routed.refusal or self._check_rate_limits(client, exchange.started)
        self._authorize_and_send(exchange, refusal, _Request(client, values))

    def _authorize_and_send(self, exchange: Exchange, refusal: LocalReply | None, request: _Request) -> None:
        manager = self._manager
        routed = self._routed
        client = request.client
        lacking = () if request.has_waited else request.values.lacking
        if lacking and hold_for_keys(exchange, lacking, partial(self._on_keys_fetched, request)):
            return
        if refusal:
            count_call(exchange)
            reply_locally(exchange, refusal)
        elif routed.authorizers:
            authorizer = routed.authorizers[0]
            head = routed.head
            keeps_path = True
            for guarding, rewritten in routed.rewritten:
                if guarding == authorizer:  # it may decide by the path, so it gets the one that it guards
                    head = rewritten
                    keeps_path = not (routed.rule and routed.rule.config.path_rewrite) or b"?" in head.path
            checked = CheckContext(
                authorizer, head.fields, client.principal, address=client.address, keeps_path=keeps_path
            )
            manager.engine.authorizers.check(exchange, checked, partial(self._on_authorized, request))
        else:
            self._send(exchange, request)

    def _on_keys_fetched(self, request: _Request, exchange: Exchange) -> None:
        self._reroute(exchange, request._replace(has_waited=True), limiters=self._limiters)

    def _on_authorized(self, request: _Request, exchange: Exchange, verdict: Allowed) -> None:
        """Sends on a request that an external authoriser has allowed, with the authoriser's edits.

        Uses the cached routing decision if it is sure to still hold, and otherwise routes the request again.
        """
        routed = self._routed
        before = request.granted
        request = request._replace(granted=before.merge(verdict))
        if (
            before.by
            or routed.authorizers[1:]
            or verdict.target
            or self._router is not self._manager.router
            or not verdict.dropped.isdisjoint(self._manager.decides_by)
            or any(
                verdict.drops_header(name) for onward_head in routed.onward for name, _ in onward_head.fields
            )
        ):
            self._reroute(exchange, request)
        else:
            exchange.block = verdict.apply_to_block(exchange.block)
            self._send(exchange, request)

    def _reroute(
        self, exchange: Exchange, request: _Request, ago_s: float = 0.0, limiters: Sequence[Limiter] = ()
    ) -> None:
        """Routes the request again from all its headers, bypassing the cache, then authorises and sends it.

        JWTs are validated as of `ago_s` seconds ago. `limiters` are the rate limits that the request has yet
        to pass.
        """
        manager = self._manager
        client = request.client
        granted = request.granted
        # The rules may have changed during the check.
        reads = manager.head_fields | manager.router.reads | manager.reserved_headers
        block = move_to_head(exchange.block, reads)
        exchange.block = Block(block.head, edit_extra(block.extra, granted.drops_header))
        values = RequestValues(manager.engine.wall() - ago_s, exchange.block.extra)
        routed = manager.router.route(block.head, values, client, granted if granted.by else None)
        plans = manager.build_plans(exchange.conn, routed, values, client)
        again = IngressFilters(manager, block.head, routed, plans, limiters)
        if again._cors != self._cors:
            exchange.response_filter = exchange.response_filter or ResponseFilter()
            exchange.response_filter.cors = again._cors
        is_misread = routed.onward and again.dialect != self.dialect
        refusal = _OTHER_DIALECT if is_misread else routed.refusal
        refusal = refusal or again._check_rate_limits(client, exchange.conn.outbox.now)
        again._authorize_and_send(exchange, refusal, request._replace(values=values))

    def _send(self, exchange: Exchange, request: _Request) -> None:
        routed = self._routed
        if routed.answer is not None:
            self._send_direct_response(exchange, routed.answer)
            return
        assert routed.rule is not None
        if needs_body_buffer(routed.rule.config) and not exchange.plan.grpc:
            buffer = BodyBuffer(self._manager.engine.buffers, routed.rule.config)
            start = partial(self._start, request.client, request.values)
            buffer.start(exchange, start, partial(self._on_upload_done, request))
        else:
            self._start(request.client, request.values, exchange)

    def _on_upload_done(self, request: _Request, exchange: Exchange, took_s: float) -> None:
        """Sends on a request whose body is now buffered. Routes it again if the configuration has changed.

        An upload can outlast the connection pools that were chosen for it. A removed port has no rules left
        to route by, so its requests keep their route.
        """
        manager = self._manager
        if self._epoch is manager.epoch or not manager.port.listeners:
            self._start(request.client, request.values, exchange)
        else:
            self._reroute(exchange, request, took_s)

    def _start(self, client: Client, values: RequestValues, exchange: Exchange) -> None:
        block = exchange.block
        exchange.block = Block(block.head, values.apply_edits(block.extra))
        plan = self.only_plan or self._pick_weighted_plan()
        if isinstance(action := plan.on_request, RouteAction):
            action.start(exchange, client.address)  # the visitors behind one proxy share their plans
        else:
            start_request(exchange, plan)

    def _pick_weighted_plan(self) -> Plan:
        assert self._routed.rule is not None
        return self._plans[self._routed.rule.weights.pick(self._manager.pool.random())]

    def _send_direct_response(self, exchange: Exchange, own: Answer) -> None:
        self._count_filtered(own.kind)
        response = own.respond(self._routed.head.path + exchange.block.extra.path)
        response = response._replace(fields=(*response.fields, (b"x-weft-reason", own.kind.encode())))
        count_call(exchange)
        respond(
            exchange,
            response._replace(fields=self._editor.edit_fields(response.fields)) if self._editor else response,
        )

    def _count_filtered(self, kind: str) -> None:
        self._manager.telemetry.count(FILTERED, self._route, kind).value += 1

    def _check_rate_limits(self, client: Client, now: float) -> LocalReply | None:
        refused = check_limits(self._limiters, client.key, now) if self._limiters else None
        if refused is None:
            return None
        name = refused[0].limit.name
        seconds = refused[1]
        self._manager.telemetry.count(RATE_LIMITED, OUTSIDE, name).value += 1
        retry_after = (b"retry-after", b"%d" % ceil(seconds))
        return _LIMITED._replace(grpc_message=f"{_LIMITED.grpc_message} by {name}", fields=(retry_after,))
