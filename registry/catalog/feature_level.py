"""Which commands every server of the cluster can apply: what decides when a new kind is proposed (trap 21).

Each server writes the newest level that it knows into its own entry of the service `consul`. The entries are
in the log, so leaders decide by the same rows: a command that came with a newer level is refused until the
last server has been upgraded, and no server meets one that would halt it.
"""

from collections.abc import Collection, Iterable

from weft.pb.catalog.v1.command_pb2 import Command

from ..errors import InvalidCommand, NotReady
from .state import State
from .tables.nodes import NODES
from .tables.services import SERVICES, SERVICES_BY_NAME, Service

SERVER_SERVICE = "consul"  # servers list themselves under Consul's name, which clients look for
ID_META, LEVEL_META, PEERING_META = "server_id", "command_level", "peering_port"

FIRST_LEVEL = 3
"""What a server knows that says nothing: the level of the first version that ran as a cluster."""


def server_rows(state: State) -> list[Service]:
    """The entries that servers wrote, by node.

    Version 0.1.0 let users write rows of this name too (trap 45). Such a row has another id or no server id,
    or it copies the server id of a server's own node.
    """
    rows = state[SERVICES_BY_NAME].prefix((SERVER_SERVICE,))
    claims = [
        (row, is_on_own_node(state, row)) for row in rows if row.id == SERVER_SERVICE and ID_META in row.meta
    ]
    proven = {row.meta[ID_META] for row, is_own in claims if is_own}
    return [row for row, is_own in claims if is_own or row.meta[ID_META] not in proven]


def is_on_own_node(state: State, row: Service) -> bool:
    """A member of a cluster gives its node its server id. `weft dev` may give it another."""
    node = state[NODES].get((row.node,))
    return node is not None and node.id == row.meta.get(ID_META)


def is_server_node(state: State, node: str) -> bool:
    row = state[SERVICES].get((node, SERVER_SERVICE))
    return row is not None and row in server_rows(state)


def feature_level(state: State, server_ids: Iterable[str]) -> int:
    """The newest level that all of these servers know."""
    known = {row.meta[ID_META]: row.meta.get(LEVEL_META, "") for row in server_rows(state)}
    return min((_level(known.get(server_id, "")) for server_id in server_ids), default=FIRST_LEVEL)


def all_servers_know(state: State, level: int) -> bool:
    """Whether what came with a level may be written: for fields that can be left out until then."""
    return all(_level(row.meta.get(LEVEL_META, "")) >= level for row in server_rows(state))


def refuse_too_new(state: State, server_ids: Collection[str], command: Command) -> None:
    """Raises InvalidCommand when one of the servers could not apply the command, and NotReady while one that
    has only just joined has not said what it knows."""
    if command.version <= FIRST_LEVEL:
        return
    level = feature_level(state, server_ids)
    if command.version <= level:
        return
    if not set(server_ids) <= {row.meta[ID_META] for row in server_rows(state)}:
        raise NotReady("a server has joined and not said yet which commands it knows; retry later")
    raise InvalidCommand(
        f"this needs level {command.version} of every server, but one of them knows level {level}: "
        "upgrade all servers, then retry"
    )


def _level(text: str) -> int:
    return int(text) if text.isascii() and text.isdigit() and len(text) < 10 else FIRST_LEVEL
