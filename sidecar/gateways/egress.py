"""The egress gateway: the callee's sidecar for services outside the mesh.

It proves its own identity, and the caller names the service in the SNI. Each service has its own inbound
connection manager, so intentions, limits and faults work as in a sidecar.
"""

import asyncio
import ssl
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any, cast
from weakref import WeakKeyDictionary

from weft.protocol.peers import target_sni
from weft.protocol.ports import split_port, with_port
from weft.proxy_rules.headers import CALLER

from ..config.gateways import EgressGateway, LinkedService
from ..config.snapshot import Protocol, Snapshot
from ..errors import EgressDenied
from ..h2.block import Field, Head
from ..policy.instance_health import InstanceHealth
from ..policy.local_replies import LOCAL_REPLIES
from ..policy.worker_limits import divide_limits
from ..proxy.app_pools import AppPools, MakeConnector
from ..proxy.cuts import report_cut
from ..proxy.dial import PlainDialer
from ..proxy.downstream import Downstream
from ..proxy.endpoint import Endpoint
from ..proxy.engine import Engine
from ..proxy.exchange import Plan
from ..proxy.inbound import InboundManager
from ..proxy.listener_set import INBOUND, ListenerSpec
from ..proxy.peer import called_port
from ..proxy.pool import Pool
from ..proxy.target_pool import TargetPool
from .external_dialer import TlsDialer

_FORBIDDEN = LOCAL_REPLIES[EgressDenied]


class LinkedManager(InboundManager):
    """Serves the callers of one linked service, and holds the pools to its instances."""

    linked: LinkedService | None = None
    names_caller = False

    def pools(self) -> dict[str, TargetPool]:
        """The pools to the service's instances, by the ALPN name of their protocol."""
        pools = {"h2": self.app.http2, "http/1.1": self.app.http1, "": self.app.tcp}
        return cast(dict[str, TargetPool], pools)

    def configure_service(self, linked: LinkedService) -> None:
        if linked == self.linked:
            return
        before, self.linked = self.linked, linked
        declared = linked.inbound.app_protocol
        target = linked.target
        # An outside service is never probed for its protocol. The default is HTTP/1.1.
        self.app.declared = Protocol.HTTP if declared is Protocol.UNKNOWN else declared
        self.app.http1.connector.keep_alive_s = linked.inbound.app_policy.keep_alive_s
        for alpn, pool in self.pools().items():
            if before is None or before.tls != linked.tls:
                pool.connector.dialer = (
                    TlsDialer(target.service, linked.tls, alpn) if linked.tls else PlainDialer()
                )
            # The key includes the TLS settings, so that changing them replaces the connections.
            wanted = [
                Endpoint(
                    f"{instance.key}#{hash(linked.tls):x}",
                    instance.address,
                    max(1, instance.weight),
                    health=InstanceHealth(instance.healthy),
                )
                for instance in target.instances
            ]
            running = pool.connector.connections()
            pool.configure(wanted, target)
            for conn in running:
                if conn.endpoint.address in linked.forbidden:
                    conn.abort()
        self.configure(linked.inbound)
        self.clear_plan_cache()

    def build_plan(self, conn: Downstream, head: Head) -> Plan:
        plan = super().build_plan(conn, head)
        assert self.linked is not None
        plan.set_fields(tuple(_rewrite_headers(plan.fields, self.linked)))
        if self.linked.is_forbidden:
            plan.refusal = plan.refusal or _FORBIDDEN
        return plan


def _rewrite_headers(fields: Iterable[Field], linked: LinkedService) -> Iterator[Field]:
    for name, value in fields:
        if name in (b":authority", b"host"):
            yield name, linked.authority or value
        elif name == b":scheme":
            yield name, b"https" if linked.tls else b"http"
        elif name != CALLER:
            yield name, value


