"""Validates a peer's exports before they enter the Raft log.

An export must pass `weft.proxy_rules`, and may describe only the peer's own cluster.
"""

from collections.abc import Collection

from weft.formats.regex import pattern_budget
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.peering.v1.exports_pb2 import ExportedGateways, ExportedService, Instance
from weft.protocol.peers import cluster_sni, qualified
from weft.proxy_rules import values
from weft.proxy_rules.ports import check_port
from weft.proxy_rules.routes import MIRRORS_MAX, check_route, targets_of
from weft.proxy_rules.targets import (
    ENDPOINTS_MAX,
    check_address,
    check_endpoint,
    check_identity,
    check_settings,
)
from weft.proxy_rules.values import Unusable, check_count

from ..catalog import rules
from ..catalog.rules import refuse_unless
from ..catalog.servers import SERVER_SERVICE
from ..catalog.tables.checks import check_from_pb, validate_check
from ..catalog.tables.nodes import node_from_pb, validate_node
from ..catalog.tables.peerings import Peering
from ..catalog.tables.services import service_from_pb, split_instance_key, validate_service
from ..config_entries import checks
from ..config_entries.errors import InvalidEntry
from ..config_entries.routing import ROUTES_MAX
from ..config_entries.sameness import GROUPS_MAX
from ..discovery_chain.chain import TargetRef
from ..errors import InvalidCommand

NOT_EXPORTED = "not_exported"
"""The subset name of the empty target that stands in for unexported targets. No real subset can have it."""

INSTANCES_MAX = 2 * ENDPOINTS_MAX  # doubled, because an application and its proxy are both instances
CHECKS_MAX = 1024  # per instance, including its node's checks
TARGETS_MAX = 256  # per service
GATEWAYS_MAX = 64  # per cluster
ROUTE_NAME_BYTES_MAX = 160  # lower than a proxy's limit, since the import adds the peer's name


def validate_import(service: ExportedService, peering: Peering) -> None:
    """Raises InvalidCommand if no proxy can obey the export, or if it describes another cluster."""
    try:
        with pattern_budget():
            _check_service(service, peering)
            check_ports(service)
    except (InvalidCommand, InvalidEntry, Unusable) as error:
        raise InvalidCommand(
            f"service {service.name[:64]!r} of peer {peering.name} is refused: {error}; correct it there"
        ) from None


def validate_gateways(message: ExportedGateways) -> None:
    """Raises InvalidCommand if a peer's mesh gateway addresses are invalid, repeated or too many."""
    _check_unique("gateway", [(gateway.address, gateway.port) for gateway in message.gateways])
    try:
        check_count("gateways", message.gateways, GATEWAYS_MAX)
        for gateway in message.gateways:
            check_address(gateway)
            rules.check_address("gateway address", gateway.address)
    except Unusable as error:
        raise InvalidCommand(f"gateways: {error}") from None


def imported_key(key: str, peer: str) -> str:
    """Converts a peer's instance key to the key that we use."""
    datacenter, _, rest = key.partition("/")
    return f"{qualified(datacenter, peer)}/{rest}"


def _check_service(export: ExportedService, peering: Peering) -> None:
    _check_service_name(export.name)
    check_count("instances", export.instances, INSTANCES_MAX)
    check_count("targets", export.targets, TARGETS_MAX)
    check_count("routes", export.routes, ROUTES_MAX + 1)
    check_count("sameness groups", export.sameness_groups, GROUPS_MAX)
    _check_unique("instance", [(instance.service.node, instance.service.id) for instance in export.instances])
    _check_unique("target", [exported.target.id for exported in export.targets])
    values.check_protocol(export.protocol)
    for group in export.sameness_groups:
        checks.group_name(group, "sameness group")
    for instance in export.instances:
        _check_instance(instance, export.name, peering)
    named = {export.default_target}
    for exported in export.targets:
        _check_target(exported.target, peering)
        check_identity(exported.target.id, exported.target, exported.endpoints)
        _check_endpoints(exported.endpoints, peering)
        named.update(exported.target.failover)
    has_catch_all = export.routes and not export.routes[-1].HasField("match")
    refuse_unless(has_catch_all, "the last route must be a catch-all")
    for route in export.routes:
        _check_route(route)
        named.update(targets_of(route))
    if missing := named - {exported.target.id for exported in export.targets}:
        raise InvalidCommand(f"target {min(missing)[:64]!r} is referenced but missing")


