# Hot path: bench/switch.py
"""Dials a pool's instances, and queues each request until a connection to its instance has room.

A connector never chooses among instances, and never judges one. It tells its pool how each dial has ended.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Callable, Container
from itertools import chain, islice
from typing import TYPE_CHECKING, cast

from weft.host import open_files
from weft.host.shortage import is_shortage
from weft.identity.instance_mark import is_of_another_instance
from weft.identity.svid import UntrustedPeer
from weft.kernel.aio import Tasks
from weft.kernel.errors import Unavailable
from weft.kernel.tenant import TENANT
from weft.proxy_rules.targets import PENDING_DEFAULT

from .. import errors
from ..config.traffic import Address
from ..h2.connection import Connection
from ..h2.errors import ErrorCode
from ..h2.stream import RECV_DONE
from ..policy.local_replies import LOCAL_REPLIES, UNAVAILABLE, LocalReply
from . import attempts
from .connection_manager import CONNECTIONS_MAX
from .cuts import report_fd_limit
from .endpoint import ConnectionGroup, Dialer, Endpoint, SharedGroup
from .exchange import Exchange, ensure_placeholder, reply_locally
from .overflow import OverflowUpstream
from .upstream import Upstream

if TYPE_CHECKING:
    from .pool import Pool

# No more connections to an instance are opened once this many are blocked by a full socket. Otherwise one is
# opened whenever all have reached SETTINGS_MAX_CONCURRENT_STREAMS.
BLOCKED_CONNECTIONS_MAX = 4
CONNECT_S = 5.0
ANOTHER_INSTANCE = "another instance of the service answers at this address"
# Once requests expire in a queue to the application, its oldest would be served just too late. So for LIFO_S
# the newest go first, as they do at a full backlog, where older SYNs back off.
LIFO_AFTER_S = 1.0
LIFO_S = 5.0
DISPATCH_S = 0.001  # time per loop iteration for sending queued requests; a 64 KiB head takes 0.3 ms
SHED_SCAN_MAX = 64  # a full queue searches this many of its newest requests for one to refuse
# REFUSED_STREAM lets the caller's sidecar try another instance.
_FULL = LocalReply(503, UNAVAILABLE, "weft: the instance is full", "instance_full", ErrorCode.REFUSED_STREAM)


class Connector:
    """The HTTP/2 connections of one pool. Subclasses make other kinds of connections."""

    __slots__ = (
        "_draining", "_lifo_until", "_sibling", "_streams_max", "connect_timeout_s", "connections_max",
        "dialer", "dials", "handshaking", "keep_alive_s", "may_wait", "on_dial_refused", "outbox",
        "pending_max", "pool", "prologue", "proxy_protocol", "separates_callers", "series", "tasks",
    )  # fmt: skip

    def __init__(self, pool: Pool, dialer: Dialer, tasks: Tasks) -> None:
        self.pool = pool
        self.outbox = pool.outbox
        self.series = pool.series
        self.dialer = dialer
        self.tasks = tasks
        self.pending_max = PENDING_DEFAULT
        self.connections_max = 0  # 0: no limit
        self.connect_timeout_s = CONNECT_S
        self.keep_alive_s = 0.0  # the idle limit for HTTP/1.1 connections; 0: the default
        self.separates_callers = False  # whether each calling service has connections of its own
        self.proxy_protocol = 0  # the version of the PROXY header with which each TCP stream begins
        self.prologue = b""  # the first bytes of each connection
        self._streams_max = 0  # limits the streams of this connector and `_sibling` together; 0: no limit
        self._sibling: Connector | None = None
        self.on_dial_refused: Callable[[], None] | None = None  # nothing listens; called before requests fail
        # If set, a dial that times out is repeated. Requests then wait for CONNECT_S, and while this is true.
        self.may_wait: Callable[[], bool] | None = None
        self._lifo_until = 0.0
        self.dials = 0  # connections made
        self.handshaking: set[Upstream] = set()  # connected or about to be, SETTINGS still to come
        self._draining: set[Upstream] = set()

    def set_stream_limit(self, streams_max: int, beside: Connector | None = None) -> None:
        """Limits the open streams, together with those of the connector `beside`."""
        self._streams_max = streams_max
        self._sibling = beside

    # --- sending and queueing ------------------------------------------------------------------------

    def send_now(self, exchange: Exchange, endpoint: Endpoint) -> bool:
        """Sends a new request on a connection that has room. Returns False if there is none."""
        upstream: Upstream
        for upstream in self._group_for(endpoint, exchange).conns:
            if len(upstream.streams) < upstream.stream_limit:
                if upstream.admit_head(exchange):
                    upstream.open_stream(exchange, endpoint)
                return True
        return False

    def _group_for(self, endpoint: Endpoint, exchange: Exchange) -> ConnectionGroup:
        """Picks the calling service's shared connections, or its overflow ones if the client has too many
        open streams."""
        shared: SharedGroup = endpoint
        if self.separates_callers and not self.connections_max:
            source = exchange.plan.series.call.source
            if source != endpoint.first_caller:
                shared = endpoint.other_callers.get(source) or endpoint.group_of(source)
        client: Connection = exchange.conn
        if len(client.streams) <= client.shared_max or not self._can_use_overflow(endpoint):
            return shared
        return shared.overflow

    def _can_use_overflow(self, endpoint: Endpoint) -> bool:
        overflow = endpoint.overflow
        if overflow.conns or overflow.connecting or not self.connections_max:
            return True
        return self._connection_count() + (not endpoint.conns) < self.connections_max

    def enqueue(self, exchange: Exchange, endpoint: Endpoint) -> None:
        """Queues the request until a connection to `endpoint` has room. A full queue refuses one request."""
        ensure_placeholder(exchange)
        if self.series.pending >= self.pending_max:
            self.series.count_overflow("pending")
            last = self._pick_request_to_shed(endpoint, exchange)
            if last is not exchange:
                self.dequeue(last, endpoint)
            reply_locally(
                last,
                LOCAL_REPLIES[errors.PendingFull],
                f"weft: too many requests wait for {self.pool.name}",
                setting="MaxPendingRequests",
            )
            if last is exchange:
                return
        self._group_for(endpoint, exchange).pending[exchange] = None
        exchange.conn.pending_streams += 1
        exchange.queued_on = endpoint
        self.series.pending += 1
        self.dispatch_pending(endpoint)

    def _pick_request_to_shed(self, endpoint: Endpoint, exchange: Exchange) -> Exchange:
        """Picks the request to refuse from a full queue. Callers with more queued requests lose first."""
        waiting = exchange.conn.pending_streams
        if 2 * waiting >= self.series.pending:
            return exchange
        latest = (
            candidate
            for group in endpoint.groups
            for candidate in islice(reversed(group.pending), SHED_SCAN_MAX)
        )
        return next((other for other in latest if other.conn.pending_streams > waiting + 1), exchange)

    def dispatch_pending(self, endpoint: Endpoint) -> None:
        for group in endpoint.groups:
            if group.pending:
                self._dispatch_group(endpoint, group)

    def _dispatch_group(self, endpoint: Endpoint, group: ConnectionGroup) -> None:
        now = self.outbox.clock()
        ends = now + DISPATCH_S
        while group.pending:
            if self.outbox.clock() > ends:
                self._schedule_dispatch(endpoint, group)
                return
            for upstream in group.conns:
                if len(upstream.streams) < upstream.stream_limit:
                    break
            else:
                self.connect_more(endpoint, group)
                return
            exchange = next(reversed(group.pending) if now < self._lifo_until else iter(group.pending))
            self.dequeue(exchange, endpoint)
            upstream.open_queued(exchange, endpoint)

    def _schedule_dispatch(self, endpoint: Endpoint, group: ConnectionGroup) -> None:

        def resume() -> None:
            group.dispatch_scheduled = False
            self._dispatch_group(endpoint, group)
            self.outbox.flush()

        if not group.dispatch_scheduled:
            group.dispatch_scheduled = True
            self.outbox.call_soon(resume)

    def dequeue(self, exchange: Exchange, endpoint: Endpoint) -> None:
        own = endpoint.other_callers.get(exchange.plan.series.call.source, endpoint)
        for group in (own, own.overflow, endpoint, endpoint.overflow):
            group.pending.pop(exchange, None)
        exchange.queued_on = None
        exchange.conn.pending_streams -= 1
        self.series.pending -= 1

    def sort_pending(self, endpoint: Endpoint) -> None:
        """Sorts the queue by age, so that the same request does not meet one GOAWAY after another."""
        for group in endpoint.groups:
            group.pending = dict.fromkeys(sorted(group.pending, key=lambda exchange: exchange.started))

    def abandon(self, exchange: Exchange, endpoint: Endpoint) -> None:
        """Takes a request out of the queue that has ended there, for example because its caller has left."""
        self.dequeue(exchange, endpoint)
        now = self.outbox.clock()
        if self.may_wait is not None and self.series.pending and now - exchange.started >= LIFO_AFTER_S:
            self._lifo_until = now + LIFO_S

    def has_pending(self) -> bool:
        return any(group.pending for endpoint in self.pool.endpoints.values() for group in endpoint.groups)

    # --- connecting ----------------------------------------------------------------------------------

    def connect_more(self, endpoint: Endpoint, group: ConnectionGroup) -> None:
        """Dials one more connection for `group`, if the limits allow it."""
        if group.connecting or endpoint.removed:
            return
        if sum(not upstream.stream_limit for upstream in group.conns) >= BLOCKED_CONNECTIONS_MAX:
            return
        if not self._free_streams():
            self._refuse_waiting(endpoint, group, 0)
            return
        if self.is_at_limit():
            self.series.count_overflow("connections")
            if not group.conns:
                self._use_other_connections(endpoint, group)
            return
        group.connecting = True
        if tenant := TENANT.get():
            tenant.connections += 1
        self.tasks.spawn(self._connect(endpoint, group), f"connect to {endpoint.key} at {endpoint.address}")

    def is_at_limit(self) -> bool:
        """Whether MaxConnections allows no further connection."""
        return self.connections_max != 0 and self._connection_count() >= self.connections_max

    def _free_streams(self) -> int:
        """How many more streams may be opened on new connections."""
        if open_files.is_near_limit(TENANT.get()):
            return 0
        if not self._streams_max:
            return CONNECTIONS_MAX
        beside = self._sibling._stream_count() if self._sibling else 0
        return max(0, self._streams_max - self._stream_count() - beside)

    def _stream_count(self) -> int:
        return sum(endpoint.active for endpoint in self.pool.endpoints.values())

    def _refuse_waiting(self, endpoint: Endpoint, group: ConnectionGroup, served: int) -> None:
        """Refuses all but the first `served` queued requests, since a free stream might take days."""
        while len(group.pending) > served:
            exchange = next(reversed(group.pending))
            self.dequeue(exchange, endpoint)
            if open_files.is_near_limit(TENANT.get()):
                report_fd_limit(self.pool.telemetry)
            else:
                exchange.conn.report(_FULL.reason, limit=self._streams_max, setting="MaxInboundConnections")
            reply_locally(exchange, _FULL)

    def preconnect(self, endpoint: Endpoint, group: ConnectionGroup) -> None:
        """Opens a spare connection before the only one is retired, so that no request has to wait."""
        if len(group.conns) == 1 and not self.is_at_limit():
            self.connect_more(endpoint, group)

    def connect_ahead(self, endpoint: Endpoint) -> bool:
        """Dials without a request, but leaves room under MaxConnections. Returns whether it dials."""
        if self.connections_max:
            others = (other for other in self.pool.endpoints.values() if other is not endpoint)
            has_others = any(other.health.is_eligible for other in others)
            if self._connection_count() + has_others >= self.connections_max:
                return False
        self.connect_more(endpoint, endpoint)
        return endpoint.connecting

    def _connection_count(self) -> int:
        groups = (group for endpoint in self.pool.endpoints.values() for group in endpoint.groups)
        return sum(len(group.conns) + group.connecting for group in groups)

    def _use_other_connections(self, endpoint: Endpoint, group: ConnectionGroup) -> None:
        """At MaxConnections, moves the endpoint's queued requests to an instance that has a connection."""
        for exchange in list(group.pending):
            self.dequeue(exchange, endpoint)
            other = self.pool.pick_connected(exchange)
            if other is None:
                message = f"weft: too many connections to {self.pool.name}"
                reply_locally(
                    exchange, LOCAL_REPLIES[errors.ConnectionsFull], message, setting="MaxConnections"
                )
            else:
                self.enqueue(exchange, other)

    def _begin_connection(self, endpoint: Endpoint, group: ConnectionGroup) -> Upstream:
        kind = Upstream if isinstance(group, SharedGroup) else OverflowUpstream
        upstream = kind(self.outbox, self.pool, endpoint, group)
        self.handshaking.add(upstream)
        return upstream

    async def _connect(self, endpoint: Endpoint, group: ConnectionGroup) -> None:
        upstream = self._begin_connection(endpoint, group)
        began = self.outbox.clock()
        try:
            async with asyncio.timeout(self.connect_timeout_s):
                await self.dialer.dial(endpoint.address, upstream)
            left_s = began + self.connect_timeout_s - self.outbox.clock()
            while not (await asyncio.wait([upstream.ready], timeout=left_s))[0]:
                if self.may_wait is None or not self.may_wait():
                    raise TimeoutError
                left_s = self.connect_timeout_s  # a new connection would lose its place in the backlog
            upstream.ready.result()
        except (OSError, Unavailable) as error:  # ssl.SSLError and TimeoutError are OSErrors
            self.handshaking.discard(upstream)
            group.connecting = False
            upstream.abort()
            self._on_dial_error(endpoint, group, error, began)
        except asyncio.CancelledError:
            self.handshaking.discard(upstream)
            upstream.abort()
            raise
        else:
            self.handshaking.discard(upstream)
            group.connecting = False
            if endpoint.removed:
                upstream.retire()
            elif not upstream.retired:
                group.conns.append(upstream)
            self.pool.on_connected(endpoint)
            self.dispatch_pending(endpoint)
        self.outbox.flush()

    def _on_dial_error(
        self, endpoint: Endpoint, group: ConnectionGroup, error: Exception, began: float
    ) -> None:
        if isinstance(error, TimeoutError) and self.may_wait is not None:
            overdue = [
                exchange for exchange in group.pending if exchange.started <= self.outbox.clock() - CONNECT_S
            ]
            if not overdue or self.may_wait():
                # A TCP client that has closed has probably left, and its request would only add to the load.
                for exchange in overdue:
                    if exchange.plan.is_tunnel and exchange.state & RECV_DONE:
                        self.abandon(exchange, endpoint)
                        attempts.on_connect_failed(exchange, endpoint, "its backlog is full", False)
                self.dispatch_pending(endpoint)
                return
        if self.on_dial_refused is not None and isinstance(error, ConnectionRefusedError | FileNotFoundError):
            self.on_dial_refused()
        refused = isinstance(error, OSError) and not isinstance(error, ssl.SSLError | TimeoutError)
        why = str(error) or type(error).__name__
        if is_shortage(error):  # our own shortage says nothing about the instance
            self._fail_queued(endpoint, group, why, refused=False)
        else:
            self._on_connect_failed(endpoint, group, why, began, refused)

    def _on_connect_failed(
        self, endpoint: Endpoint, group: ConnectionGroup, why: str, began: float, refused: bool = False
    ) -> None:
        self.pool.on_dial_failed(endpoint, began, refused, len(group.pending) > 0)
        self._fail_queued(endpoint, group, why, refused)

    def _fail_queued(self, endpoint: Endpoint, group: ConnectionGroup, why: str, refused: bool) -> None:
        """Retries or fails the queued requests. `refused` means that nothing listened, as in a restart."""
        self.series.connect_failures += 1
        for exchange in list(group.pending):
            self.dequeue(exchange, endpoint)
            expected = refused and self.pool.expects_restart(exchange)
            attempts.on_connect_failed(exchange, endpoint, why, expected)

    async def ensure_connected(self, endpoint: Endpoint, timeout_s: float) -> bool:
        """Whether a connection to the endpoint exists or can be made. A new one joins the pool."""
        if endpoint.conns:
            return True
        if not endpoint.connecting and not endpoint.removed:
            endpoint.connecting = True
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await self._connect(endpoint, endpoint)
            endpoint.connecting = False
        return bool(endpoint.conns)

    # --- reports of connections ----------------------------------------------------------------------

    def admit_connection(self, upstream: Upstream, transport: asyncio.BaseTransport) -> bool:
        """Verifies the peer's identity, before a byte is sent or read."""
        try:
            upstream.tls_peer = self.dialer.verify_peer(transport)
        except UntrustedPeer as refused:
            upstream.connect_error = str(refused)
            return False
        if self.has_reached_another_instance(upstream):
            # The chosen instance does not listen there, so requests go elsewhere or wait, as in a restart.
            if not upstream.ready.done():
                upstream.ready.set_exception(ConnectionRefusedError(ANOTHER_INSTANCE))
                upstream.ready.exception()  # marks the exception as retrieved
            return False
        if self.prologue:
            cast(asyncio.Transport, transport).write(self.prologue)
        return True

    def has_reached_another_instance(self, upstream: Upstream) -> bool:
        """Passing instances that share the address, as behind a load balancer, may answer for each other."""
        peer = upstream.tls_peer
        chosen = upstream.endpoint
        sharing = (
            endpoint
            for endpoint in chosen.pool.endpoints.values()
            if endpoint.address == chosen.address
            and endpoint.sni == chosen.sni
            and endpoint.health.is_passing
        )
        return peer is not None and all(
            is_of_another_instance(peer.chain[0], endpoint.key, endpoint.service_id)
            for endpoint in chain((chosen,), sharing)
        )

    def verify_again(self, addresses: Container[Address]) -> None:
        """An instance at each address has stopped passing. Retires the connections on which it has answered
        for another one."""
        for endpoint in self.pool.endpoints.values():
            if endpoint.address in addresses:
                for upstream in filter(self.has_reached_another_instance, endpoint.all_conns()):
                    upstream.retire()

    def on_retired(self, upstream: Upstream) -> None:
        self._draining.add(upstream)
        self._withdraw(upstream)

    def on_connection_lost(self, upstream: Upstream) -> None:
        endpoint = upstream.endpoint
        endpoint.opened_before += upstream.streams_opened
        self._draining.discard(upstream)
        endpoint.is_full = False  # the word that it has room would have come on this connection
        self._withdraw(upstream)

    def _withdraw(self, upstream: Upstream) -> None:
        """Gives the connection no further request. Those that wait need another one."""
        group = upstream.group
        if upstream in group.conns:
            group.conns.remove(upstream)
        if group.pending:
            self.dispatch_pending(upstream.endpoint)

    def connections(self) -> list[Upstream]:
        """All open connections, including retired ones."""
        serving = [upstream for endpoint in self.pool.endpoints.values() for upstream in endpoint.all_conns()]
        return [*serving, *self.handshaking, *self._draining]
