"""The rights that a caller needs to change a node's registrations (Consul's rules)."""

from ..acl.access import Access
from ..acl.caller import Caller
from ..catalog.tables.checks import Check
from ..catalog.tables.services import API_GATEWAY, INGRESS_GATEWAY, MESH_GATEWAY, Service


def may_write_service(caller: Caller, row: Service) -> None:
    """Raises PermissionDenied. A sidecar acts as its service, so the caller must be able to write both."""
    for name in names_of(row):
        caller.require("service", name, Access.WRITE)
    if row.kind == MESH_GATEWAY:  # a mesh gateway of any name carries calls between clusters
        caller.require("mesh", "", Access.WRITE)
    if row.kind in (API_GATEWAY, INGRESS_GATEWAY):  # it receives the private keys of its certificates
        caller.require("mesh", "", Access.READ)


def may_change_service(caller: Caller, row: Service) -> None:
    """Checks write access to a row that was looked up by its id. Raises PermissionDenied."""
    for name in names_of(row):
        caller.require_found("service", name, Access.WRITE)


def names_of(row: Service) -> tuple[str, ...]:
    """The service's name, and for a sidecar also its destination. Registering needs write access to both."""
    return (row.name, row.proxy.destination_service) if row.proxy and not row.is_gateway else (row.name,)


def may_write_check(caller: Caller, row: Check) -> None:
    """A service check needs service:write, and a node check needs node:write. Raises PermissionDenied."""
    if row.service_id:
        caller.require_found("service", row.service_name, Access.WRITE)
    else:
        caller.require("node", row.node, Access.WRITE)
