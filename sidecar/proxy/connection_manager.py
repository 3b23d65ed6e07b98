"""A connection manager holds the connections of one listener, and plans their requests.

`plan` caches its decision on the head until `epoch` changes. So a decision may depend only on the head, the
connection's proven caller and the snapshot. A plan's `on_request` decides whatever depends on more.
"""

import asyncio
import contextlib
from collections.abc import Callable, Hashable

from weft.kernel.addresses import join_host_port

from ..errors import MalformedRequest
from ..h2.block import Head
from ..h2.decoder import HEAD_BYTES_MAX
from ..h2.errors import ErrorCode
from ..h2.frames import rst_stream
from ..h2.outbox import Outbox
from ..h2.settings import APP_CALLER_STREAMS_MAX, HEADER_LIST_BYTES_MAX, STREAMS_MAX
from ..http1.shared_heads import SharedHeads
from ..policy.grpc_web import GRPC
from ..policy.local_replies import LOCAL_REPLIES
from ..policy.pins import Pin
from ..policy.tunnels import TunnelCleaner
from ..telemetry.stats import Direction, Telemetry
from . import max_forwards
from .cuts import report_cut
from .detect import SILENCE_S, DetectedProtocol, Sniffer
from .downstream import HEAD_FIELDS, Downstream
from .exchange import Destination, Exchange, Plan
from .waiting import Waiting

CONNECTIONS_MAX = 16_384  # the default of `MaxInboundConnections`
PLANS_MAX = 1024  # cached plans per listener; a full cache is emptied
POLL_INTERVAL_S = 0.1  # the interval at which a drain polls for closed connections
_MALFORMED = LOCAL_REPLIES[MalformedRequest]._replace(reset_code=ErrorCode.PROTOCOL_ERROR)


