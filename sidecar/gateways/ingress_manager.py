"""The connection manager of one port of an ingress gateway.

The gateway's rule picks a service. From there a request is planned as a sidecar's is, by an OutboundManager.
"""

import asyncio
from collections import defaultdict
from collections.abc import Hashable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, cast

from weft.kernel.outcomes import OUTSIDE
from weft.proxy_rules.headers import REBASING

from ..config.ingress import Certificate, IngressPort
from ..h2.block import NO_EXTRA, Block, Extra, Head, NeverIndexed
from ..h2.errors import ErrorCode
from ..h2.placement import prefixes_before_rewrite
from ..policy.decisions import DecisionCache, RequestValues
from ..policy.ext_authz import normalize_name
from ..policy.forwarded import ADDRESSES, Client, identify_client
from ..policy.ingress_routing import HostRule, IngressRouter, Routed, apply_ingress_rule
from ..policy.normalize import path_variants
from ..policy.proxy_protocol import ENDS
from ..policy.response_filter import edit_extra
from ..proxy.connection_manager import CONNECTIONS_MAX, ConnectionManager, is_grpc
from ..proxy.detect import DetectedProtocol
from ..proxy.downstream import Downstream
from ..proxy.exchange import Exchange, Plan
from ..proxy.http1_downstream import Http1Downstream
from ..proxy.listener import Refused
from ..proxy.outbound import OutboundManager
from ..proxy.route_action import source_ip
from ..proxy.silent_clients import AwaitedRequest
from ..proxy.tcp import TcpDownstream, connect_message, socket_addresses
from ..proxy.tls_layer import HANDSHAKE_S
from ..proxy.waiting import Waiting
from ..telemetry.counters import INGRESS_CONNECTIONS
from ..telemetry.stats import Direction
from .cleaned_tcp import CleanedTcpDownstream
from .client_certificates import ClientCertificate
from .ingress_filters import IngressFilters
from .ingress_tls import Contexts, TlsConnection
from .slow_clients import ClientWatch

if TYPE_CHECKING:
    from .ingress import IngressEngine

_H2 = "h2"
LINGER_S = 0.2


