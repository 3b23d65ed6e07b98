"""`/v1/internal/ui/*`: summaries of the catalog. Each counts only what the token may read."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from weft.answers import Json, omit_empty
from weft.answers.catalog import NodeInfo, Summary
from weft.answers.summaries import CatalogOverview, HealthCounts, ServiceSummary

from ...catalog import case_insensitive
from ...catalog.health import ServiceEntry, with_sidecar_checks
from ...catalog.render import render_catalog_check, render_health_entry, render_node, render_service
from ...catalog.state import WatchKey
from ...catalog.tables.checks import CHECKS, CRITICAL, PASSING, WARNING, Check, checks_of, worst_status
from ...catalog.tables.nodes import NODES, WATCH_NODES, Node, watch_node
from ...catalog.tables.services import CONNECT_PROXY, GATEWAY_KINDS, SERVICES, TERMINATING_GATEWAY, read_node
from ...catalog.tables.virtual_addresses import virtual_address
from ...filter.rows import HEALTH_ENTRY, NODE_INFO
from ..catalog.common_parameters import (
    NODE,
    SEES_INSTANCES,
)
from ..connect import gateways
from ..http import can_read
from ..http.declare import Routes
from ..http.handling import ReadRequest, ReadResult, match_all, read_result
from ..http.operation import INTERNAL, NOT_FOUND
from ..http.permission import OPERATOR_READ, PER_ROW

ROUTES = Routes("catalog")


class _Readable(NamedTuple):
    """One node, with those of its instances and checks that the token may read."""

    node: Node
    entries: list[ServiceEntry]
    checks: list[Check]

    @property
    def instance_statuses(self) -> dict[str, str]:
        """By service id. An instance is no better than its sidecar."""
        return {entry.service.id: entry.status for entry in with_sidecar_checks(self.entries, self.entries)}

    @property
    def status(self) -> str:
        return worst_status(tuple(check for check in self.checks if not check.service_id))


@ROUTES.add(
    "GET /v1/internal/ui/nodes", PER_ROW, list[NodeInfo], SEES_INSTANCES, is_cached=True, filters=NODE_INFO
)
def list_nodes(reading: ReadRequest) -> ReadResult:
    """List nodes with their instances and checks."""
    shown = (_render_node(reading, rows) for rows in _readable_nodes(reading))
    return _read_result(reading, [node for node in shown if reading.matches(node)])


@ROUTES.add(
    "GET /v1/internal/ui/node/{node}", PER_ROW, NodeInfo, SEES_INSTANCES, NODE, NOT_FOUND, is_cached=True
)
def get_node(reading: ReadRequest) -> ReadResult:
    """Read a node with its instances and checks."""
    name = reading.require_name("Missing node name")
    read = case_insensitive.lookup_node(reading.state, name, partial(read_node, reading.state))
    if read.rows is None or not reading.read_filter.filter([read.rows[0]], can_read.node):
        return ReadResult(None, read.index, read.keys, missing="")
    return read_result(read, _render_node(reading, _filter_node(reading, read.rows[0])))


@ROUTES.add(
    "GET /v1/internal/ui/node-summaries", PER_ROW, list[Json], SEES_INSTANCES, INTERNAL, is_cached=True
)
def node_summaries(reading: ReadRequest) -> ReadResult:
    """List nodes in short."""
    shown = [
        {
            "Node": rows.node.name,
            "Address": rows.node.address,
            "Status": rows.status,
            "Instances": _count_statuses(rows.instance_statuses.values()),
        }
        for rows in _readable_nodes(reading)
    ]
    return _read_result(reading, shown)


@ROUTES.add(
    "GET /v1/internal/ui/services",
    PER_ROW,
    list[ServiceSummary],
    SEES_INSTANCES,
    is_cached=True,
    filters=HEALTH_ENTRY,
)
def list_services(reading: ReadRequest) -> ReadResult:
    """Summarise each service."""
    instances: dict[str, list[ServiceEntry]] = defaultdict(list)
    proxies: dict[str, list[ServiceEntry]] = defaultdict(list)
    for entry in (entry for rows in _readable_nodes(reading) for entry in rows.entries):
        if reading.matches is match_all or reading.matches(render_health_entry(entry, reading.state)):
            instances[entry.service.name].append(entry)
            if entry.service.kind == CONNECT_PROXY:
                proxies[entry.service.connects_to].append(entry)
    kinds = {name: entries[0].service.kind for name, entries in instances.items()}
    links = {
        name: gateways.list_services(replace(reading, name=name))
        for name in kinds
        if kinds[name] in GATEWAY_KINDS
    }
    behind_gateway = {
        row["Service"]["Name"]
        for link in links.values()
        for row in link.body
        if row["GatewayKind"] == TERMINATING_GATEWAY
    }
    shown = []
    for name, entries in sorted(instances.items()):
        checks = _distinct_checks(entries + proxies[name])
        summary: ServiceSummary = {
            "Kind": kinds[name],
            **service_summary(name, reading.parts.datacenter, entries, checks, has_proxy=bool(proxies[name])),
            "GatewayConfig": {"AssociatedServiceCount": len(links[name].body)} if name in links else {},
            "ConnectedWithGateway": name in behind_gateway,
        }
        shown.append(omit_empty(summary, "Kind"))
    return _read_result(reading, shown, *(key for link in links.values() for key in link.keys))


@ROUTES.add(
    "GET /v1/internal/ui/catalog-overview", OPERATOR_READ, CatalogOverview, SEES_INSTANCES, is_cached=True
)
def overview(reading: ReadRequest) -> ReadResult:
    """Count the catalog by health."""
    catalog = _readable_nodes(reading)
    shown: CatalogOverview = {
        "Nodes": [_count_statuses(rows.status for rows in catalog)] if catalog else [],
        "Services": _counts_by_name(
            (row.service.name, row.status) for rows in catalog for row in rows.entries
        ),
        "Checks": _counts_by_name((row.name, row.status) for rows in catalog for row in rows.checks),
    }
    return _read_result(reading, shown)


def service_summary(
    name: str, datacenter: str, entries: Sequence[ServiceEntry], checks: Iterable[Check], *, has_proxy: bool
) -> Summary:
    statuses = Counter(check.status for check in checks)
    return {
        "Name": name,
        "Datacenter": datacenter,
        "Tags": sorted({tag for entry in entries for tag in entry.service.tags}),
        "Nodes": sorted({entry.node.name for entry in entries}),
        "ExternalSources": sorted(
            {entry.service.meta.get("external-source", "") for entry in entries} - {""}
        ),
        "InstanceCount": len(entries),
        "ChecksPassing": statuses[PASSING],
        "ChecksWarning": statuses[WARNING],
        "ChecksCritical": statuses[CRITICAL],
        "ConnectNative": any(entry.service.connect_native for entry in entries),
        "ConnectedWithProxy": has_proxy,
    }


def _readable_nodes(reading: ReadRequest) -> list[_Readable]:
    rows = reading.read_filter.filter(reading.state[NODES].values(), can_read.node)
    return [_filter_node(reading, row) for row in rows]


def _filter_node(reading: ReadRequest, row: Node) -> _Readable:
    state = reading.state
    keep = reading.read_filter.filter
    instances = keep(state[SERVICES].prefix((row.name,)), can_read.service)
    entries = [ServiceEntry(row, instance, checks_of(state, instance)) for instance in instances]
    return _Readable(row, entries, keep(state[CHECKS].prefix((row.name,)), can_read.check))


def _read_result(reading: ReadRequest, body: object, *keys: WatchKey) -> ReadResult:
    """Returns an answer that watches every node. A node's watch key also covers its instances and checks."""
    each_node = (watch_node(row.name) for row in reading.state[NODES].values())
    return read_result(reading.state.read(None, WATCH_NODES, *each_node, *keys), body)


def _render_node(reading: ReadRequest, rows: _Readable) -> NodeInfo:
    state = reading.state
    instances = (entry.service for entry in rows.entries)
    return {
        **render_node(rows.node),
        "Services": [
            render_service(instance, virtual_address(state, instance.connects_to)) for instance in instances
        ],
        "Checks": [render_catalog_check(check, state) for check in rows.checks],
        "ServiceStatuses": rows.instance_statuses,
    }


def _distinct_checks(entries: Iterable[ServiceEntry]) -> Iterable[Check]:
    """Returns the instances' checks without duplicates. Instances on one node share that node's checks."""
    return {(check.node, check.id): check for entry in entries for check in entry.checks}.values()


def _count_statuses(statuses: Iterable[str]) -> HealthCounts:
    counts = Counter(statuses)
    total = counts.total()
    passing = counts[PASSING]
    warning = counts[WARNING]
    return {"Total": total, "Passing": passing, "Warning": warning, "Critical": total - passing - warning}


def _counts_by_name(pairs: Iterable[tuple[str, str]]) -> list[HealthCounts]:
    statuses = defaultdict(list)
    for name, status in pairs:
        statuses[name].append(status)
    return [{"Name": name, **_count_statuses(group)} for name, group in sorted(statuses.items())]
