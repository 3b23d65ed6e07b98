"""The data plane of one sidecar: its listeners, pools and connections, under one snapshot at a time."""

import asyncio
import contextlib
import random
import ssl
from collections import ChainMap
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import cast

from weft.kernel.aio import Tasks, time_to_next_tick
from weft.kernel.clock import Clock
from weft.kernel.tenant import TENANT
from weft.protocol.instance_states import State
from weft.protocol.readiness import APP_FROZEN

from .. import errors
from ..config.admission import JwtProvider
from ..config.snapshot import Snapshot, Target
from ..control_plane.identity import TlsContexts
from ..h2 import windows
from ..h2.errors import ErrorCode
from ..h2.outbox import BUFFERED_BYTES_MAX, Outbox
from ..jwks.cache import KeySets
from ..lifecycle.sockets import Binder, Sockets
from ..policy.instance_health import InstanceHealth
from ..telemetry.sinks import Sinks
from ..telemetry.stats import Direction, Gauges, PoolSeries, Telemetry
from . import connection_checks, open_streams
from .app_health import AppHealth
from .app_pools import AppPools, MakeConnector
from .connection_manager import ConnectionManager
from .connector import Connector
from .cuts import report_cut
from .deadlines import on_timer
from .dial import MtlsDialer, PlainDialer
from .downstream import Downstream
from .egress import DESTINATION, EgressManager
from .endpoint import Dialer, Endpoint
from .exchange import Exchange, cancel_upstream, mark_drain_timeout
from .ext_authz import Authorizers, CheckingDownstream
from .grpc_replies import end_health_watches
from .health_checker import HealthChecker
from .inbound import InboundManager
from .inbound_ports import InboundPorts
from .internal_downstream import InternalDownstream
from .listener import Refused
from .listener_set import INBOUND, ListenerSet, ListenerSpec
from .mesh_tls import ChooseManager, ServerTls
from .mirror import MirrorSender
from .outbound import OutboundManager
from .peer_checks import end_denied_calls
from .peer_connector import PeerConnector
from .peer_pool import PeerPool
from .plaintext import PlaintextListeners
from .pool import Pool
from .redirected import Delayed, Redirected, close_misrouted, upstreams_by_destination
from .request_observer import RequestObserver
from .rows import RowListeners, find_pin
from .service_health import ServiceHealth
from .sidecar_pool import SidecarPool
from .target_pool import TargetPool
from .tcp import TcpDownstream
from .timers import Timers
from .tls_layer import HANDSHAKE_S
from .upstream import Upstream as UpstreamConnection
from .upstream_users import only_for
from .waiting import Waiting

TICK_S = 1.0
TLS_GRACE_S = 0.3  # a drain lasts at least this long, for handshakes at a listener that was just replaced
EGRESS = "(egress)"  # a listener name that no service can have
TRANSPARENT = "(transparent)"
APPLICATION = "the application"  # the name of its pools
SHARED_BYTES_MAX = 4 * BUFFERED_BYTES_MAX  # for the buffers of all instances of a shared proxy
SHARE_BYTES_MIN = 16 * 1024 * 1024  # the least `MaxBufferedMB`
# What takes about as much of the processor:
REQUESTS_PER_CONNECTION = 5
BYTES_PER_REQUEST = 32 * 1024