class IngressManager(ConnectionManager):
    """Serves one ingress port. It is replaced when the port changes protocol, or turns TLS on or off."""

    direction = Direction.INBOUND
    peer_kind = "outside"

    def __init__(self, engine: IngressEngine, port: IngressPort) -> None:
        super().__init__(engine.outbox, engine.app, engine.telemetry)
        self.engine = engine
        self.port = port
        self.handshakes = Waiting[TlsConnection](HANDSHAKE_S)
        self._service = engine.snapshot.identity.service
        self.authority = self._service.encode()
        self._refused = self.telemetry.series(self.direction, OUTSIDE, self._service)
        self.router: IngressRouter
        self.decides_by = frozenset[bytes]()
        self._per_user = frozenset[bytes]()  # the gateway's own headers that stay beside the head
        self._addresses = frozenset[bytes]()  # those of them that a trusted proxy sends
        self._decisions = DecisionCache[IngressFilters]()
        self._router_of: object = None
        self._backends: dict[tuple[HostRule, int], OutboundManager] = {}  # by rule and split; lazy
        self._contexts: Contexts | None = None
        self._watches: defaultdict[Downstream, ClientWatch] = defaultdict(ClientWatch)

    # --- configuration -------------------------------------------------------------------------------

    def configure(self, port: IngressPort) -> None:
        engine = self.engine
        inbound = self.engine.snapshot.inbound
        self.port = port
        if self._router_of != (port, inbound.admission, engine.inherited):
            self._router_of = port, inbound.admission, engine.inherited
            self.router = IngressRouter(port, inbound.admission, engine.verifiers, engine.inherited)
            self.reserved_headers = self.router.vouched
            self._backends.clear()
            self.clear_plan_cache()
        for (rule, at), backend in self._backends.items():
            before = backend.epoch
            self._configure_backend(backend, rule, at)
            if backend.epoch is not before:
                self.clear_plan_cache()
        self.connections_max = inbound.connections_max or CONNECTIONS_MAX
        placed = self.head_fields, self._per_user
        self._update_head_fields()
        if placed != (self.head_fields, self._per_user):
            self.clear_plan_cache()

    def _update_head_fields(self) -> None:
        engine = self.engine
        router = self.router
        rewritten = (
            prefixes_before_rewrite(
                engine.outbound[split.target].head_fields, rule.route.match.path, rule.route.prefix_rewrite
            )
            for rule in router.rules
            if rule.route.prefix_rewrite and rule.route.match
            for split in rule.splits
        )
        in_head = router.in_head.union(engine.reads, REBASING, *rewritten)
        claims = {verifier.provider.forward_header.encode() for verifier in engine.verifiers.values()}
        has_proxies = self.port.trusted_proxies and not self.port.is_tcp
        self._addresses = ADDRESSES - in_head if has_proxies else frozenset()
        self._per_user = self._addresses | (claims - in_head)
        reads = router.reads.union(
            engine.reads, self._per_user, *(outbound.varying for outbound in engine.outbound.values())
        )
        self.decides_by = frozenset(map(normalize_name, reads))
        self.set_head_fields(in_head | (self.reserved_headers - self._addresses))

    def load_certificates(self, mesh: Certificate) -> None:
        """Loads the port's certificates for new handshakes. `mesh` is used if the port has none of its own.

        Open connections stay, unless the port no longer trusts their client.
        """
        if self.port.tls is None:
            return
        tls = replace(self.port.tls, certificates=self.port.tls.certificates or (mesh,))
        if self._contexts is None or self._contexts.tls != tls:
            before, self._contexts = (
                self._contexts,
                Contexts(tls, () if self.port.is_tcp else (_H2, "http/1.1")),
            )
            if before is not None and before.clients != self._contexts.clients:
                self._close_untrusted(self._contexts)

    def _close_untrusted(self, contexts: Contexts) -> None:
        self.abort_undetected()
        for conn in list(self.connections):
            if not contexts.clients.admits(_certificate_of(conn)):
                conn.abort_with(
                    "untrusted",
                    problem="the port no longer accepts this client",
                    setting="FrontendValidation",
                )

    def retire(self) -> None:
        """Drains a removed port. Open requests finish, and later ones on its connections find no route."""
        self.configure(replace(self.port, listeners=()))
        self.drain()

    def clear_plan_cache(self) -> None:
        super().clear_plan_cache()
        self._decisions = DecisionCache()

    def set_header_limit(self, header_list_max: int) -> None:
        super().set_header_limit(self.port.header_list_max or header_list_max)

    # --- connections ---------------------------------------------------------------------------------

    @property
    def lacks_certificate(self) -> bool:
        return self._contexts is not None and not self._contexts.offers.all

    def accept(self) -> asyncio.BaseProtocol:
        if self.port.tls is not None:
            return cast(
                asyncio.Protocol, TlsConnection(self._contexts, self) if self._contexts else Refused()
            )
        return self.protocol_for(None) if self.port.is_tcp else self.sniff(self._choose_protocol)

    def _choose_protocol(self, detected: DetectedProtocol) -> asyncio.Protocol:
        if detected is DetectedProtocol.SILENT:
            return AwaitedRequest(self.outbox, self, self._choose_protocol)
        return self.protocol_for(detected.value)

    def protocol_for(self, alpn: str | None) -> Downstream:
        if self.port.is_tcp:
            return (CleanedTcpDownstream if self.port.cleaned else TcpDownstream)(self.outbox, self)
        return Downstream(self.outbox, self) if alpn == _H2 else Http1Downstream(self.outbox, self)

    def check_timeouts(self, conn: Downstream) -> None:
        if conn in self.connections:
            self._watches[conn].tick(conn, self.port.client_timeouts)
            if (shown := _certificate_of(conn)) and shown.not_after < self.engine.wall() and not conn.closing:
                conn.abort_with("untrusted", problem="the client's certificate has expired")

    def send_reset(self, conn: Downstream, sid: int, code: int) -> None:
        """Resets a stream. Delays an HTTP/2 reset with NO_ERROR, which stops an upload after its response.

        curl 7.88 drops a response that arrives together with a reset.
        """
        if code == ErrorCode.NO_ERROR and type(conn) is Downstream:
            asyncio.get_running_loop().call_later(LINGER_S, self._stop_upload, conn, sid)
        else:
            super().send_reset(conn, sid, code)

    def _stop_upload(self, conn: Downstream, sid: int) -> None:
        super().send_reset(conn, sid, ErrorCode.NO_ERROR)
        self.outbox.flush()

    def count_feature_use(self, feature: str) -> None:
        self.telemetry.count(INGRESS_CONNECTIONS, str(self.port.listen.port), feature).value += 1

    def on_connection_lost(self, conn: Downstream) -> None:
        self._watches.pop(conn, None)
        super().on_connection_lost(conn)

    def abort_undetected(self) -> None:
        super().abort_undetected()
        for handshake in list(self.handshakes):
            handshake.abort()

    # --- deciding ------------------------------------------------------------------------------------

    def caller_key(self, conn: Downstream) -> Hashable:
        """Returns the key under which connections share cached routing plans, or None for no sharing.

        A plan for TCP holds the client's port, and a plan with a client's certificate must never be shared.
        """
        if self.port.is_tcp or _certificate_of(conn):
            return None
        return source_ip(conn), type(conn)  # type: ignore[return-value]  # mypy finds no hash of a class

    def build_plan(self, conn: Downstream, head: Head) -> Plan:
        """Builds the cached plan for handling all requests with the stable header fields `head`.

        It routes a request that has no other fields. If the result may differ between requests, the plan runs
        the filters for each request instead.
        """
        head = head.copy_with((), b"")  # a copy, because the head itself will refer to the plan
        client = self._client_of(conn, head)
        values = self._request_values(NO_EXTRA)
        filters = self._build_filters(conn, head, client, values)
        if filters.only_plan and not (values.checks or self._addresses):
            return filters.only_plan
        self._decisions.put(head, values, filters)
        plan = self.local_plan(head)
        plan.on_request = partial(self._on_request, head, client)
        return plan

    def _on_request(self, head: Head, client: Client, exchange: Exchange) -> None:
        conn = exchange.conn
        extra = exchange.block.extra
        if addresses := self._addresses:
            client = self._client_of(conn, head.copy_with(extra.get_fields(addresses), b""))
            forwarded = [field for field in client.fields if field[0] in addresses]
            extra = edit_extra(extra, addresses.__contains__, forwarded)
            exchange.block = Block(exchange.block.head, extra)
        decisions = self._decisions
        values = self._request_values(extra)
        filters = decisions.get(head, values)
        if filters is None:
            values = self._request_values(extra)  # without the edits of the checks so far
            filters = self._build_filters(conn, head, client, values)
            decisions.put(head, values, filters)
        filters.on_request(exchange, client, values)

    def _request_values(self, extra: Extra) -> RequestValues:
        return RequestValues(self.engine.wall(), extra, self._per_user)

    def _client_of(self, conn: Downstream, head: Head) -> Client:
        port = self.port
        client = identify_client(
            head, source_ip(conn), port.tls is not None, port.trusted_proxies, port.relayed
        )
        if shown := _certificate_of(conn):
            return client._replace(
                fields=client.fields + shown.fields, principal=shown.principal, has_certificate=True
            )
        return client

    def _build_filters(
        self, conn: Downstream, head: Head, client: Client, values: RequestValues
    ) -> IngressFilters:
        if self._addresses:
            client = client._replace(
                fields=tuple(field for field in client.fields if field[0] not in self._addresses)
            )
        routed = self.router.route(head, values, client)
        limiters = [
            limiter
            for limiter, matcher in self.engine.limiters
            if routed.rule and any(values.matches(matcher, variant) for variant in path_variants(routed.head))
        ]
        return IngressFilters(self, head, routed, self.build_plans(conn, routed, values, client), limiters)

    def local_plan(self, head: Head) -> Plan:
        """Returns a provisional plan for handling a request for which no service is chosen yet."""
        return Plan(head.fields, self.pool, self._refused, is_grpc(head), head.method == b"HEAD")

    def build_plans(
        self, conn: Downstream, routed: Routed, values: RequestValues, client: Client
    ) -> list[Plan]:
        rule = routed.rule
        return [
            self._plan_split(conn, rule, *numbered_head, values, client)
            for numbered_head in enumerate(routed.onward)
            if rule
        ]

    def _plan_split(
        self, conn: Downstream, rule: HostRule, at: int, head: Head, values: RequestValues, client: Client
    ) -> Plan:
        backend = self._backends.get((rule, at))
        if backend is None:
            pool = self.engine.outbound[rule.splits[at].target].pool
            backend = OutboundManager(
                self.outbox,
                pool,
                self.telemetry,
                self._service,
                self.engine.mirror,
                health=self.engine.health,
            )
            self._configure_backend(backend, rule, at)
            self._backends[rule, at] = backend
        if not self.port.is_tcp:
            return backend.plan_first_match(values.matches_edited, conn, head, client.address)
        ends = socket_addresses(conn)
        extra = (NeverIndexed((ENDS, ends.to_bytes())),) if ends else ()
        return backend.plan_tunnel(connect_message(backend.authority).head, client.address, extra)

    def _configure_backend(self, backend: OutboundManager, rule: HostRule, at: int) -> None:
        split = rule.splits[at]
        upstream = self.engine.snapshot.upstreams[split.target]
        backend.configure(
            apply_ingress_rule(upstream, rule.route, split, self.router.reserved_headers(rule.config)),
            self.engine.pools,
        )


def _certificate_of(conn: Downstream) -> ClientCertificate | None:
    return conn.aio.client if isinstance(conn.aio, TlsConnection) else None
