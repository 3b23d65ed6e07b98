"""The forward proxy, through which our application reaches allowed destinations outside the mesh.

CONNECT opens a tunnel, and an absolute URI is one plaintext request (RFC 9110 section 9.3.6, RFC 9112 section
3.2.2). Both use the same code as requests to an application.
"""

from functools import partial
from typing import TYPE_CHECKING

import structlog

from weft.proxy_rules.headers import CALLER

from ..config.snapshot import Address, Egress
from ..errors import EgressDenied, MalformedRequest, RequestsFull
from ..h2.block import Head
from ..h2.outbox import Outbox
from ..policy.egress import EgressPolicy, parse_destination
from ..policy.local_replies import LOCAL_REPLIES, LocalReply
from ..telemetry.stats import OTHER, Direction, Telemetry
from .app_pools import MakePool
from .client_hello import Hello, server_name
from .connection_manager import ConnectionManager
from .downstream import Downstream
from .endpoint import Endpoint
from .exchange import Exchange, Plan, count_call, reply_locally
from .http1_downstream import Http1Downstream
from .http1_upstream import Http1Upstream
from .pool import Pool
from .single_stream import SingleStreamConnector
from .tcp import TcpUpstream

if TYPE_CHECKING:
    import asyncio

# The `destination` metric label of all egress traffic, because host names would be unbounded. The `route`
# label names the egress rule.
DESTINATION = "egress"
POOLS_MAX = 1024  # pools to outside destinations; at this limit, idle pools are deleted
LOGGED_MAX = 1024  # at most this many refused destinations are logged, until the egress rules change
_HTTP_PORT = 80
_HOST_CHARS_MAX = 253  # RFC 1035 section 2.3.4
_DENIED = LOCAL_REPLIES[EgressDenied]
_MALFORMED = LOCAL_REPLIES[MalformedRequest]
_FULL = LOCAL_REPLIES[RequestsFull]

log = structlog.get_logger(__name__)


class Tunnel(TcpUpstream):
    """A CONNECT tunnel. The egress rules must also admit the client's SNI, as hosts may share an address."""

    hello: bytes | None = None  # the client's bytes, buffered until its SNI is known

    def __init__(self, outbox: Outbox, pool: Pool, endpoint: Endpoint, manager: EgressManager) -> None:
        super().__init__(outbox, pool, endpoint)
        self._manager = manager

    def open_stream(self, exchange: Exchange, endpoint: Endpoint) -> None:
        if self._manager.requires_sni(endpoint.address):
            self.hello = b""
        super().open_stream(exchange, endpoint)

    def write(self, data: bytes) -> None:
        if self.hello is None:
            super().write(data)
            return
        self.hello += data
        name = server_name(self.hello)
        if name is Hello.PENDING:
            return
        if name is not Hello.NO_TLS and not self._manager.allows_sni(name, self.endpoint.address):
            self.abort()
            return
        data, self.hello = self.hello, None
        super().write(data)


