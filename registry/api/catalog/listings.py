"""`/v1/catalog/*`: nodes, services and instances, without their health."""

import re
from dataclasses import replace
from functools import partial

from ...catalog import any_case
from ...catalog.health import ServiceEntry, read_service_nodes
from ...catalog.state import Read
from ...catalog.tables.nodes import WATCH_NODES, node_by_id, read_nodes
from ...catalog.tables.services import WATCH_SERVICES, read_node, read_service_names, watch_service
from ...catalog.tables.virtual_addresses import virtual_address
from ..http import read_rights
from ..http.handling import Answer, Call, ReadRequest, answer, keeps_all
from ..http.respond import Reply
from ..http.views import Json, catalog_service, health_service, node
from .health import has_meta, instances, mesh_endpoints, selected
from .near import in_order

_ID_PREFIX = re.compile(r"[0-9A-Fa-f-]{2,36}")  # Consul takes as few as two digits


async def datacenters(call: Call) -> Reply:
    return call.json([call.parts.datacenter])


def nodes(reading: ReadRequest) -> Answer:
    found = read_nodes(reading.state)
    meta, peer = reading.query.node_meta(), reading.query.peer()
    readable = reading.read_filter.keep(found.rows, read_rights.node)
    found, rows = in_order(reading, found, readable, lambda row: row.name)
    shown = (node(row, peer) for row in rows if has_meta(row, meta))
    return answer(found, [row for row in shown if reading.keeps(row)])


def node_services(reading: ReadRequest) -> Answer:
    """Returns a node with its services by id, or null for an unknown node. The node's id finds it too."""
    state, name = reading.state, reading.needed("Missing node name")
    found = any_case.of_node(state, name, partial(read_node, state))
    if found.rows is None and _ID_PREFIX.fullmatch(name):
        named = node_by_id(state, name)
        found = read_node(state, named.name) if named else found
        found = state.read(found.rows, *found.keys, WATCH_NODES)
    if found.rows is None:
        return answer(found, None)
    row, services = found.rows
    if not reading.read_filter.keep([row], read_rights.node):
        return answer(found, None)
    virtual, peer = partial(virtual_address, reading.state), reading.query.peer()
    kept = reading.read_filter.keep(services, read_rights.service)
    shown = {each.id: health_service(each, virtual(each.connects_to), peer) for each in kept}
    chosen = {key: each for key, each in shown.items() if reading.keeps(each)}
    return answer(found, {"Node": node(row, peer), "Services": chosen})


def node_service_list(reading: ReadRequest) -> Answer:
    """Returns a node with a list of its services, or null for an unknown node."""
    found = node_services(reading)
    if found.body is None:
        return found
    return replace(found, body={**found.body, "Services": list(found.body["Services"].values())})


def services(reading: ReadRequest) -> Answer:
    """Lists service names with the union of their tags."""
    meta = reading.query.node_meta()
    found = read_service_names(reading.state)
    names = reading.read_filter.keep(found.rows, read_rights.service_name)
    if not meta and reading.keeps is keeps_all:
        return answer(found, {name: list(found.rows[name]) for name in names})
    tags: dict[str, set[str]] = {}
    for name in names:
        for row in reading.read_filter.keep(read_service_nodes(reading.state, name).rows, read_rights.entry):
            if has_meta(row.node, meta) and reading.keeps(_shown(reading, row)):
                tags.setdefault(name, set()).update(row.service.tags)
    wider = reading.state.read(None, WATCH_SERVICES, WATCH_NODES, *map(watch_service, found.rows))
    return answer(wider, {name: sorted(found) for name, found in tags.items()})


def service(reading: ReadRequest) -> Answer:
    return _rows(reading, instances(reading))


def connect(reading: ReadRequest) -> Answer:
    return _rows(reading, mesh_endpoints(reading))


def _rows(reading: ReadRequest, found: Read[tuple[ServiceEntry, ...]]) -> Answer:
    chosen = selected(reading.read_filter.keep(found.rows, read_rights.entry), reading.query)
    found, rows = in_order(reading, found, chosen, lambda row: row.node.name)
    shown = (_shown(reading, row) for row in rows)
    return answer(found, [row for row in shown if reading.keeps(row)])


def _shown(reading: ReadRequest, row: ServiceEntry) -> Json:
    return catalog_service(row, virtual_address(reading.state, row.service.connects_to), reading.query.peer())
