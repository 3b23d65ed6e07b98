"""The connection manager of one port of an ingress gateway.

The gateway's rule picks a service. From there a request is planned as a sidecar's is, by an OutboundManager.
"""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from math import ceil
from typing import TYPE_CHECKING

from ..config.ingress import Certificate, IngressPort
from ..errors import RateLimited
from ..h2.block import Head
from ..policy.admit import those_for
from ..policy.forwarded import client_of
from ..policy.ingress_routing import IngressRouter, Routed, Rule, as_used_by
from ..policy.local_replies import LOCAL_REPLIES, LocalReply
from ..policy.rate_limit import Limiter, refused_for
from ..proxy.connection_manager import ConnectionManager, is_grpc
from ..proxy.detect import DetectedProtocol
from ..proxy.downstream import Downstream
from ..proxy.exchange import Exchange, Plan, answer, count
from ..proxy.http1_downstream import Http1Downstream
from ..proxy.late_callers import AwaitedRequest
from ..proxy.listener import Refused
from ..proxy.outbound import OutboundManager
from ..proxy.pool import CONNECTIONS_MAX
from ..proxy.route_action import source_of
from ..proxy.start import start
from ..proxy.tcp import TcpDownstream, connect_message
from ..telemetry.counters import RATE_LIMITED
from ..telemetry.stats import Direction
from .ingress_tls import Contexts, TlsConnection
from .slow_clients import ClientWatch

if TYPE_CHECKING:
    from .ingress import IngressEngine

# The source label of requests that the gateway answers itself. No service can have this name.
OUTSIDE = "(outside)"
_H2 = "h2"
_LIMITED = LOCAL_REPLIES[RateLimited]