class EgressEngine(Engine):
    def __init__(self, **parts: Any) -> None:
        super().__init__(**parts)
        self._linked: dict[str, LinkedManager] = {}  # by SNI, with the name of a port
        # Maps a target's SNI to its service's SNI. A peer cluster sends the target's SNI while its list of
        # our instances is stale.
        self._by_target: dict[str | None, str] = {}
        self._server_names: WeakKeyDictionary[object, str] = WeakKeyDictionary()  # the SNI of each handshake

    def _listener_specs(self, snapshot: Snapshot) -> dict[str, ListenerSpec]:
        self._tls.server.sni_callback = self._on_server_name
        tls = self._tls.server_for(split_port(name)[1] for name in self._linked)
        return {INBOUND: self._mesh_listener(snapshot, tls, self._choose_manager)}

    def _on_server_name(self, handshake: object, name: str | None, _context: object) -> int | None:
        name = self._by_target.get(name, name)
        if name not in self._linked:
            self.inbound.conn_stats.count_refusal("no_route")
            return ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME
        self._server_names[handshake] = name
        return None

    def _choose_manager(self, transport: asyncio.BaseTransport) -> LinkedManager | None:
        counted = self.inbound.conn_stats  # all managers share it
        if counted.opened - counted.closed >= (limit := self.inbound.connections_max):
            counted.count_refusal("too_many")
            report_cut(self.telemetry, "too_many_connections", limit=limit, setting="MaxInboundConnections")
            return None
        name = self._server_names.pop(transport.get_extra_info("ssl_object"), "")
        return self._linked.get(with_port(name, called_port(transport)))

    def _apply_role(self, snapshot: Snapshot) -> None:
        role = snapshot.role
        assert isinstance(role, EgressGateway)
        self._by_target = {
            target_sni(linked.target.spiffe_id.trust_domain, linked.target.id): name
            for name, linked in role.services.items()
        }
        for name in self._linked.keys() - role.services.keys():
            self._remove_service(self._linked.pop(name))
        for name, linked in role.services.items():
            if name not in self._linked:
                self._linked[name] = self._make_manager(linked)
            inbound = divide_limits(replace(snapshot, inbound=linked.inbound), role.workers).inbound
            self._linked[name].configure_service(replace(linked, inbound=inbound))

    def _make_manager(self, linked: LinkedService) -> LinkedManager:
        def make(make_connector: MakeConnector) -> TargetPool:
            name = linked.target.name
            return self._make_pool(TargetPool, name, make_connector, PlainDialer(), self.telemetry.pool(name))

        return LinkedManager(
            self.outbox,
            AppPools(make),
            self.telemetry,
            tasks=self._tasks,
            own=linked.target.spiffe_id,
            tls=lambda: self._tls,
            clock=self._clock,
            keys=self._key_sets.for_provider,
            authorizers=self.authorizers,
        )

    def _remove_service(self, manager: LinkedManager) -> None:
        """Removes a service. Aborts its open calls, because later intention changes would not reach them."""
        for conn in list(manager.connections):
            conn.abort()
        for pool in manager.pools().values():
            pool.close()
            self._draining_pools.add(pool)
            self.telemetry.remove_pool(pool.series)

    def _role_managers(self) -> Iterable[LinkedManager]:
        return self._linked.values()

    def _clear_plan_caches(self) -> None:
        for manager in self._linked.values():
            manager.clear_plan_cache()

    def _pools(self) -> Iterator[Pool]:
        yield from super()._pools()
        for manager in self._linked.values():
            yield from manager.pools().values()

    def status(self) -> dict[str, object]:
        services = {
            linked.target.name: {
                "connections": len(manager.connections),
                "tls": linked.tls is not None,
                "instances": [str(instance.address) for instance in linked.target.instances],
                "not_on_allow_list": sorted(map(str, linked.forbidden)),
            }
            for manager in self._linked.values()
            if (linked := manager.linked)
        }
        return super().status() | {"egress_gateway": services}
