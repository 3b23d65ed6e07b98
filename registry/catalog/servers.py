"""The servers' own rows: each server registers itself as an instance of the service `consul`."""

from .state import State
from .tables.nodes import NODES
from .tables.services import SERVICES, SERVICES_BY_NAME, Service

SERVER_SERVICE = "consul"  # servers list themselves under Consul's name, which clients look for
ID_META = "server_id"
COMMAND_VERSION_META = "command_level"
PEERING_META = "peering_port"
GRPC_META = "grpc_tls_port"


def server_rows(state: State) -> list[Service]:
    """Returns the `consul` instances that servers wrote, sorted by node.

    Skips those written by users, which version 0.1.0 allowed. A user's instance has a different service id,
    or no server id, or a server id that is really the id of another node.
    """
    rows = state[SERVICES_BY_NAME].prefix((SERVER_SERVICE,))
    claims = [
        (row, is_on_own_node(state, row)) for row in rows if row.id == SERVER_SERVICE and ID_META in row.meta
    ]
    proven = {row.meta[ID_META] for row, is_own in claims if is_own}
    return [row for row, is_own in claims if is_own or row.meta[ID_META] not in proven]


def is_on_own_node(state: State, row: Service) -> bool:
    """Whether the instance's server id is its node's id. True for a server, except perhaps in `weft dev`."""
    node = state[NODES].get((row.node,))
    return node is not None and node.id == row.meta.get(ID_META)


def is_server_node(state: State, node: str) -> bool:
    row = state[SERVICES].get((node, SERVER_SERVICE))
    return row is not None and row in server_rows(state)


def versions_by_server(state: State) -> dict[str, int]:
    """Returns the COMMAND_VERSION that each server has registered, by its id. It is 0 if there is none."""
    return {row.meta[ID_META]: _number(row.meta.get(COMMAND_VERSION_META, "")) for row in server_rows(state)}


def _number(text: str) -> int:
    return int(text) if text.isascii() and text.isdigit() and len(text) < 10 else 0
