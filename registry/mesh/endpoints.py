"""The endpoints of a target, with their health. An endpoint is a proxy or a native instance."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, NamedTuple

import orjson

from weft.kernel.addresses import join_host_port
from weft.pb.mesh.v1 import mesh_pb2 as pb

from ..catalog.health import ServiceEntry, read_connect_nodes
from ..catalog.render import entry_filter
from ..catalog.rules import host_in
from ..catalog.state import State
from ..catalog.tables.checks import CRITICAL, PASSING, WARNING, Check, checks_of, is_maintenance, worst_status
from ..catalog.tables.services import SERVICES, SERVICES_BY_CONNECT, Service
from ..catalog.versions import version_of_endpoint
from ..config_entries.routing import Subset
from ..discovery_chain.chain import Target, Versions
from .absence import is_due_to_absence

ALL_INSTANCES = Subset()
LOCALITY_CHARS_MAX = 128  # limits a region's or zone's name, which is sent with every endpoint


@dataclass(frozen=True, slots=True, kw_only=True)
class OneInstance(Subset):
    """The instance with this id, whatever its health. An id that several nodes use selects none."""

    id: str


def subset_of(target: Target) -> Subset:
    if target.versions:
        return target.versions
    if target.leg.instance_id:
        return OneInstance(id=target.leg.instance_id)
    return target.entry.subsets[target.leg.subset] if target.entry and target.leg.subset else ALL_INSTANCES


def endpoints(state: State, service: str, subset: Subset = ALL_INSTANCES) -> pb.Endpoints:
    """Returns the subset's endpoints, sorted by node and id. Instances in maintenance are left out.

    A proxy gets the worst status of itself, its node and its application, because a live sidecar in front of
    a dead application is of no use to a caller.
    """
    return build_endpoints(state, read_connect_nodes(state, service).rows, subset)


def has_instance(state: State, service: str, subset: Subset = ALL_INSTANCES) -> bool:
    """Whether the subset has an instance in the mesh, healthy or not."""
    if not subset.expression.strip():
        return any(True for _ in state[SERVICES_BY_CONNECT].prefix((service,)))
    return any(map(subset_filter(state, subset), read_connect_nodes(state, service).rows))


def port_names(state: State, service: str, subset: Subset) -> set[str]:
    """The named ports of the subset's instances, healthy or not."""
    rows = filter(subset_filter(state, subset), read_connect_nodes(state, service).rows)
    return {name for row in rows for name in _build_endpoint(_with_application(state, row), False).ports}


def has_sidecars(state: State, service: str) -> bool:
    return any(row.proxy for row in state[SERVICES_BY_CONNECT].prefix((service,)))


def build_endpoints(
    state: State, entries: Iterable[ServiceEntry], subset: Subset = ALL_INSTANCES
) -> pb.Endpoints:
    matching = filter(subset_filter(state, subset), entries)
    instances = (_with_application(state, entry) for entry in matching)
    if isinstance(subset, OneInstance):
        named = list(instances)
        rows = [
            _build_endpoint(instance._replace(checks=()), False)
            for instance in named
            if not _spans_nodes(named)
        ]
    else:
        rows = [
            _build_endpoint(instance, subset.only_passing)
            for instance in instances
            if not _is_in_maintenance(instance)
        ]
    return pb.Endpoints(endpoints=[row for row in rows if row.address])  # some have none to dial


class _Instance(NamedTuple):
    entry: ServiceEntry
    application: Service | None
    checks: tuple[Check, ...]


def _with_application(state: State, entry: ServiceEntry) -> _Instance:
    application = application_of(state, entry.service)
    if application is None:
        return _Instance(entry, None, entry.checks)
    return _Instance(entry, application, (*entry.checks, *checks_of(state, application)))


def _dialled_address(row: Service) -> str:
    """An egress gateway dials services outside the mesh, whose address may have any form."""
    return row.address if row.kind else host_in(row.address)


def _spans_nodes(instances: Iterable[_Instance]) -> bool:
    return len({instance.entry.node.name for instance in instances}) > 1


def _is_in_maintenance(instance: _Instance) -> bool:
    """Whether the instance is in maintenance. It then gets no new calls, even in panic mode."""
    return any(map(is_maintenance, instance.checks))


def is_unknown(checks: tuple[Check, ...]) -> bool:
    """Whether the checks are critical only because their agent is down, so the true health is unknown."""
    return worst_status(checks) == CRITICAL and _last_known_status(checks) != CRITICAL