class EgressManager(ConnectionManager):
    """Serves the forward proxy's listener. Each destination has a pool for tunnels and one for requests."""

    direction = Direction.OUTBOUND
    peer_kind = "app"
    pool: Pool  # it has no address, and serves the plans that refuse

    def __init__(
        self, outbox: Outbox, make: MakePool, telemetry: Telemetry, source: str, instance_key: str
    ) -> None:
        super().__init__(outbox, make(SingleStreamConnector), telemetry)
        self.pools: dict[tuple[Address, bool], Pool] = {}  # the key is (address, whether it serves tunnels)
        self.set_head_fields(frozenset((b"via",)))
        self._make = make
        self._source = source
        self._via = b"1.1 weft-" + instance_key.replace("/", "-").encode()  # RFC 9110 section 7.6.3
        self._policy = EgressPolicy(None)
        self._configured: Egress | None = None
        self._logged: set[Address] = set()

    def accept(self) -> asyncio.BaseProtocol:
        conn = Http1Downstream(self.outbox, self)
        conn.allows_connect = True
        return conn

    def configure(self, egress: Egress | None) -> None:
        """Applies new egress rules, and ends open requests to destinations that are no longer allowed."""
        if egress == self._configured:
            return
        self._policy = EgressPolicy(egress)
        self._configured = egress
        self._logged.clear()
        self.clear_plan_cache()
        for (address, _), pool in self.pools.items():
            if self._policy.admit(address.host, address.port) is None:
                self._deny_open_requests(pool)

    def _deny_open_requests(self, pool: Pool) -> None:
        for conn in self.connections:
            for stream in list(conn.streams.values()):
                if isinstance(stream, Exchange) and stream.plan.pool is pool:
                    reply_locally(stream, _DENIED)

    def requires_sni(self, address: Address) -> bool:
        admitted = self._policy.admit(address.host, address.port)
        return admitted is None or admitted.by_name

    def allows_sni(self, name: Hello | str, address: Address) -> bool:
        if isinstance(name, str) and self._policy.admit(name, address.port) is not None:
            return True
        self._log_refusal(address, "no egress rule allows the TLS client's SNI", name)
        self._count_refusal(Address(name, address.port) if isinstance(name, str) else address)
        return False

    # --- deciding ------------------------------------------------------------------------------------

    def build_plan(self, conn: Downstream, head: Head) -> Plan:
        bytes_only = head.method == b"CONNECT"
        fields = tuple(field for field in head.fields if field[0] != CALLER)
        if not bytes_only:
            fields += ((b"via", self._via),)
        address = parse_destination(head.value(b":authority") or b"", 0 if bytes_only else _HTTP_PORT)
        looped = any(name == b"via" and self._via in value for name, value in head.fields)
        if address is None or looped:
            return self._make_plan(head, fields, "", self.pool, _MALFORMED)
        admitted = self._policy.admit(address.host, address.port)
        if admitted is None:
            self._log_refusal(address, "no egress rule allows it")
            plan = self._make_plan(head, fields, "", self.pool, None)
            plan.on_request = partial(self._deny, address)
            return plan
        pool = self._get_pool(address, bytes_only)
        if pool is None:
            conn.report(_FULL.reason, problem=f"the forward proxy serves {POOLS_MAX} destinations at once")
            return self._make_plan(head, fields, admitted.rule, self.pool, _FULL)
        return self._make_plan(head, fields, admitted.rule, pool, None)

    def _deny(self, address: Address, exchange: Exchange) -> None:
        count_call(exchange)
        self._count_refusal(address)
        reply_locally(exchange, _DENIED)

    def _count_refusal(self, address: Address) -> None:
        is_a_name = len(address.host) <= _HOST_CHARS_MAX and address.host.isprintable()
        self.telemetry.recent.count_refusal(str(address) if is_a_name else OTHER)

    def _make_plan(
        self,
        head: Head,
        fields: tuple[tuple[bytes, bytes], ...],
        rule: str,
        pool: Pool,
        refusal: LocalReply | None,
    ) -> Plan:
        series = self.telemetry.series(self.direction, self._source, DESTINATION, rule)
        plan = Plan(fields, pool, series, grpc=False, head_only=head.method == b"HEAD")
        plan.refusal = refusal
        return plan

    def _get_pool(self, address: Address, bytes_only: bool) -> Pool | None:
        pool = self.pools.get((address, bytes_only))
        if pool is None:
            if len(self.pools) >= POOLS_MAX:
                self._evict_idle_pools()
            if len(self.pools) >= POOLS_MAX:
                return None
            make = self._make_tunnel if bytes_only else Http1Upstream
            pool = self._make(partial(SingleStreamConnector, make=make))
            pool.set_address(address)
            self.pools[address, bytes_only] = pool
        return pool

    def _make_tunnel(self, outbox: Outbox, pool: Pool, endpoint: Endpoint) -> Tunnel:
        return Tunnel(outbox, pool, endpoint, self)

    def _evict_idle_pools(self) -> None:
        for key, pool in list(self.pools.items()):
            if not pool.connector.connections() and not pool.connector.has_pending():
                del self.pools[key]
        self.clear_plan_cache()  # cached plans may refer to deleted pools

    def _log_refusal(self, address: Address, why: str, name: Hello | str = "") -> None:
        if len(self._logged) < LOGGED_MAX and address not in self._logged:
            self._logged.add(address)
            sni = name.value if isinstance(name, Hello) else name
            log.warning("egress refused", destination=str(address), error=why, name=sni)