class Engine:
    """Serves `snapshot`. All methods belong to the event loop's thread."""

    def __init__(
        self,
        *,
        snapshot: Snapshot,
        tls: TlsContexts,
        telemetry: Telemetry,
        clock: Clock,
        rng: random.Random,
        sinks: Sinks | None = None,
        binder: Binder | None = None,
        workers: int = 1,
    ) -> None:
        """`workers` is the number of processes that share the buffer budget."""
        self.snapshot = snapshot
        self._tls = tls
        self.telemetry = telemetry
        self._clock = clock
        self._rng = rng
        self._workers = workers
        self._tenant = TENANT.get()
        self.sinks = sinks or Sinks(telemetry, clock)
        self.sinks.changed = self._update_observer
        self._tasks = Tasks()
        self.outbox = Outbox(clock.monotonic, asyncio.get_running_loop().call_soon)
        self.outbox.free_buffers = self._free_buffers
        self._key_sets = KeySets(self._tasks, clock, rng.random, telemetry)
        self.egress = EgressManager(
            self.outbox,
            self._make_egress_pool,
            telemetry,
            snapshot.identity.service,
            snapshot.instance_key,
        )
        self.outbound: dict[str, OutboundManager] = {}
        self._rows = RowListeners(self.outbound, telemetry)
        self.authorizers = Authorizers(self.egress, self.outbound, clock.wall)
        self._app_ports = InboundPorts(self._make_inbound_manager)
        self.inbound = self._app_ports.default
        self.apps = self.inbound.app
        self.app = self.apps.http2
        self._app_health = AppHealth(
            self.apps, self.inbound.liveness, self.outbox, self._tasks, self._app_ports.set_app_health
        )
        self._listeners = ListenerSet(binder or Sockets(), self._tasks, telemetry)
        self.handshakes = Waiting[ServerTls](HANDSHAKE_S)  # of other proxies
        self._plaintext = PlaintextListeners(self._app_ports, self._tasks, self._update_listeners)
        self.mirror = MirrorSender(self.outbox, telemetry, snapshot.identity.service)
        self.health = ServiceHealth(self.outbox)
        self.timers = Timers(self.outbox, self._all_exchanges, on_timer)
        self.pools: dict[str, TargetPool] = {}  # by target id
        self._configured: Snapshot | None = None  # what the pools have
        self._health_checkers: dict[str, HealthChecker] = {}
        self._draining: set[ConnectionManager] = set()
        self._draining_pools: set[Pool] = set()
        self._delayed: set[asyncio.Task[None]] = set()  # each holds a connection that awaits endpoints
        self._timer: asyncio.TimerHandle | None = None

    # --- lifecycle -----------------------------------------------------------------------------------

    async def start(self) -> None:
        """Binds all listeners, or none. Raises PortTaken or EnvironmentProblem.

        It is no error if the forward proxy's port is taken. All sidecars of a machine have the same egress
        rules, so one serves the port, and another takes over when that one ends.
        """
        self._apply(self.snapshot)
        await self._listeners.start(self._listener_specs(self.snapshot))
        self.telemetry.gauge_sources.append(self._add_gauges)
        if self._tenant:
            self._tenant.count_work = self._count_work
        self.telemetry.recent.methods.on_evicted = self._clear_plan_caches
        self._tick()

    def swap_snapshot(self, snapshot: Snapshot) -> None:
        """Serves another configuration from now on. Listeners that are new are bound in the background."""
        close_misrouted(self.outbound, self.snapshot, snapshot)
        end_denied_calls(self._caller_exchanges(), self.snapshot, snapshot, self.pools)
        self.snapshot = snapshot
        self._apply(snapshot)
        connection_checks.drop_revoked(self._tls_connections(), snapshot)
        self.health.refresh()
        self._update_listeners()
        self.outbox.flush()

    def rotate_tls(self, tls: TlsContexts) -> None:
        """Applies a new leaf or new bundles, and ends connections that are no longer trusted."""
        self._tls = tls
        connection_checks.drop_untrusted(self._tls_connections(), tls)
        self._update_listeners()
        self.outbox.flush()

    def _update_listeners(self) -> None:
        self._listeners.update(self._listener_specs(self.snapshot))

    def turn_callers_away(self) -> None:
        """Asks callers to avoid this instance for a few seconds. It goes on serving those that come."""
        for manager in self._app_ports.managers():
            manager.turn_callers_away()
        self.outbox.flush()

    async def drain(self, grace_s: float) -> None:
        """Stops listening, waits up to `grace_s` seconds for open streams, then closes everything."""
        accepted = await self._listeners.close_for_drain()
        for manager in list(self._managers()):
            manager.drain_for_shutdown()
        self._end_health_watches()
        self.outbox.flush()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(grace_s):
                await asyncio.sleep(TLS_GRACE_S)
                if pending := self._delayed.union(accepted):
                    await asyncio.wait(pending)
                for manager in list(self._managers()):
                    await manager.wait_until_empty()
        if streams := sum(len(conn.streams) for conn in self._downstreams()):
            report_cut(self.telemetry, "drain_timeout", streams=streams, setting="--drain-timeout")
        for exchange in self._caller_exchanges():
            mark_drain_timeout(exchange)
        await self.close()

    async def close(self) -> None:
        self._listeners.close()
        if self._timer is not None:
            self._timer.cancel()
        if self._add_gauges in self.telemetry.gauge_sources:
            self.telemetry.gauge_sources.remove(self._add_gauges)
        self.timers.close()
        self.mirror.close()
        self.health.close()
        for downstream in self._internal_downstreams():
            downstream.cancel_all()
        await self._tasks.close()
        for handshake in list(self.handshakes):
            handshake.abort()
        for manager in self._managers():
            manager.abort_undetected()
        for limit in self._app_ports.limits():
            limit.close()
        for conn in self._connections():
            conn.abort()
        await asyncio.sleep(0)  # connection_lost is called in the next turn

    # --- configuration -------------------------------------------------------------------------------

    def _apply(self, snapshot: Snapshot) -> None:
        self._limit_buffers()
        providers = snapshot.inbound.admission.providers.values()
        self._key_sets.configure([*providers, *self._role_jwt_providers(snapshot)])
        old_pools = self._app_ports.configure(snapshot.inbound)
        self._draining_pools.update(old_pools)
        self._plaintext.configure(snapshot)
        self._app_health.configure(snapshot.inbound.app, snapshot.inbound.app_policy.checks)
        self._apply_egress(snapshot)
        old_pools += self._apply_targets(snapshot)
        for name in self.outbound.keys() - snapshot.upstreams.keys():
            self._remove_upstream(name)
        for name, upstream in snapshot.upstreams.items():
            manager = self.outbound.get(name)
            if manager is None:
                default = self.pools[upstream.default_target]
                source = snapshot.identity.service
                manager = OutboundManager(
                    self.outbox,
                    default,
                    self.telemetry,
                    source,
                    self.mirror,
                    snapshot.instance_key,
                    self.health,
                )
                self.outbound[name] = manager
            manager.configure(upstream, self.pools)
            manager.find_pin = partial(find_pin, lambda: self.snapshot, name) if snapshot.has_rows else None
        self._apply_role(snapshot)
        for served in self._managers():
            served.set_header_limit(snapshot.header_list_max)
        # Close old pools last, so that the new configuration never applies to requests queued in them.
        for pool in old_pools:
            pool.close()
        self._update_observer()

    def _limit_buffers(self) -> None:
        own = (self.snapshot.held_bytes_max or BUFFERED_BYTES_MAX) // self._workers
        share = max(SHARE_BYTES_MIN, self._tenant.share_of(SHARED_BYTES_MAX)) if self._tenant else own
        self.outbox.buffered_max = min(own, share)

    def _clear_plan_caches(self) -> None:
        for manager in self._app_ports.managers():
            manager.clear_plan_cache()

    def _update_observer(self) -> None:
        policy = self.snapshot.telemetry
        wanted = policy.has_tracing or policy.has_access_log or bool(self.sinks.taps)
        observer = RequestObserver(policy, self.sinks, self._rng, self._clock).on_start if wanted else None
        for manager in self._managers():
            manager.observer = observer

    def _apply_egress(self, snapshot: Snapshot) -> None:
        self.egress.configure(snapshot.egress)
        if snapshot.egress is None:
            self.egress.drain()

    def _apply_targets(self, snapshot: Snapshot) -> list[Pool]:
        """Keeps one pool per target. Returns the pools that are no longer needed."""
        last, self._configured = self._configured, snapshot
        old = [self._remove_pool(target_id) for target_id in self.pools.keys() - snapshot.targets.keys()]
        for target_id, target in snapshot.targets.items():
            pool = self.pools.get(target_id)
            if pool is not None and not _is_pool_for(pool, target):  # the id now names another destination
                old.append(self._remove_pool(target_id))
                pool = None
            if pool is None:
                pool = self.pools[target_id] = self._make_mesh_pool(target)
            elif last and target is last.targets.get(target_id) and last.locality == snapshot.locality:
                continue
            pool.configure(
                [
                    Endpoint(
                        instance.key,
                        instance.address,
                        max(1, instance.weight),
                        health=InstanceHealth(instance.healthy, instance.is_unknown),
                        locality=instance.locality,
                        sni=instance.sni,
                        service_id=instance.service_id,
                    )
                    for instance in target.instances
                ],
                target,
                snapshot.locality,
            )
        for target in snapshot.targets.values():
            self.pools[target.id].set_failover([self.pools[target_id] for target_id in target.failover])
            self._update_health_checker(target)
        return old

    def _update_health_checker(self, target: Target) -> None:
        checker = self._health_checkers.get(target.id)
        pool = self.pools[target.id]
        if checker is not None and (checker.pool is not pool or checker.check != target.health_check):
            self._health_checkers.pop(target.id).close()
            checker = None
        if checker is None and target.health_check is not None:
            self._health_checkers[target.id] = HealthChecker(
                pool, target.health_check, self.outbox, self._tasks
            )

    def _remove_pool(self, target_id: str) -> Pool:
        pool = self.pools.pop(target_id)
        if checker := self._health_checkers.pop(target_id, None):
            checker.close()
        self._draining_pools.add(pool)
        self.telemetry.remove_pool(pool.series)
        return pool

    def _remove_upstream(self, name: str) -> None:
        manager = self.outbound.pop(name)
        manager.drain()
        self._draining.add(manager)

    def _make_inbound_manager(self) -> InboundManager:
        return InboundManager(
            self.outbox,
            AppPools(self._make_app_pool),
            self.telemetry,
            tasks=self._tasks,
            own=self.snapshot.identity,
            tls=lambda: self._tls,
            clock=self._clock,
            keys=self._key_sets.for_provider,
            authorizers=self.authorizers,
        )

    def _make_mesh_pool(self, target: Target) -> TargetPool:
        dialer = MtlsDialer(target.spiffe_id, lambda: self._tls, self._clock, target.port)
        series = self.telemetry.pool(target.destination, target.id)
        if target.is_remote:
            return self._make_pool(PeerPool, target.name, PeerConnector, dialer, series)
        return self._make_pool(SidecarPool, target.name, Connector, dialer, series)

    def _make_app_pool(self, make_connector: MakeConnector) -> Pool:
        series = self.telemetry.pool(APPLICATION)
        return self._make_pool(
            Pool, APPLICATION, make_connector, PlainDialer(), series, errors.AppUnreachable
        )

    def _make_egress_pool(self, make_connector: MakeConnector) -> Pool:
        series = self.telemetry.pool(DESTINATION)
        return self._make_pool(Pool, DESTINATION, make_connector, PlainDialer(), series)

    def _make_pool[AnyPool: Pool](
        self,
        kind: type[AnyPool],
        name: str,
        make_connector: MakeConnector,
        dialer: Dialer,
        series: PoolSeries,
        no_connection: type[errors.RequestRefused] = errors.ConnectFailed,
    ) -> AnyPool:
        return kind(
            name,
            lambda pool: make_connector(pool, dialer, self._tasks),
            outbox=self.outbox,
            telemetry=self.telemetry,
            series=series,
            draw=self._rng.random,
            no_connection=no_connection,
        )

    # --- what the engine of a gateway overrides ------------------------------------------------------

    def _listener_specs(self, snapshot: Snapshot) -> dict[str, ListenerSpec]:
        tls = self._tls.server_for(self._app_ports.by_name)
        wanted = {INBOUND: self._mesh_listener(snapshot, tls, self._app_ports.choose_manager)}
        of_upstreams = self._rows.specs(snapshot)
        for name, upstream in snapshot.upstreams.items():
            if upstream.has_listener:
                of_upstreams[name] = ListenerSpec(upstream.listen, self.outbound[name].accept)
        wanted |= only_for(snapshot.upstream_users, of_upstreams, self.telemetry)
        if snapshot.transparent is not None:
            upstreams = ChainMap(upstreams_by_destination(snapshot), snapshot.addresses.upstreams)
            counted = self.telemetry.connections(Direction.OUTBOUND, OutboundManager.peer_kind)
            accept = partial(Redirected, upstreams, self._accept_redirected, counted)
            wanted[TRANSPARENT] = ListenerSpec(snapshot.transparent, accept)
        if snapshot.egress is not None:
            wanted[EGRESS] = ListenerSpec(snapshot.egress.listen, self.egress.accept, shared=True)
        return wanted | self._plaintext.specs([spec.address for spec in wanted.values()])

    def _mesh_listener(self, snapshot: Snapshot, tls: ssl.SSLContext, choose: ChooseManager) -> ListenerSpec:
        accept = cast(Callable[[], asyncio.BaseProtocol], partial(ServerTls, tls, self.handshakes, choose))
        return ListenerSpec(snapshot.inbound.listen, accept, tls=True)

    def _accept_redirected(self, upstream: str) -> asyncio.BaseProtocol:
        if endpoints := self.sinks.use_upstream(upstream):
            return Delayed(endpoints, partial(self._accept_redirected, upstream), self._tasks, self._delayed)
        return self.outbound[upstream].accept() if upstream in self.outbound else Refused()

    def _apply_role(self, snapshot: Snapshot) -> None:
        """Called after `pools` and `outbound` have been updated from the snapshot."""

    def _role_managers(self) -> Iterable[ConnectionManager]:
        return ()

    def _role_jwt_providers(self, snapshot: Snapshot) -> Iterable[JwtProvider]:
        return ()

    # --- every second --------------------------------------------------------------------------------

    def _tick(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(time_to_next_tick(TICK_S), self._tick)
        monotonic = self._clock.monotonic()
        wall = self._clock.wall()
        for conn in (connections := self._connections()):
            connection_checks.tick(conn, wall, self._tls, self.snapshot.keep_alive_timeout_s)
        if self._tenant:
            undetected = sum(len(manager.sniffing) for manager in self._managers())
            self._tenant.connections = len(connections) + len(self.handshakes) + undetected
            self._limit_buffers()
        self.telemetry.sees_app_busy.clear()  # a port may be gone
        for port in self._app_ports.managers():
            port.tick(self._tasks, self.snapshot.keep_alive_timeout_s)
            if port.shutting_down:
                self._end_idle_tunnels(port)
        for limit in self._app_ports.limits():
            limit.tick()
        windows.release_ended_streams(self.outbox)
        for pool in self._pools():
            pool.tick(monotonic)
        self.health.tick()
        self._end_health_watches()
        self._draining = {manager for manager in self._draining if manager.connections}
        self._draining_pools = {pool for pool in self._draining_pools if pool.connector.connections()}
        self._listeners.retry_binds()
        self.outbox.flush()

    def _count_work(self) -> float:
        """Estimates the work so far, in small requests."""
        requests = sum(series.requests for series in self.telemetry.all_series.values())
        opened = sum(series.opened for series in self.telemetry.all_connections.values())
        return requests + opened * REQUESTS_PER_CONNECTION + self.outbox.written / BYTES_PER_REQUEST

    def _end_idle_tunnels(self, port: InboundManager) -> None:
        """In a hot restart, only those end that the application has closed."""
        for tunnel in port.tunnels():
            if tunnel.is_idle_tunnel and (tunnel.got_eof or self.snapshot.draining):
                exchange = cast(Exchange, tunnel.streams[tunnel.sid].peer)
                cancel_upstream(exchange, ErrorCode.CANCEL)
                exchange.conn.reset_stream(
                    exchange, ErrorCode.NO_ERROR if tunnel.got_eof else ErrorCode.CANCEL
                )

    def _end_health_watches(self) -> None:
        for manager in self._managers():
            if manager.shutting_down or (self.snapshot.draining and isinstance(manager, InboundManager)):
                end_health_watches(
                    cast(Exchange, stream) for conn in manager.connections for stream in conn.streams.values()
                )

    def _free_buffers(self) -> None:
        """Frees buffers at the expense of the caller that holds the most bytes."""
        fullest = max(self._downstreams(), key=Downstream.total_buffered, default=None)
        if fullest is not None:
            fullest.free_buffers()

    # --- listing managers, pools and connections -----------------------------------------------------

    def _managers(self) -> Iterator[ConnectionManager]:
        yield from self._app_ports.managers()
        yield self.egress
        yield from self.outbound.values()
        yield from self._role_managers()
        yield from self._draining

    def _pools(self) -> Iterator[Pool]:
        yield from self._app_ports.pools()
        yield self.egress.pool
        yield from self.egress.pools.values()
        yield from self.pools.values()
        yield from self._draining_pools

    def _downstreams(self) -> list[Downstream]:
        return [conn for manager in self._managers() for conn in manager.connections]

    def _connections(self) -> list[Downstream | UpstreamConnection]:
        return [
            *self._downstreams(),
            *(conn for pool in self._pools() for conn in pool.connector.connections()),
        ]

    def _add_gauges(self, gauges: Gauges) -> None:
        exchanges = self._caller_exchanges()
        now = self._clock.monotonic()
        open_streams.collect_gauges(exchanges, now, self.telemetry.recent.methods, gauges)
        for caller in self._downstreams():
            if isinstance(caller, TcpDownstream) and not caller.closing:
                caller.add_open_wait(now, gauges)
        for tunnel in (conn for port in self._app_ports.managers() for conn in port.tunnels()):
            gauges.tunnels["idle" if tunnel.is_idle_tunnel else "busy"] += 1
        for target, pool in self.pools.items():
            for key, endpoint in pool.endpoints.items():
                if endpoint.health.state is not State.SERVING:
                    gauges.add_state((target, key), endpoint.health.state)
            gauges.unreachable.update((target, key) for key in pool.failed_dials())

    def _caller_exchanges(self) -> Iterator[Exchange]:
        for manager in self._managers():
            for conn in manager.connections:
                yield from conn.streams.values()  # type: ignore[misc]  # a caller's are all exchanges

    def _all_exchanges(self) -> Iterator[Exchange]:
        yield from self._caller_exchanges()
        for downstream in self._internal_downstreams():
            yield from downstream.streams.values()  # type: ignore[misc]

    def _internal_downstreams(self) -> list[InternalDownstream | CheckingDownstream]:
        checkers = (checker.downstream for checker in self._health_checkers.values())
        return [
            self.mirror.downstream,
            self.health.downstream,
            self.authorizers.downstream,
            *checkers,
            *self._app_health.downstreams(),
        ]

    def _tls_connections(self) -> list[connection_checks.VerifiedConnection]:
        return [(conn, conn.tls_peer) for conn in self._connections() if conn.tls_peer is not None]

    def bound_listeners(self) -> dict[str, str]:
        """Maps each listener to its address. The keys are INBOUND, EGRESS, TRANSPARENT or upstream names."""
        return self._listeners.bound_addresses()

    def unbound_listeners(self) -> dict[str, str]:
        return self._listeners.unbound_addresses()

    def unhealthy_reason(self) -> str:
        """Why callers should avoid this instance, or ""."""
        is_frozen = any(manager.liveness.is_frozen for manager in self._app_ports.managers())
        return APP_FROZEN if is_frozen else self._app_health.unhealthy_reason

    async def refresh_counters(self) -> None:
        """Does nothing: the counters of this process are always current."""

    def _oldest_ages(self) -> dict[str, float]:
        """In both directions. The streams include tunnels, except those that are idle at the application."""
        now = self._clock.monotonic()
        tunnels = (tunnel for port in self._app_ports.managers() for tunnel in port.tunnels())
        idle = {id(tunnel.streams[tunnel.sid].peer) for tunnel in tunnels if tunnel.is_idle_tunnel}
        exchanges = [exchange for exchange in self._caller_exchanges() if id(exchange) not in idle]
        return {
            "oldest_request_s": open_streams.oldest_request_s(exchanges, now),
            "oldest_stream_s": open_streams.oldest_stream_s(exchanges, now),
        }

    def status(self) -> dict[str, object]:
        """The state that /config shows. It contains no secrets."""
        callers = [conn for manager in self._app_ports.managers() for conn in manager.connections]
        exchanges = (cast(Exchange, stream) for caller in callers for stream in caller.streams.values())
        return {
            "index": self.snapshot.index,
            "rows_version": self.snapshot.rows.version,
            "identity": str(self.snapshot.identity),
            "listeners": self.bound_listeners(),
            "unbound_listeners": self.unbound_listeners(),
            "inbound": {
                "connections": len(callers),
                "callers": sorted({str(caller.tls_peer.identity) for caller in callers if caller.tls_peer}),
                "oldest_request_s": open_streams.oldest_request_s(exchanges, self._clock.monotonic()),
                "app": self.app.status(),
            },
            **self._oldest_ages(),
            "targets": {target_id: pool.status() for target_id, pool in self.pools.items()},
            "held_bytes": self.outbox.buffered,
            "key_sets": self._key_sets.status(),
        }


def _is_pool_for(pool: Pool, target: Target) -> bool:
    dialer = pool.connector.dialer
    assert isinstance(dialer, MtlsDialer)
    return dialer.spiffe_id == target.spiffe_id and pool.is_remote == target.is_remote