class ConnectionManager:
    direction: Direction
    peer_kind: str

    def __init__(self, outbox: Outbox, pool: Destination, telemetry: Telemetry) -> None:
        self.outbox = outbox
        self.pool = pool
        self.telemetry = telemetry
        self.epoch: object = object()  # a new epoch invalidates all cached plans
        self._plans: dict[Hashable, Plan] = {}
        self.shared_heads = SharedHeads()
        self.head_fields = HEAD_FIELDS  # fields that plans depend on; always decoded into the head
        self.reserved_headers: frozenset[bytes] = frozenset()  # only a sidecar may set these, in trailers too
        self.connections: set[Downstream] = set()
        self.pins: dict[Downstream, Pin] = {}  # of the connections that were made to a row of the catalog
        self.is_local = self.peer_kind == "app"  # the callers are our own application, so limits are looser
        self.connections_max = 0 if self.is_local else CONNECTIONS_MAX
        self.streams_max = APP_CALLER_STREAMS_MAX if self.is_local else STREAMS_MAX  # per connection
        self.tcp_idle_s = 0.0  # idle limit for TCP streams that end here; 0: no limit
        self.header_list_max = HEADER_LIST_BYTES_MAX
        self.authority = b""  # the :authority of TCP streams, and of HTTP/1.0 requests without Host
        self.shutting_down = False  # the process is ending, so even new connections are drained
        self.sniffing = Waiting[Sniffer](SILENCE_S)  # connections whose protocol is not detected yet
        self.emptied: asyncio.Event | None = None  # set when the last connection has gone
        self.conn_stats = telemetry.connections(self.direction, self.peer_kind)
        self.observer: Callable[[Exchange], None] | None = None  # for tracing, access logs and taps

    def accept(self) -> asyncio.BaseProtocol:
        return Downstream(self.outbox, self)

    def sniff(self, choose: Callable[[DetectedProtocol], asyncio.Protocol | None]) -> asyncio.BaseProtocol:
        return Sniffer(choose, self.sniffing)

    def admit(self, conn: Downstream) -> bool:
        """Whether the connection may be served. Called before its first byte is read."""
        if 0 < self.connections_max <= len(self.connections):
            self.conn_stats.count_refusal("too_many")
            limit = self.connections_max
            report_cut(self.telemetry, "too_many_connections", limit=limit, setting="MaxInboundConnections")
            return False
        if not self.authenticate(conn):
            return False
        conn.decoder.set_head_fields(self.head_fields)  # `reads` may have changed during the handshake
        self.connections.add(conn)
        self.conn_stats.opened += 1
        if self.shutting_down:  # the connection was accepted just before the listener closed
            asyncio.get_running_loop().call_soon(conn.drain)
        return True

    def authenticate(self, conn: Downstream) -> bool:
        """Authenticates the caller. Loopback listeners accept everyone."""
        return True

    def has_dialled_instance(self, conn: Downstream) -> bool:
        """Whether the caller takes this connection for one to an instance itself."""
        return conn in self.pins

    def greet(self, conn: Downstream) -> None:
        """A hook for sending further frames after our HTTP/2 preface on a new connection."""

    def on_queue_frame(self, conn: Downstream, flag: int, exchange: Exchange | None) -> None:
        """Handles a QUEUE frame. Does nothing here, because only the inbound listener queues requests."""

    def caller_name(self, conn: Downstream) -> str:
        return peer_address(conn) if conn.tls_peer is None else conn.tls_peer.name

    def tunnel_cleaner(self, conn: Downstream) -> TunnelCleaner | None:
        """Returns the filter that removes reserved headers from a new TCP stream, or None for no filter."""
        return None

    def check_timeouts(self, conn: Downstream) -> None:
        """A hook that runs each second for each connection. An ingress uses it to time out slow clients."""

    def send_reset(self, conn: Downstream, sid: int, code: int) -> None:
        conn.send(rst_stream(sid, code))

    def on_connection_lost(self, conn: Downstream) -> None:
        if conn in self.connections:
            self.connections.remove(conn)
            self.pins.pop(conn, None)
            if self.emptied is not None and not self.connections:
                self.emptied.set()
            self.conn_stats.closed += 1

    def set_head_fields(self, names: frozenset[bytes]) -> None:
        """Declares the header fields, beyond HEAD_FIELDS, that routing and policy read."""
        reads = HEAD_FIELDS | names
        if reads != self.head_fields:
            self.head_fields = reads
            self.shared_heads.clear()
            for conn in self.connections:
                conn.decoder.set_head_fields(reads)

    def set_header_limit(self, header_list_max: int) -> None:
        """Sets the size limit of request heads. A change drains connections that announced the old one."""
        if header_list_max != self.header_list_max:
            self.header_list_max = header_list_max
            self._drain_all()

    def drain(self) -> None:
        self.abort_undetected()
        self._drain_all()

    def drain_for_shutdown(self) -> None:
        """Drains for shutdown. Unlike `drain`, it lets connections that are still silent send a request."""
        self.shutting_down = True
        self._drain_all()

    def _drain_all(self) -> None:
        for conn in list(self.connections):
            conn.drain()

    def abort_undetected(self) -> None:
        for sniffer in list(self.sniffing):
            sniffer.abort()

    async def wait_until_empty(self) -> None:
        while self.connections or self.sniffing:
            self.emptied = asyncio.Event()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(POLL_INTERVAL_S if self.sniffing else None):
                    await self.emptied.wait()

    def plan_request(self, conn: Downstream, head: Head) -> None:
        caller = self.caller_key(conn) if head.size <= HEAD_BYTES_MAX else None
        plan = self._plans.get((caller, head.fields)) if caller else None
        if plan is None:
            plan = self.build_plan(conn, max_forwards.decrement(head))
            plan.refusal = plan.refusal or max_forwards.last_hop_reply(head)
            if not _host_matches_authority(head) or (head.method == b"CONNECT" and not conn.allows_connect):
                plan.refusal = _MALFORMED
            if caller:
                if len(self._plans) >= PLANS_MAX:
                    self._plans.clear()
                self._plans[caller, head.fields] = plan
        head.plan = plan
        head.plan_epoch = self.epoch

    def caller_key(self, conn: Downstream) -> Hashable:
        """Returns a key for all the properties of a connection on which routing decisions (plans) depend.

        Connections with equal keys share their cached plans and parsed HTTP/1.1 heads, as many callers
        reconnect for each request. With None, the connection shares nothing. The key of an HTTP/1.1
        connection must not change after `admit`.
        """
        return None

    def clear_plan_cache(self) -> None:
        self.epoch = object()
        self._plans.clear()
        self.shared_heads.clear()

    def build_plan(self, conn: Downstream, head: Head) -> Plan:
        raise NotImplementedError


def _host_matches_authority(head: Head) -> bool:
    """Whether Host agrees with :authority, as RFC 9113 section 8.3.1 requires."""
    authorities = {value.lower() for name, value in head.fields if name in (b":authority", b"host")}
    return len(authorities) <= 1


def peer_address(conn: Downstream) -> str:
    """The caller's host and port, or "" if it has none."""
    name = conn.aio.get_extra_info("peername") if conn.aio is not None else None
    return join_host_port(name[0], name[1]) if isinstance(name, tuple) else ""


def is_grpc(head: Head) -> bool:
    content_type = head.value(b"content-type") or b""
    return content_type[: len(GRPC)] == GRPC and content_type[len(GRPC) : len(GRPC) + 1] in b"+;"
