"""`/v1/health/*`: instances with their checks."""

from collections.abc import Iterable
from functools import partial

from msgspec.structs import replace

from weft.answers import catalog as answers

from ...catalog import case_insensitive
from ...catalog.health import ServiceEntry, is_job, read_connect_nodes, read_service_nodes
from ...catalog.render import render_catalog_check, render_health_entry
from ...catalog.state import Read
from ...catalog.tables.checks import (
    PASSING,
    Check,
    read_checks_by_status,
    read_node_checks,
    read_service_checks,
)
from ...catalog.tables.nodes import NODES, WATCH_NODES, Node
from ...filter.rows import CHECK, HEALTH_ENTRY
from ..http import can_read, parameters
from ..http.declare import Routes
from ..http.handling import ReadRequest, ReadResult, read_result
from ..http.operation import Sees
from ..http.permission import PER_ROW
from ..http.query import Query
from ..http.route import PeerScope
from .common_parameters import (
    NEAR,
    NODE,
    NODE_META,
    OF_SERVICE,
    ONLY_PASSING,
    SERVICE,
    TAG,
    listing,
)
from .near import sort_by_distance

ROUTES = Routes("catalog")
_STATE = parameters.text("state", "`passing`, `warning`, `critical` or `any`.")
_SEES_CHECKS = Sees("checks with `node:read`, and those of a service also need `service:read`")
_OF_CHECKS = (_SEES_CHECKS, NODE_META, NEAR)
_OF_ENTRIES = (ONLY_PASSING, *OF_SERVICE, listing(HEALTH_ENTRY, PeerScope.SERVICE))
_Checks = list[answers.HealthCheck]


@ROUTES.add("GET /v1/health/service/{service}", PER_ROW, list[answers.ServiceEntry], *_OF_ENTRIES)
def service_health(reading: ReadRequest) -> ReadResult:
    """List a service's instances with their checks."""
    return render_entries(reading, read_instances(reading))


def read_instances(reading: ReadRequest) -> Read[tuple[ServiceEntry, ...]]:
    name = reading.require_name("Missing service name")
    return case_insensitive.lookup_service(reading.state, name, partial(read_service_nodes, reading.state))


@ROUTES.add("GET /v1/health/connect/{service}", PER_ROW, list[answers.ServiceEntry], *_OF_ENTRIES)
def connect_health(reading: ReadRequest) -> ReadResult:
    """List a service's proxies with their checks."""
    return render_entries(reading, mesh_endpoints(reading, with_jobs=not ONLY_PASSING.of(reading.query)))


def mesh_endpoints(reading: ReadRequest, *, with_jobs: bool = True) -> Read[tuple[ServiceEntry, ...]]:
    """Returns the service's proxies and native instances.

    As in Consul, the list is empty if the caller may read only the proxies, and not the service itself.
    """
    name = reading.require_name("Missing service name")
    read = read_connect_nodes(reading.state, name, with_jobs=with_jobs)
    return read if can_read.service_name(reading.caller.may, name) else replace(read, rows=())


def render_entries(reading: ReadRequest, read: Read[tuple[ServiceEntry, ...]]) -> ReadResult:
    passing = ONLY_PASSING.of(reading.query)
    peer = reading.query.peer()
    chosen = filter_instances(reading.read_filter.filter(read.rows, can_read.entry), reading.query)
    read, rows = sort_by_distance(reading, read, chosen, lambda row: row.node.name)
    shown = (
        render_health_entry(row, reading.state, peer)
        for row in rows
        if not passing or (row.status == PASSING and not is_job(row.service, row.checks))
    )
    return read_result(read, [row for row in shown if reading.matches(row)])


def filter_instances(rows: Iterable[ServiceEntry], query: Query) -> list[ServiceEntry]:
    tags = {tag.lower() for tag in TAG.of(query)}
    meta = NODE_META.of(query)
    if not tags and not meta:
        return list(rows)
    return [
        row for row in rows if tags <= {tag.lower() for tag in row.service.tags} and has_meta(row.node, meta)
    ]


def has_meta(node: Node, wanted: dict[str, str]) -> bool:
    return all(node.meta.get(key) == value for key, value in wanted.items())


@ROUTES.add(
    "GET /v1/health/checks/{service}",
    PER_ROW,
    _Checks,
    SERVICE,
    *_OF_CHECKS,
    listing(CHECK, PeerScope.SERVICE),
)
def service_checks(reading: ReadRequest) -> ReadResult:
    """List a service's checks."""
    name = reading.require_name("Missing service name")
    read = case_insensitive.lookup_service(reading.state, name, partial(read_service_checks, reading.state))
    return _render_checks(reading, read)


@ROUTES.add("GET /v1/health/node/{node}", PER_ROW, _Checks, NODE, *_OF_CHECKS, listing(CHECK, PeerScope.NODE))
def node_checks(reading: ReadRequest) -> ReadResult:
    """List a node's checks."""
    name = reading.require_name("Missing node name")
    read = case_insensitive.lookup_node(reading.state, name, partial(read_node_checks, reading.state))
    return _render_checks(reading, read)


@ROUTES.add(
    "GET /v1/health/state/{state}", PER_ROW, _Checks, _STATE, *_OF_CHECKS, listing(CHECK, PeerScope.ALL)
)
def state_checks(reading: ReadRequest) -> ReadResult:
    """List the checks in a state."""
    status = reading.require_name("Missing check state")
    return _render_checks(reading, read_checks_by_status(reading.state, status))


def _render_checks(reading: ReadRequest, read: Read[tuple[Check, ...]]) -> ReadResult:
    state = reading.state
    readable = reading.read_filter.filter(read.rows, can_read.check)
    if meta := NODE_META.of(reading.query):
        readable = [row for row in readable if (on := state[NODES].get((row.node,))) and has_meta(on, meta)]
        read = Read(read.rows, max(read.index, state.index_of(WATCH_NODES)), (*read.keys, WATCH_NODES))
    read, rows = sort_by_distance(reading, read, readable, lambda row: row.node)
    peer = reading.query.peer()
    shown = (render_catalog_check(row, state, peer) for row in rows)
    return read_result(read, [row for row in shown if reading.matches(row)])
