"""Nodes: the machines that services run on. `cross_table/registrations.py` has their commands."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from weft.pb.catalog.v1 import state_pb2

from ...errors import InvalidCommand
from .. import interning, limits, rules
from ..columns import Layout
from ..draft import Draft
from ..rows import NO_INDEXES, Indexes, indexes_to_pb, same_content
from ..rules import refuse_unless
from ..state import Read, State, WatchKey
from ..table import Table, Watch

_WIDE_NODE = re.compile(rf"(?!\.{{1,2}}$)[!-.0-~]{{1,{limits.NAME_CHARS_MAX}}}")


@dataclass(frozen=True, slots=True)
class Node:
    name: str
    address: str
    datacenter: str
    id: str = ""
    tagged_addresses: Mapping[str, str] = field(default_factory=dict)
    meta: Mapping[str, str] = field(default_factory=dict)
    indexes: Indexes = NO_INDEXES


NODES: Table[Node] = Table(
    Layout("node", Node), place=1, key=("name",), watches=lambda row: (WATCH_NODES, watch_node(row.name))
)
NODES_BY_ID = NODES.index("id", "name", where="id")

WATCH_NODES: WatchKey = ("nodes",)  # watches all nodes, but not their services or checks
watch_node: Watch = Watch("node", NODES)  # watches one node with its services and checks


def read_nodes(state: State) -> Read[tuple[Node, ...]]:
    return state.read(tuple(state[NODES].values()), WATCH_NODES)


def node_by_id(state: State, text: str) -> Node | None:
    """Finds a node by its id or by a unique prefix of the id. If nodes share an id, the newest wins."""
    prefix = text.lower()
    newest = None
    for (node_id, _), row in state[NODES_BY_ID].items((prefix,)):
        if not node_id.startswith(prefix):
            break
        if newest and newest.id != node_id:
            return None
        newest = row if newest is None or row.indexes.create > newest.indexes.create else newest
    return newest


def put_node(draft: Draft, row: Node) -> None:
    """Stores a valid node if it has changed. Most registrations repeat an unchanged node."""
    old = draft.state[NODES].get((row.name,))
    cluster = draft.state.cluster
    has_changed = not same_content(row, old)
    if has_changed:
        refuse_unless(row.address or old is None, "Address: missing; give the node's address")
    if cluster and row.datacenter != cluster.datacenter:
        raise InvalidCommand(f"Datacenter {row.datacenter!r}: this cluster is {cluster.datacenter!r}")
    if has_changed:
        draft.put(NODES, row)


# Validation


def validate_node(row: Node) -> None:
    validate_node_name(row.name)
    rules.check_name("Datacenter", row.datacenter)
    rules.check_address("Address", row.address)
    if row.id:
        rules.check_uuid("Node ID", row.id)
    rules.check_tagged_addresses({key: (value, 0) for key, value in row.tagged_addresses.items()})
    rules.check_meta("NodeMeta", row.meta, has_any_keys=True)


def validate_node_name(value: str) -> None:
    """Allows any printable ASCII except "/" and space, because the name of a node without an agent appears in
    no certificate."""
    if not _WIDE_NODE.fullmatch(value):
        rules.check_name("Node", value)


# Protobuf


def node_to_pb(row: Node) -> state_pb2.Node:
    return state_pb2.Node(
        name=row.name,
        id=row.id,
        address=row.address,
        datacenter=row.datacenter,
        tagged_addresses=row.tagged_addresses,
        meta=row.meta,
        indexes=indexes_to_pb(row.indexes),
    )


def node_from_pb(row: state_pb2.Node) -> Node:
    return Node(
        name=interning.intern_str(row.name),
        address=row.address,
        datacenter=interning.intern_str(row.datacenter),
        id=row.id,
        tagged_addresses=interning.intern_map(row.tagged_addresses),
        meta=interning.intern_map(row.meta),
        indexes=interning.indexes(row.indexes.create, row.indexes.modify),
    )
