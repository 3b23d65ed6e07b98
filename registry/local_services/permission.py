"""The rights that a caller needs to change a node's registrations (Consul's rules, or a machine's right)."""

from ..acl.access import Access
from ..acl.caller import Caller
from ..catalog.tables.checks import Check
from ..catalog.tables.services import API_GATEWAY, INGRESS_GATEWAY, MESH_GATEWAY, Service


def require_service_write(caller: Caller, row: Service) -> None:
    """Checks that the caller may register the service. A sidecar acts for its destination service, so it
    needs write access to that service too. Raises PermissionDenied."""
    if may_run(caller, row):
        return
    for name in acl_names(row):
        caller.require("service", name, Access.WRITE)
    if row.kind == MESH_GATEWAY:  # whatever its name, a mesh gateway carries calls between clusters
        caller.require("mesh", "", Access.WRITE)
    if row.kind in (API_GATEWAY, INGRESS_GATEWAY):  # these gateways receive their certificates' private keys
        caller.require("mesh", "", Access.READ)


def require_service_change(caller: Caller, row: Service) -> None:
    """Checks write access to a stored service that the caller named by id. Raises PermissionDenied."""
    if not may_run(caller, row):
        for name in acl_names(row):
            caller.require_hiding_name("service", name, Access.WRITE)


def require_identity(caller: Caller, row: Service) -> None:
    """Checks that the caller may act as the service behind this instance. Raises PermissionDenied."""
    if not may_run(caller, row):
        caller.require_hiding_name("service", row.connects_to or row.name, Access.WRITE)


def may_run(caller: Caller, row: Service) -> bool:
    return caller.runs is not None and caller.runs.allows(row.node, row.id, row.entry)


def acl_names(row: Service) -> tuple[str, ...]:
    """The service's name, and for a sidecar also its destination. Registering needs write access to both."""
    return (row.name, row.proxy.destination_service) if row.proxy and not row.is_gateway else (row.name,)


def require_check_write(caller: Caller, row: Check) -> None:
    """A service check needs service:write, and a node check needs node:write. Raises PermissionDenied."""
    if row.service_id:
        require_health_write(caller, row.node, row.service_id, row.service_name)
    else:
        caller.require("node", row.node, Access.WRITE)


def require_health_write(caller: Caller, node: str, service_id: str, service_name: str) -> None:
    if not (caller.runs and caller.runs.allows_check(node, service_id, service_name)):
        caller.require_hiding_name("service", service_name, Access.WRITE)