class IngressManager(ConnectionManager):
    """Serves one ingress port. It is replaced when the port changes protocol, or turns TLS on or off."""

    direction = Direction.INBOUND
    peer_kind = "outside"

    def __init__(self, engine: "IngressEngine", port: IngressPort) -> None:
        super().__init__(engine.outbox, engine.app, engine.telemetry)
        self.engine = engine
        self.port = port
        self.handshakes: dict[TlsConnection, None] = {}  # oldest first
        self._service = engine.snapshot.identity.service
        self.authority = self._service.encode()
        self._refused = self.telemetry.series(self.direction, OUTSIDE, self._service)
        self._router: IngressRouter
        self._router_of: object = None
        self._backends: dict[tuple[Rule, int], OutboundManager] = {}  # by rule and split, made when needed
        self._contexts: Contexts | None = None
        self._watches: defaultdict[Downstream, ClientWatch] = defaultdict(ClientWatch)

    # --- configuration -------------------------------------------------------------------------------

    def configure(self, port: IngressPort) -> None:
        engine, inbound = self.engine, self.engine.snapshot.inbound
        self.port = port
        if self._router_of != (port, inbound.admission, engine.detours):
            self._router_of = port, inbound.admission, engine.detours
            self._router = IngressRouter(port, inbound.admission, engine.verifiers, engine.detours)
            self.vouched = self._router.vouched
            self._backends.clear()
            self.forget_plans()
        for (rule, at), backend in self._backends.items():
            before = backend.epoch
            self._configure_backend(backend, rule, at)
            if backend.epoch is not before:
                self.forget_plans()
        self.connections_max = inbound.connections_max or CONNECTIONS_MAX
        self.read(self._router.reads | engine.reads)

    def load_certificates(self, mesh: Certificate) -> None:
        """Loads the certificates for new handshakes. Open connections stay."""
        if self.port.tls is None:
            return
        tls = replace(self.port.tls, certificates=self.port.tls.certificates or (mesh,))
        if self._contexts is None or self._contexts.tls != tls:
            self._contexts = Contexts(tls, () if self.port.is_tcp else (_H2, "http/1.1"))

    def retire(self) -> None:
        """Drains a removed port. Open requests finish, and later ones on its connections find no route."""
        self.configure(replace(self.port, listeners=()))
        self.drain()

    def forget_plans(self) -> None:
        self.epoch = object()

    def limit_heads(self, header_list_max: int) -> None:
        super().limit_heads(self.port.header_list_max or header_list_max)

    # --- connections ---------------------------------------------------------------------------------

    @property
    def lacks_certificate(self) -> bool:
        return self._contexts is not None and self._contexts.default is None

    def accept(self) -> asyncio.BaseProtocol:
        if self.port.tls is not None:
            return TlsConnection(self._contexts, self) if self._contexts else Refused()
        return self.protocol_for(None) if self.port.is_tcp else self.sniff(self._choose)

    def _choose(self, detected: DetectedProtocol) -> asyncio.Protocol:
        if detected is DetectedProtocol.SILENT:
            return AwaitedRequest(self.outbox, self, self._choose)
        return self.protocol_for(detected.value)

    def protocol_for(self, alpn: str | None) -> asyncio.Protocol:
        if self.port.is_tcp:
            return TcpDownstream(self.outbox, self)
        return Downstream(self.outbox, self) if alpn == _H2 else Http1Downstream(self.outbox, self)

    def watch(self, conn: Downstream) -> None:
        if conn in self.connections:
            self._watches[conn].second_passed(conn, self.port.client_timeouts)

    def lost(self, conn: Downstream) -> None:
        self._watches.pop(conn, None)
        super().lost(conn)

    def cut_silent(self) -> None:
        super().cut_silent()
        for handshake in list(self.handshakes):
            handshake.abort()

    # --- deciding ------------------------------------------------------------------------------------

    def decide(self, conn: Downstream, head: Head) -> Plan:
        return self.decide_at(conn, head, self.engine.wall())

    def decide_at(self, conn: Downstream, head: Head, wall: float) -> Plan:
        client = client_of(head, source_of(conn), self.port.tls is not None, self.port.trusted_proxies)
        routed = self._router.route(head, wall, client.fields)
        refused = Plan(head.fields, self.pool, self._refused, is_grpc(head), head.method == b"HEAD")
        lasts = routed.verdict is None or routed.verdict.lasts
        if routed.refusal is not None or routed.rule is None:
            if lasts:
                refused.refusal = routed.refusal
            else:
                refused.begin = _Gate(self, head, routed, (), (), "").begin
            return refused
        plans = [self._plan(conn, routed.rule, at, it) for at, it in enumerate(routed.onward)]
        limiters = those_for(self.engine.limiters, routed.head, "")
        if lasts and len(plans) == 1 and not limiters:
            return plans[0]
        refused.begin = _Gate(self, head, routed, plans, limiters, client.key).begin
        return refused

    def _plan(self, conn: Downstream, rule: Rule, at: int, head: Head) -> Plan:
        backend = self._backends.get((rule, at))
        if backend is None:
            pool = self.engine.outbound[rule.splits[at].target].pool
            backend = OutboundManager(self.outbox, pool, self.telemetry, self._service, self.engine.mirror)
            self._configure_backend(backend, rule, at)
            self._backends[rule, at] = backend
        if self.port.is_tcp:
            return backend.decide(conn, connect_message(backend.authority).head)
        return backend.decide(conn, head)

    def _configure_backend(self, backend: OutboundManager, rule: Rule, at: int) -> None:
        split = rule.splits[at]
        upstream = self.engine.snapshot.upstreams[split.target]
        backend.configure(as_used_by(upstream, rule.route, split, self.vouched), self.engine.pools)


@dataclass(frozen=True, slots=True)
class _Gate:
    """Runs the checks that each request needs (JWT expiry, rate limits), and picks its backend by weight."""

    manager: IngressManager
    head: Head
    routed: Routed
    plans: Sequence[Plan]
    limiters: Sequence[Limiter]
    client: str

    def begin(self, exchange: Exchange) -> None:
        manager, routed = self.manager, self.routed
        if routed.verdict is not None and not routed.verdict.stands(wall := manager.engine.wall()):
            plan = manager.decide_at(exchange.conn, self.head, wall)
            if self.head.plan_for is manager.epoch:
                self.head.plan = plan
            start(exchange, plan)
        elif refusal := routed.refusal or self._over_limit(exchange.started):
            count(exchange)
            answer(exchange, refusal)
        else:
            assert routed.rule is not None
            start(exchange, self.plans[routed.rule.shares.at(manager.pool.draw())])

    def _over_limit(self, now: float) -> LocalReply | None:
        refused = refused_for(self.limiters, self.client, now) if self.limiters else None
        if refused is None:
            return None
        name, seconds = refused[0].limit.name, refused[1]
        self.manager.telemetry.count(RATE_LIMITED, OUTSIDE, name).value += 1
        retry_after = (b"retry-after", b"%d" % ceil(seconds))
        return _LIMITED._replace(grpc_message=f"{_LIMITED.grpc_message} by {name}", fields=(retry_after,))
