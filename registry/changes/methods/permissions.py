"""Derives a caller's permissions from the gRPC methods it has called, if that denies no observed call."""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from weft.kernel.steps import Steps
from weft.kernel.timestamps import rfc3339_ms
from weft.protocol.peers import split_qualified

from ...catalog.state import State
from ...catalog.tables.seen_calls import SEEN_CALLS, SEEN_METHODS
from ...catalog.tables.services import SERVICES_BY_CONNECT
from ...config_entries.matching import GrpcRules
from ...config_entries.service_intentions import PERMISSIONS_MAX, Permission
from ...intentions.match import action_for
from ...measurements.reporter import is_in_mesh
from ...mesh.ports import ports_of, protocol_of
from .record import HEALTH, REFLECTION, calls_at, last_unnamed_ms


class Grant(NamedTuple):
    """The gRPC `methods` that a caller needs, or in `obstacle` the reason why it cannot be limited."""

    methods: tuple[str, ...] = ()
    obstacle: str = ""

    @property
    def permissions(self) -> tuple[Permission, ...]:
        names = (method.split("/") for method in self.methods)
        matches = (GrpcRules(service=service, method=method) for service, method in names)
        return tuple(Permission(action="allow", grpc=match) for match in matches)


def learn_grants(
    state: State, destination: str, sources: Iterable[str], stand_ins: set[str], unreported: Collection[str]
) -> Steps[dict[str, Grant]]:
    """Returns, for each of `sources`, the methods that it needs at `destination`, or why it is not limited.

    `stand_ins` are the services that a split or fail-over may send the same calls to. `unreported` are the
    services with a proxy that reports no methods.
    """
    services = stand_ins | {destination}
    obstacle = _blind_spot(state, destination, services, unreported)
    obstacle = obstacle or (yield from _tcp_hazard(state, destination, services))
    grants = {}
    for source in sources:
        own = _grant_for(state, source, services)
        grants[source] = Grant(obstacle=obstacle) if obstacle and own.methods else own
        yield
    return grants


def _blind_spot(state: State, destination: str, services: set[str], unreported: Collection[str]) -> str:
    """Returns why the methods of these services cannot be observed or enforced, or "" if they can."""
    for service in sorted(services):
        if split_qualified(service)[1]:
            return f"routes also send these calls to {service}, whose methods only its own cluster sees"
        if service in unreported:
            return f"{service} has an Envoy or proxyless gRPC, which reports no methods"
        if any(row.connect_native for row in state[SERVICES_BY_CONNECT].prefix((service,))):
            return f"{service} has a native instance, which cannot check permissions"
    if not (is_in_mesh(state, destination) or state[SEEN_METHODS].has_prefix((destination,))):
        return f"{destination} has no sidecar"
    return ""


def _tcp_hazard(state: State, destination: str, services: set[str]) -> Steps[str]:
    """Returns why adding permissions could cut off TCP traffic to `destination`, or "" if it cannot.

    One caller's permissions make every port of the service refuse TCP, from all callers.
    """
    ports = {port.name for port in ports_of(state, destination)} or {""}
    protocols = {protocol_of(state, destination, port) for port in ports}
    if "tcp" in protocols:
        return f"permissions would close the TCP port of {destination}"
    if "" not in protocols:
        return ""
    if len(ports) > 1:
        return f"permissions would close the ports of {destination} to TCP; declare the Protocol of each"
    for call in calls_at(state, services):
        if last_unnamed_ms(state, call) and action_for(state, call.source, destination, True)[0] != "deny":
            return f"permissions would cut any TCP of {call.source}; declare the Protocol of {destination}"
        yield
    return ""


def _grant_for(state: State, source: str, services: set[str]) -> Grant:
    if split_qualified(source)[1]:
        return Grant(obstacle="a peer's failover may bring methods that only its own cluster has seen")
    methods = {row.method for service in services for row in state[SEEN_METHODS].prefix((service, source))}
    if not methods:
        return Grant(obstacle="no sidecar has reported a gRPC method")
    for call in filter(None, (state[SEEN_CALLS].get((service, source)) for service in sorted(services))):
        if last_ms := last_unnamed_ms(state, call):
            day = rfc3339_ms(last_ms)[:10]
            return Grant(obstacle=f"calls to {call.destination} had no known method, last on {day}")
    if methods & REFLECTION:  # a client tries the other version only after UNIMPLEMENTED, not after a denial
        methods |= REFLECTION
    needed = methods - HEALTH or HEALTH  # any other permission implies health
    if len(needed) > PERMISSIONS_MAX:
        return Grant(obstacle=f"it calls {len(needed)} methods, and may have {PERMISSIONS_MAX} permissions")
    return Grant(tuple(sorted(needed)))
