"""`/v1/catalog/*`: nodes, services and instances, without their health."""

import re
from functools import partial
from typing import Annotated

from msgspec.structs import replace

from weft.answers.catalog import CatalogService, Node, NodeServiceList, NodeServices

from ...catalog import case_insensitive
from ...catalog.health import ServiceEntry, read_service_nodes
from ...catalog.render import render_catalog_service, render_node, render_service
from ...catalog.state import Read
from ...catalog.tables.nodes import WATCH_NODES, node_by_id, read_nodes
from ...catalog.tables.services import WATCH_SERVICES, read_node, read_service_names, watch_service
from ...catalog.tables.virtual_addresses import virtual_address
from ...filter import rows as filters
from ..http import can_read
from ..http.declare import Routes
from ..http.handling import Call, ReadRequest, ReadResult, match_all, read_result
from ..http.operation import Sees
from ..http.permission import OPEN, PER_ROW
from ..http.respond import Reply
from ..http.route import PeerScope
from .common_parameters import (
    NEAR,
    NODE,
    NODE_META,
    OF_SERVICE,
    SEES_INSTANCES,
    SEES_NODES,
    listing,
)
from .health import filter_instances, has_meta, mesh_endpoints, read_instances
from .near import sort_by_distance

_ID_PREFIX = re.compile(r"[0-9A-Fa-f-]{2,36}")  # a node id's prefix; Consul accepts as few as two digits

ROUTES = Routes("catalog")
_OF_NODES = (SEES_NODES, NODE_META, NEAR, listing(filters.NODE, PeerScope.NODES))
_OF_NAMES = (
    Sees("services with `service:read`"),
    NODE_META,
    listing(filters.CATALOG_SERVICE, PeerScope.NAMES),
)
_OF_INSTANCES = (*OF_SERVICE, listing(filters.CATALOG_SERVICE, PeerScope.SERVICE))
_UNKNOWN = "Null for an unknown node."
_Tags = Annotated[dict[str, list[str]], "The tags by service name."]


@ROUTES.add("GET /v1/catalog/datacenters", OPEN, Annotated[list[str], "Only this cluster's."])
async def list_datacenters(call: Call) -> Reply:
    """List datacenters."""
    return call.json([call.parts.datacenter])


@ROUTES.add("GET /v1/catalog/nodes", PER_ROW, list[Node], *_OF_NODES)
def list_nodes(reading: ReadRequest) -> ReadResult:
    """List nodes."""
    read = read_nodes(reading.state)
    meta = NODE_META.of(reading.query)
    peer = reading.query.peer()
    readable = reading.read_filter.filter(read.rows, can_read.node)
    read, rows = sort_by_distance(reading, read, readable, lambda row: row.name)
    shown = (render_node(row, peer) for row in rows if has_meta(row, meta))
    return read_result(read, [row for row in shown if reading.matches(row)])


@ROUTES.add(
    "GET /v1/catalog/node/{node}",
    PER_ROW,
    Annotated[NodeServices | None, _UNKNOWN],
    SEES_INSTANCES,
    NODE,
    listing(filters.SERVICE, PeerScope.NODE),
)
def node_services(reading: ReadRequest) -> ReadResult:
    """Read a node with its instances by id."""
    state = reading.state
    name = reading.require_name("Missing node name")
    read = case_insensitive.lookup_node(state, name, partial(read_node, state))
    if read.rows is None and _ID_PREFIX.fullmatch(name):
        named = node_by_id(state, name)
        read = read_node(state, named.name) if named else read
        read = state.read(read.rows, *read.keys, WATCH_NODES)
    if read.rows is None:
        return read_result(read, None)
    row, services = read.rows
    if not reading.read_filter.filter([row], can_read.node):
        return read_result(read, None)
    virtual = partial(virtual_address, reading.state)
    peer = reading.query.peer()
    readable = reading.read_filter.filter(services, can_read.service)
    shown = {service.id: render_service(service, virtual(service.connects_to), peer) for service in readable}
    chosen = {key: rendered for key, rendered in shown.items() if reading.matches(rendered)}
    return read_result(read, NodeServices(Node=render_node(row, peer), Services=chosen))


@ROUTES.add(
    "GET /v1/catalog/node-services/{node}",
    PER_ROW,
    Annotated[NodeServiceList | None, _UNKNOWN],
    SEES_INSTANCES,
    NODE,
    filters=filters.SERVICE,
    peer_scope=PeerScope.NODE,
)
def node_service_list(reading: ReadRequest) -> ReadResult:
    """Read a node with a list of its instances."""
    result = node_services(reading)
    found: NodeServices | None = result.body
    if found is None:
        return result
    return replace(
        result, body=NodeServiceList(Node=found["Node"], Services=list(found["Services"].values()))
    )


@ROUTES.add("GET /v1/catalog/services", PER_ROW, _Tags, *_OF_NAMES)
def list_services(reading: ReadRequest) -> ReadResult:
    """List services."""
    meta = NODE_META.of(reading.query)
    read = read_service_names(reading.state)
    names = reading.read_filter.filter(read.rows, can_read.service_name)
    if not meta and reading.matches is match_all:
        return read_result(read, {name: list(read.rows[name]) for name in names})
    tags: dict[str, set[str]] = {}
    for name in names:
        for row in reading.read_filter.filter(read_service_nodes(reading.state, name).rows, can_read.entry):
            if has_meta(row.node, meta) and reading.matches(_render_instance(reading, row)):
                tags.setdefault(name, set()).update(row.service.tags)
    wider = reading.state.read(None, WATCH_SERVICES, WATCH_NODES, *map(watch_service, read.rows))
    return read_result(wider, {name: sorted(service_tags) for name, service_tags in tags.items()})


@ROUTES.add("GET /v1/catalog/service/{service}", PER_ROW, list[CatalogService], *_OF_INSTANCES)
def list_instances(reading: ReadRequest) -> ReadResult:
    """List a service's instances."""
    return _render_instances(reading, read_instances(reading))


@ROUTES.add("GET /v1/catalog/connect/{service}", PER_ROW, list[CatalogService], *_OF_INSTANCES)
def list_connect(reading: ReadRequest) -> ReadResult:
    """List a service's proxies and native instances."""
    return _render_instances(reading, mesh_endpoints(reading))


def _render_instances(reading: ReadRequest, read: Read[tuple[ServiceEntry, ...]]) -> ReadResult:
    chosen = filter_instances(reading.read_filter.filter(read.rows, can_read.entry), reading.query)
    read, rows = sort_by_distance(reading, read, chosen, lambda row: row.node.name)
    shown = (_render_instance(reading, row) for row in rows)
    return read_result(read, [row for row in shown if reading.matches(row)])


def _render_instance(reading: ReadRequest, row: ServiceEntry) -> CatalogService:
    virtual = virtual_address(reading.state, row.service.connects_to)
    return render_catalog_service(row, virtual, reading.query.peer())