def check_ports(export: ExportedService) -> None:
    """Validates the named ports in a peer's export, and their routes. Raises InvalidCommand or Unusable."""
    targets = {exported.target.id for exported in export.targets}
    routes = export.port_routes
    check_count("routes", routes, ROUTES_MAX + 1)
    refuse_unless(not (routes and routes[-1].HasField("match")), "the last route must be a catch-all")
    for route in routes:
        _check_route(route)
        refuse_unless(targets.issuperset(targets_of(route)), "a route of a port names a missing target")
    for route in (*routes, *export.routes):
        for name in filter(None, (route.from_port, route.to_port)):
            check_port(pb.AppPort(name=name))
    for exported in export.targets:
        check_count("ports", exported.ports, INSTANCES_MAX)
        for port in exported.ports:
            check_port(port)


def _check_service_name(name: str) -> None:
    rules.check_name("name", name)
    refuse_unless(name != SERVER_SERVICE, "the servers are never exported")


def _check_instance(instance: Instance, name: str, peering: Peering) -> None:
    node = node_from_pb(instance.node)
    row = service_from_pb(instance.service)
    validate_node(node)
    validate_service(row)
    refuse_unless(row.node == node.name, "an instance belongs to another node")
    is_same_datacenter = row.datacenter == node.datacenter == peering.datacenter
    refuse_unless(is_same_datacenter, "an instance belongs to another datacenter")
    service = row.connects_to if row.kind else row.name
    refuse_unless(service == name, "an instance belongs to another service")
    check_count("checks", instance.checks, CHECKS_MAX)
    for check in instance.checks:
        is_own = check.node == node.name and check.service_id in ("", row.id)
        refuse_unless(is_own, "a check belongs to another instance")
        validate_check(check_from_pb(check))


def _check_target(target: pb.Target, peering: Peering) -> None:
    _check_service_name(target.service)
    if target.subset not in ("", NOT_EXPORTED):
        checks.subset_name(target.subset, "subset")
    identity = values.parse_spiffe_id(target.spiffe_id)  # of the service, or of its egress gateway
    claimed = {(target.trust_domain, target.datacenter), (identity.trust_domain, identity.datacenter)}
    refuse_unless(
        claimed == {(peering.trust_domain, peering.datacenter)} and not target.peer,
        f"target {target.id[:64]!r} claims the identity of another cluster",
    )
    refuse_unless(
        target.id == TargetRef(target.service, target.subset, target.datacenter).id,
        f"target {target.id[:64]!r} is not named after its service",
    )
    check_settings(target)


def _check_endpoints(message: pb.Endpoints, peering: Peering) -> None:
    check_count("endpoints", message.endpoints, ENDPOINTS_MAX)
    _check_unique("endpoint", [endpoint.instance_key for endpoint in message.endpoints])
    for endpoint in message.endpoints:
        datacenter, node, service_id = split_instance_key(endpoint.instance_key)
        if not (
            datacenter == peering.datacenter and node and service_id and endpoint.instance_key.isprintable()
        ):
            raise InvalidCommand(f"instance key {endpoint.instance_key[:64]!r} is outside the peer's cluster")
        check_endpoint(endpoint)
        values.check_instance_key(imported_key(endpoint.instance_key, peering.name))
        rules.check_label("service id", endpoint.service_id)
        rules.check_address("endpoint address", endpoint.address)
        if endpoint.sni:
            label, _, cluster = endpoint.sni.partition(".")
            is_own = checks.SUBSET.fullmatch(label) and cluster == cluster_sni(peering.trust_domain)
            refuse_unless(is_own, "the SNI of an endpoint is outside the peer's cluster")


def _check_route(route: pb.Route) -> None:
    rules.check_label("route", route.name)
    values.check_length("a route's name", route.name, ROUTE_NAME_BYTES_MAX)
    check_count("mirrors", route.mirrors, MIRRORS_MAX // 2)  # half the limit; the rest is for our own mirrors
    refuse_unless(not route.match.sources, "a route cannot match on callers")
    check_route(route)


def _check_unique(what: str, keys: Collection[object]) -> None:
    refuse_unless(len(set(keys)) == len(keys), f"one {what} is there twice")
