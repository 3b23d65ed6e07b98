"""Consul's permission rules for direct writes to the catalog."""

from ...acl.access import Access
from ...acl.caller import Caller
from ...catalog.rows import same_content
from ...catalog.state import State
from ...catalog.tables.checks import CHECKS
from ...catalog.tables.members import namesakes
from ...catalog.tables.nodes import NODES, Node
from ...catalog.tables.services import SERVICES
from ...local_services.permission import require_check_write, require_service_change
from ...local_services.validation import is_server_owned
from ...replica.attempts import rely_on


def require_node_write(caller: Caller, state: State, row: Node) -> None:
    """Requires node:write only if the node changes, because every service registration repeats its node."""
    if not same_content(row, state[NODES].get((row.name,))):
        require_node_name(caller, state, row.name)
    else:
        rely_on(NODES, row.name)


def require_node_name(caller: Caller, state: State, name: str) -> None:
    """Requires node:write on the name. A new node also needs it on the nodes that it would hide in DNS."""
    for spelling in name, *namesakes(state, name):
        caller.require("node", spelling, Access.WRITE)


def require_delete(caller: Caller, state: State, node: str, service_id: str, check_id: str) -> None:
    """Requires write access to the check, service or node to delete, or node:write if it does not exist.

    As in Consul, node:write may delete any service or check of the node, because an agent must remove
    services for which it lacks service:write. Deleting a server's own registration also needs operator:write.
    A running server then registers again.
    """
    if is_server_owned(state, node, "" if check_id else service_id, check_id):
        caller.require("operator", "", Access.WRITE)
    if caller.may.allows("node", node, Access.WRITE):
        return
    if check := state[CHECKS].get((node, check_id)) if check_id else None:
        rely_on(CHECKS, node, check_id)
        require_check_write(caller, check)
    elif service := state[SERVICES].get((node, service_id)) if not check_id else None:
        rely_on(SERVICES, node, service_id)
        require_service_change(caller, service)
    else:
        caller.require("node", node, Access.WRITE)
