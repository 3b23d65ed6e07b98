"""`/v1/coordinate/*`: the network coordinates that clients have reported for nodes."""

from collections.abc import Iterable

from weft.answers import Json

from ...acl.access import Access
from ...catalog.servers import is_server_node
from ...catalog.state import State
from ...catalog.tables.coordinates import (
    COORDINATES,
    DIMENSIONS,
    WATCH_COORDINATES,
    Coordinate,
    set_coordinate,
)
from ...catalog.tables.nodes import NODES, WATCH_NODES, Node
from ...local_services.errors import Undecodable
from ...local_services.fields import Fields
from ..http import can_read
from ..http.handling import Call, ReadRequest, ReadResult
from ..http.respond import Reply

UNKNOWN = Coordinate("", vec=(0.0,) * DIMENSIONS, error=1.5, height=1e-5)
"""The coordinate of an unmeasured node: the origin, with Consul's initial error."""


def list_datacenters(reading: ReadRequest) -> ReadResult:
    state = reading.state
    servers = [row for row in state[NODES].values() if is_server_node(state, row.name)]
    rows = reading.read_filter.filter(servers, can_read.node)
    shown = _known_coordinates(state, rows)
    body = {"Datacenter": reading.parts.datacenter, "AreaID": "wan", "Coordinates": shown}
    return _read_result(reading, [body] if rows else [])


def list_nodes(reading: ReadRequest) -> ReadResult:
    rows = reading.read_filter.filter(reading.state[NODES].values(), can_read.node)
    return _read_result(reading, _known_coordinates(reading.state, rows))


def get_node(reading: ReadRequest) -> ReadResult:
    name = reading.require_name("Missing node name")
    reading.caller.require("node", name, Access.READ)
    is_measured = (name,) in reading.state[COORDINATES]
    answer = _read_result(reading, [_render_node(reading.state, name)] if is_measured else None)
    return answer if is_measured else ReadResult(None, answer.index, answer.keys, missing="")


def _read_result(reading: ReadRequest, body: object) -> ReadResult:
    read = reading.state.read(None, WATCH_COORDINATES, WATCH_NODES)
    return ReadResult(body, read.index, read.keys)


def _known_coordinates(state: State, rows: Iterable[Node]) -> list[Json]:
    """Returns the coordinates of measured nodes only. `consul rtt` would invent a time for the others."""
    return [_render_node(state, row.name) for row in rows if (row.name,) in state[COORDINATES]]


def _render_node(state: State, name: str) -> Json:
    row = state[COORDINATES].get((name,)) or UNKNOWN
    return {"Node": name, "Segment": row.segment, "Coord": render_coord(state, name)}


def render_coord(state: State, name: str) -> Json:
    row = state[COORDINATES].get((name,)) or UNKNOWN
    return {"Adjustment": row.adjustment, "Error": row.error, "Height": row.height, "Vec": list(row.vec)}


async def update(call: Call) -> Reply:
    row = call.parse_body(_parse_update)
    call.caller.require("node", row.node, Access.WRITE)
    await call.parts.writer.propose(lambda stamp: set_coordinate(stamp, row))
    return Reply()


def _parse_update(fields: Fields) -> Coordinate:
    node_name = fields.text("Node")
    segment = fields.text("Segment")
    for name in ("Datacenter", "Partition"):
        fields.raw(name)
    coord = fields.child("Coord", _parse_coord)
    vec, (error, adjustment, height) = coord or ((), (0.0, 0.0, 0.0))
    return Coordinate(node_name, segment, vec, error, adjustment, height)


def _parse_coord(fields: Fields) -> tuple[tuple[float, ...], tuple[float, float, float]]:
    vec = fields.raw("Vec")
    if not isinstance(vec, list) or len(vec) > DIMENSIONS:
        raise Undecodable(f"Coord.Vec must be a list of {DIMENSIONS} numbers")
    return tuple(_parse_number(component, "Vec") for component in vec), (
        _parse_number(fields.raw("Error"), "Error"),
        _parse_number(fields.raw("Adjustment"), "Adjustment"),
        _parse_number(fields.raw("Height"), "Height"),
    )


def _parse_number(value: object, name: str) -> float:
    if value is None:
        return 0.0
    if not isinstance(value, int | float) or isinstance(value, bool):
        raise Undecodable(f"Coord.{name} must be a number")
    return float(value)
