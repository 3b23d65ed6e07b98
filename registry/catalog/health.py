"""Reads that join an instance with its node and its checks."""

from collections.abc import Iterable
from typing import NamedTuple

from weft.protocol import supervised
from weft.protocol.machines import SIDECAR_SUFFIX

from .own_name import under_own_name
from .rows import with_values
from .state import Read, State
from .tables.checks import CRITICAL, Check, checks_of, worst_status
from .tables.nodes import NODES, Node, watch_node
from .tables.services import (
    SERVICES,
    SERVICES_BY_CONNECT,
    SERVICES_BY_NAME,
    Service,
    watch_connect,
    watch_service,
)
from .tree import Tree


class ServiceEntry(NamedTuple):
    """A service instance with its node and checks, as health/service lists it."""

    node: Node
    service: Service
    checks: tuple[Check, ...]  # the node's checks first, then the instance's

    @property
    def status(self) -> str:
        return worst_status(self.checks)


def is_job(row: Service, checks: tuple[Check, ...]) -> bool:
    return supervised.is_job(row.id, row.port, ((check.id, check.name, check.type) for check in checks))


def read_service_nodes(state: State, name: str) -> Read[tuple[ServiceEntry, ...]]:
    """Instances of a service with node and checks (catalog/service and health/service)."""
    entries = _service_entries(state, state[SERVICES_BY_NAME], name)
    if name.endswith(SIDECAR_SUFFIX):
        entries = tuple(map(_under_own_name, entries))
    return state.read(entries, watch_service(name))


def _under_own_name(entry: ServiceEntry) -> ServiceEntry:
    row = under_own_name(entry.service)
    if row is entry.service:
        return entry
    checks = (with_values(check, service_tags=(), indexes=check.indexes) for check in entry.checks)
    return ServiceEntry(entry.node, row, tuple(checks))


def read_connect_nodes(state: State, name: str, *, with_jobs: bool = False) -> Read[tuple[ServiceEntry, ...]]:
    """The proxies and native instances that take a service's calls. `with_jobs` adds the sidecars of jobs."""
    entries = _service_entries(state, state[SERVICES_BY_CONNECT], name)
    listed = tuple(entry for entry in entries if with_jobs or not _serves_job(state, entry.service))
    return state.read(listed, watch_connect(name))


def _serves_job(state: State, row: Service) -> bool:
    if row.proxy is None or row.proxy.local_port:
        return False
    application = state[SERVICES].get((row.node, row.application_id))
    return application is not None and is_job(application, checks_of(state, application))


def with_sidecar_checks(
    instances: Iterable[ServiceEntry], proxies: Iterable[ServiceEntry]
) -> list[ServiceEntry]:
    """Returns the instances as callers in the mesh meet them: one can serve only while its sidecar can.

    Of an instance's several sidecars, the best counts. Rows of `proxies` that are no sidecars are ignored.
    """
    sidecar_checks: dict[tuple[str, str], tuple[Check, ...]] = {}
    for entry in proxies:
        if proxy := entry.service.proxy:
            place = entry.node.name, proxy.destination_service_id
            if place not in sidecar_checks or worst_status(sidecar_checks[place]) == CRITICAL:
                sidecar_checks[place] = tuple(check for check in entry.checks if check.service_id)
    return [
        entry._replace(checks=entry.checks + sidecar_checks.get((entry.node.name, entry.service.id), ()))
        for entry in instances
    ]


def read_service(state: State, node: str, service_id: str) -> Read[ServiceEntry | None]:
    row = state[SERVICES].get((node, service_id))
    on = state[NODES].get((node,))
    return state.read(_service_entry(state, on, row) if row and on else None, watch_node(node))


def _service_entries(state: State, table: Tree[Service], name: str) -> tuple[ServiceEntry, ...]:
    nodes = state[NODES]
    pairs = ((nodes.get((row.node,)), row) for row in table.prefix((name,)))
    return tuple(_service_entry(state, node, row) for node, row in pairs if node)


def _service_entry(state: State, node: Node, row: Service) -> ServiceEntry:
    return ServiceEntry(node, row, checks_of(state, row))
