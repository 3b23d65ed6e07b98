"""Predicates for `ReadFilter.filter`: whether a token may read a row, by Consul's rules."""

from weft.protocol.peers import split_qualified
from weft.protocol.placeholder_names import is_plaintext_caller, origin_of

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...acl.imports import may_read_imported
from ...catalog.health import ServiceEntry
from ...catalog.tables.checks import Check
from ...catalog.tables.intentions import Intention
from ...catalog.tables.nodes import Node
from ...catalog.tables.services import Service, split_instance_key


def node_name(may: Authorizer, name: str) -> bool:
    return may.allows("node", name, Access.READ)


def service_name(may: Authorizer, name: str) -> bool:
    return may.allows("service", name, Access.READ)


def mesh_service(may: Authorizer, name: str) -> bool:
    """Whether the token may read a local service (`orders`) or a peer's service (`orders@west`). Do not pass
    catalog names, which may contain a literal `@`. A plaintext caller's name shows a node or an address."""
    if is_plaintext_caller(name):
        return node_name(may, origin_of(name))
    return may_read_imported(may, "service") if split_qualified(name)[1] else service_name(may, name)


def imported_entry(may: Authorizer, _row: ServiceEntry) -> bool:
    return may_read_imported(may, "service", "node")


def node(may: Authorizer, row: Node) -> bool:
    return node_name(may, row.name)


def service(may: Authorizer, row: Service) -> bool:
    return service_name(may, row.name)


def entry(may: Authorizer, row: ServiceEntry) -> bool:
    """Whether the token may read both the instance's service and its node, which is shown with it."""
    return node_name(may, row.node.name) and service_name(may, row.service.name)


def instance_key(may: Authorizer, key: str) -> bool:
    """Whether the token may see an instance key. That needs node:read, as the key reveals the node's name."""
    cluster, name, _ = split_instance_key(key)
    return may_read_imported(may, "node") if split_qualified(cluster)[1] else node_name(may, name)


def check(may: Authorizer, row: Check) -> bool:
    return node_name(may, row.node) and (not row.service_id or service_name(may, row.service_name))


def intention(may: Authorizer, row: Intention) -> bool:
    ends = (row.destination,) if row.source_peer or row.source_group else (row.destination, row.source)
    return any(may.allows_intention(name, Access.READ) for name in ends)
