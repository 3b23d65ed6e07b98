"""Refuses reserved or invalid registrations, whether by agent, catalog, transaction or file. Sans-IO.

Servers read each other's version, membership and addresses from their own catalog registrations, so
only servers may write those. Only new registrations are checked, so stored ones still load.
"""

from collections.abc import Iterable

from ..catalog.rows import same_content
from ..catalog.servers import SERVER_SERVICE, is_server_node
from ..catalog.state import State
from ..catalog.tables.checks import (
    NODE_ALIVE_ID,
    NODE_MAINTENANCE,
    SERVICE_MAINTENANCE,
    Check,
    is_maintenance,
)
from ..catalog.tables.members import namesakes
from ..catalog.tables.nodes import NODES, Node
from ..catalog.tables.services import SERVICES, Service
from ..mesh.validation import check_instance
from .errors import InvalidDefinition
from .ineffective import refuse_ineffective


def check_service(row: Service, node_address: str) -> None:
    """Validates a service registration, and refuses the id and name that are reserved for servers.

    Raises InvalidDefinition, InvalidCommand.
    """
    for what, value in (("ID", row.id), ("name", row.name)):
        if value == SERVER_SERVICE:
            raise InvalidDefinition(f'Invalid service {what} "{value}": reserved for servers; use another')
    check_instance(row, node_address)


def check_rows(
    state: State,
    node_address: str,
    services: Iterable[Service],
    checks: Iterable[Check],
    *,
    is_new: bool = True,
) -> None:
    """Validates services and checks, and raises as `check_service` does. Skips an unchanged service, because
    agents resend theirs. The servers' own service is refused even if unchanged.

    Unless a registration `is_new`, its node has accepted it before, and it may serve. It then keeps its
    settings without effect, even if `state` has lost it.
    """
    for service in services:
        stored = state[SERVICES].get((service.node, service.id))
        if service.name == SERVER_SERVICE or not same_content(service, stored):
            check_service(service, node_address)
        if is_new:
            refuse_ineffective(service, stored)
    for check in checks:
        own_id = SERVICE_MAINTENANCE + check.service_id if check.service_id else NODE_MAINTENANCE
        if is_maintenance(check) and check.id != own_id:
            raise InvalidDefinition(
                f'Invalid check "{check.id[:64]}": the id is reserved for maintenance; use another id'
            )
        if is_server_owned(state, check.node, check.service_id, check.id):
            raise InvalidDefinition(
                f'Invalid check "{check.id[:64]}": only servers may set a server\'s health'
            )


def check_node(state: State, row: Node) -> None:
    """Raises InvalidDefinition if the registration would change a server's node, or hide it in DNS."""
    if is_server_node(state, row.name) and not same_content(row, state[NODES].get((row.name,))):
        raise InvalidDefinition(
            f'Invalid node "{row.name}": it is a server; change it with that server\'s flags'
        )
    for other in namesakes(state, row.name):
        if is_server_node(state, other):
            raise InvalidDefinition(f'Invalid node "{row.name}": DNS takes it for the server {other}')


def is_server_owned(state: State, node: str, service_id: str, check_id: str) -> bool:
    is_named = service_id == SERVER_SERVICE or check_id == NODE_ALIVE_ID or not (service_id or check_id)
    return is_named and is_server_node(state, node)
