"""Network coordinates of nodes."""

import math
from dataclasses import dataclass

from weft.pb.catalog.v1 import event_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ...errors import NotFound
from .. import limits, rules
from ..columns import Layout
from ..command import Stamp, handles, new_command, validates
from ..draft import Draft, on_delete, on_put
from ..rules import refuse_unless
from ..state import WatchKey
from ..table import Table
from .nodes import NODES, Node

DIMENSIONS = 8
_FIELDS = ("node", "segment", "error", "adjustment", "height")


@dataclass(frozen=True, slots=True)
class Coordinate:
    """A node's position. Distances between positions estimate round-trip times in seconds."""

    node: str
    segment: str = ""
    vec: tuple[float, ...] = ()
    error: float = 0.0
    adjustment: float = 0.0
    height: float = 0.0


COORDINATES = Table(Layout("coordinate", Coordinate, unshared=("node", "vec")), place=11, key=("node",))
WATCH_COORDINATES: WatchKey = ("coordinates",)  # a node's deletion does not touch this key


def set_coordinate(stamp: Stamp, row: Coordinate) -> Command:
    """Builds the command that stores a node's coordinate. It fails with NotFound for an unknown node."""
    command = new_command(stamp)
    fields = {name: getattr(row, name) for name in _FIELDS}
    command.set_coordinate.coordinate.CopyFrom(event_pb2.Coordinate(vec=row.vec, **fields))
    return command


@validates("set_coordinate")
def _validate_coordinate(command: event_pb2.SetCoordinate) -> None:
    row = command.coordinate
    rules.check_length("Segment", row.segment, limits.NAME_CHARS_MAX)
    refuse_unless(not row.segment, "Segment: there is only the one without a name")
    refuse_unless(
        len(row.vec) == DIMENSIONS
        and all(map(math.isfinite, (*row.vec, row.error, row.adjustment, row.height))),
        f"Coord: invalid coordinate; use {DIMENSIONS} finite numbers in Vec",
    )


@handles("set_coordinate")
def _apply_set_coordinate(draft: Draft, command: event_pb2.SetCoordinate) -> str:
    message = command.coordinate
    row = Coordinate(vec=tuple(message.vec), **{name: getattr(message, name) for name in _FIELDS})
    if (row.node,) not in draft.state[NODES]:
        raise NotFound(f"Node {row.node[:64]!r} does not exist")
    draft.put(COORDINATES, row)
    return ""


@on_put(COORDINATES)
def _notify_watchers(draft: Draft, old: Coordinate | None, row: Coordinate) -> None:
    draft.touched.add(WATCH_COORDINATES)


@on_delete(NODES)
def _delete_with_node(draft: Draft, node: Node) -> None:
    draft.delete_key(COORDINATES, node.name)