def _last_known_status(checks: tuple[Check, ...]) -> str:
    return worst_status(tuple(check for check in checks if not is_due_to_absence(check)))


class EndpointHealth(NamedTuple):
    """An instance's health, for display. `out` is the reason why it gets no requests, or "" if it does."""

    instance_key: str
    service_id: str
    node: str
    address: str
    status: str
    out: str


def endpoint_health(state: State, service: str, subset: Subset = ALL_INSTANCES) -> list[EndpointHealth]:
    """Returns all instances of the service, including those that `endpoints` leaves out."""
    return health_of_entries(state, read_connect_nodes(state, service).rows, subset)


def health_of_entries(
    state: State, entries: Iterable[ServiceEntry], subset: Subset = ALL_INSTANCES
) -> list[EndpointHealth]:
    keeps = subset_filter(state, subset)
    instances = (_with_application(state, entry) for entry in entries)
    if isinstance(subset, OneInstance):
        named = [instance for instance in instances if keeps(instance.entry)]
        out = "another node has an instance with this id" if _spans_nodes(named) else ""
        return [_instance_health(instance, subset, True)._replace(out=out) for instance in named]
    return [_instance_health(instance, subset, keeps(instance.entry)) for instance in instances]


def _instance_health(instance: _Instance, subset: Subset, is_kept: bool) -> EndpointHealth:
    endpoint = _build_endpoint(instance, subset.only_passing)
    out = (
        ""
        if endpoint.healthy or endpoint.is_unknown
        else _unhealthy_reason(instance.checks, subset.only_passing)
    )
    if not is_kept:
        record = (
            f"its sidecar's record, {instance.entry.service.id}" if instance.entry.service.proxy else "it"
        )
        out = f"the subset's filter excludes {record}: {subset.expression}"
    status = worst_status(instance.checks)
    node = instance.entry.node.name
    address = join_host_port(endpoint.address, endpoint.port)
    return EndpointHealth(endpoint.instance_key, endpoint.service_id, node, address, status, out)


def _unhealthy_reason(checks: tuple[Check, ...], only_passing: bool) -> str:
    bad = [
        check for check in checks if check.status == CRITICAL or (only_passing and check.status != PASSING)
    ]
    named = ", ".join(f"check {check.id} is {check.status}" for check in bad)
    return named or "its weight is 0 for its current health status"


def subset_filter(state: State, subset: Subset) -> Callable[[ServiceEntry], bool]:
    if isinstance(subset, OneInstance):
        return lambda entry: entry.service.application_id == subset.id
    matches = entry_filter(state, subset.filter) if subset.filter.strip() else lambda _entry: True
    if isinstance(subset, Versions):
        return lambda entry: subset.has(version_of_endpoint(state, entry.service)) and matches(entry)
    return matches


def _build_endpoint(instance: _Instance, only_passing: bool) -> pb.Endpoint:
    row = instance.entry.service
    application = instance.application
    status = worst_status(instance.checks)
    is_current = status != CRITICAL
    status = status if is_current else _last_known_status(instance.checks)
    weight = row.weight_warning if status == WARNING else row.weight_passing
    is_well = weight > 0 and (status == PASSING if only_passing else status != CRITICAL)
    return pb.Endpoint(
        instance_key=row.instance_key,
        service_id=application.id if application else row.id,
        address=_dialled_address(row) if row.address else instance.entry.node.address,
        port=row.port,
        weight=weight,
        healthy=is_well and is_current,
        is_unknown=is_well and not is_current,
        locality=locality_of(row) or (locality_of(application) if application else None),
        ports=[port.name for port in (application or row).ports],
    )


def locality_of(row: Service) -> pb.Locality | None:
    if not row.locality_json:
        return None
    locality: Any = orjson.loads(row.locality_json)
    if not isinstance(locality, dict):
        return None
    region, zone = (locality.get(key) for key in ("Region", "Zone"))
    return pb.Locality(
        region=region[:LOCALITY_CHARS_MAX] if isinstance(region, str) else "",
        zone=zone[:LOCALITY_CHARS_MAX] if isinstance(zone, str) else "",
    )


def application_of(state: State, row: Service) -> Service | None:
    """Returns the application instance behind a proxy, or None if `row` is not a proxy. Also returns None if
    that instance is not of the proxy's destination service, because changes to it would then go unwatched."""
    if row.proxy is None:
        return None
    application = state[SERVICES].get((row.node, row.proxy.destination_service_id))
    return application if application and application.name == row.proxy.destination_service else None
