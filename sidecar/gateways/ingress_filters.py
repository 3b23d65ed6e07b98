"""What an ingress gateway does for each request: JWT expiry, rate limits, authorisers, its own answers, CORS,
gRPC-Web, and the choice among weighted services. A request that needs none of these never comes here."""

from collections.abc import Sequence
from math import ceil
from typing import TYPE_CHECKING

from ..errors import NoRoute, RateLimited
from ..h2.block import Block, Head
from ..h2.fields import request_head
from ..policy import cors, grpc_web
from ..policy.answers import Answer
from ..policy.ext_authz import Allowed
from ..policy.forwarded import Client
from ..policy.header_edits import editor_of
from ..policy.ingress_routing import Routed
from ..policy.local_replies import LOCAL_REPLIES, LocalReply
from ..policy.rate_limit import Limiter, refused_for
from ..policy.response_filter import LENGTH, ResponseFilter, edited
from ..proxy.exchange import Exchange, Plan, answer, count, respond
from ..proxy.ext_authz import Checked
from ..proxy.start import start
from ..telemetry.counters import FILTERED, RATE_LIMITED

if TYPE_CHECKING:
    from .ingress_manager import IngressManager

# The source label of requests that the gateway answers itself. No service can have this name.
OUTSIDE = "(outside)"
_LIMITED = LOCAL_REPLIES[RateLimited]


class IngressFilters:
    """The filters for the requests that share a head on one connection. `plans` has one for each service."""

    def __init__(
        self,
        manager: "IngressManager",
        head: Head,
        routed: Routed,
        plans: Sequence[Plan],
        limiters: Sequence[Limiter],
        client: Client,
    ) -> None:
        self._manager = manager
        self._head = head
        self._routed = routed
        self._plans = plans
        self._limiters = limiters
        self._client = client
        rule = routed.rule.config if routed.rule else None
        self._route = rule.route.name if rule else ""
        self._editor = editor_of(rule.route.response_headers) if rule and routed.answer else None
        self._cors = (
            cors.response_fields(rule.cors, head)
            if rule and rule.cors and not cors.asked_method(head)
            else ()
        )
        self.dialect = grpc_web.dialect_of(head) if rule and rule.grpc_web else None

    def begin(self, exchange: Exchange) -> None:
        manager, routed = self._manager, self._routed
        if routed.verdict is not None and not routed.verdict.stands(wall := manager.engine.wall()):
            plan = manager.decide_at(exchange.conn, self._head, wall)
            if self._head.plan_for is manager.epoch:
                self._head.plan = plan
            start(exchange, plan)
            return
        if self._cors or self.dialect:
            exchange.response_filter = ResponseFilter(self._cors, self.dialect)
        if self.dialect:
            self._count("grpc_web")
            exchange.block = Block(exchange.block.head, edited(exchange.block.extra, LENGTH.__eq__))
            exchange.recode = grpc_web.TextDecoder().decode if self.dialect.sends_text else None
        if refusal := routed.refusal or self._over_limit(exchange.started):
            count(exchange)
            answer(exchange, refusal)
        elif routed.authorizers:
            client = self._client
            shown = (*(it for it in routed.head.fields if it[0] not in manager.vouched), *client.fields)
            checked = Checked(routed.authorizers, shown, client.principal, address=client.address)
            manager.engine.authorizers.check(exchange, checked, self._send)
        else:
            self._send(exchange)

    def _send(self, exchange: Exchange, verdict: Allowed | None = None) -> None:
        manager, routed = self._manager, self._routed
        if routed.answer is not None:
            self._answer(exchange, routed.answer)
            return
        assert routed.rule is not None
        at = routed.rule.shares.at(manager.pool.draw())
        plan, fields = self._plans[at], routed.onward[at].fields
        if verdict is not None and any(verdict.drops(name) for name, _ in fields):
            split = routed.rule.splits[at]
            head = request_head(tuple(it for it in fields if not verdict.drops(it[0])))
            is_gone = split.target not in manager.engine.outbound
            if is_gone or manager.router.guards_behind(split, head) - routed.guards:
                count(exchange)
                answer(exchange, LOCAL_REPLIES[NoRoute].because("the route has changed during the check"))
                return
            plan = manager.plan_split(exchange.conn, routed.rule, at, head)
        start(exchange, plan)

    def _answer(self, exchange: Exchange, own: Answer) -> None:
        self._count(own.kind)
        response = own.respond(self._routed.head.path + exchange.block.extra.path)
        count(exchange)
        respond(
            exchange,
            response._replace(fields=self._editor.fields(response.fields)) if self._editor else response,
        )

    def _count(self, kind: str) -> None:
        self._manager.telemetry.count(FILTERED, self._route, kind).value += 1

    def _over_limit(self, now: float) -> LocalReply | None:
        refused = refused_for(self._limiters, self._client.key, now) if self._limiters else None
        if refused is None:
            return None
        name, seconds = refused[0].limit.name, refused[1]
        self._manager.telemetry.count(RATE_LIMITED, OUTSIDE, name).value += 1
        retry_after = (b"retry-after", b"%d" % ceil(seconds))
        return _LIMITED._replace(grpc_message=f"{_LIMITED.grpc_message} by {name}", fields=(retry_after,))
