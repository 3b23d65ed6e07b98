"""`/v1/coordinate/*`: the network coordinates that clients have reported for nodes."""

from collections.abc import Iterable

from ...acl.access import Access
from ...catalog.feature_level import is_server_node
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
from ...local_services.fields import Fields, decode_object, read_whole
from ..http import read_rights
from ..http.handling import Answer, Call, ReadRequest
from ..http.respond import Reply
from ..http.views import Json

UNKNOWN = Coordinate("", vec=(0.0,) * DIMENSIONS, error=1.5, height=1e-5)
"""The coordinate of an unmeasured node: the origin, with Consul's initial error."""


def datacenters(reading: ReadRequest) -> Answer:
    state = reading.state
    servers = [row for row in state[NODES].values() if is_server_node(state, row.name)]
    rows = reading.read_filter.keep(servers, read_rights.node)
    shown = _measured(state, rows)
    body = {"Datacenter": reading.parts.datacenter, "AreaID": "wan", "Coordinates": shown}
    return _answer(reading, [body] if rows else [])


def nodes(reading: ReadRequest) -> Answer:
    rows = reading.read_filter.keep(reading.state[NODES].values(), read_rights.node)
    return _answer(reading, _measured(reading.state, rows))


def node(reading: ReadRequest) -> Answer:
    name = reading.needed("Missing node name")
    reading.caller.require("node", name, Access.READ)
    is_measured = (name,) in reading.state[COORDINATES]
    answer = _answer(reading, [_shown(reading.state, name)] if is_measured else None)
    return answer if is_measured else Answer(None, answer.index, answer.keys, missing="")


def _answer(reading: ReadRequest, body: object) -> Answer:
    read = reading.state.read(None, WATCH_COORDINATES, WATCH_NODES)
    return Answer(body, read.index, read.keys)


def _measured(state: State, rows: Iterable[Node]) -> list[Json]:
    """Returns the coordinates of measured nodes only. `consul rtt` would invent a time for the others."""
    return [_shown(state, row.name) for row in rows if (row.name,) in state[COORDINATES]]


def _shown(state: State, name: str) -> Json:
    row = state[COORDINATES].get((name,)) or UNKNOWN
    return {"Node": name, "Segment": row.segment, "Coord": coord_of(state, name)}


def coord_of(state: State, name: str) -> Json:
    row = state[COORDINATES].get((name,)) or UNKNOWN
    return {"Adjustment": row.adjustment, "Error": row.error, "Height": row.height, "Vec": list(row.vec)}


async def update(call: Call) -> Reply:
    row = read_whole(decode_object(call.body), "", _coordinate)
    call.caller.require("node", row.node, Access.WRITE)
    await call.parts.writer.propose(lambda stamp: set_coordinate(stamp, row))
    return Reply()


def _coordinate(fields: Fields) -> Coordinate:
    node_name, segment = fields.text("Node"), fields.text("Segment")
    for name in ("Datacenter", "Partition"):
        fields.raw(name)
    coord = fields.child("Coord", _coord)
    vec, (error, adjustment, height) = coord or ((), (0.0, 0.0, 0.0))
    return Coordinate(node_name, segment, vec, error, adjustment, height)


def _coord(fields: Fields) -> tuple[tuple[float, ...], tuple[float, float, float]]:
    vec = fields.raw("Vec")
    if not isinstance(vec, list) or len(vec) > DIMENSIONS:
        raise Undecodable(f"Coord.Vec must be a list of {DIMENSIONS} numbers")
    return tuple(_number(each, "Vec") for each in vec), (
        _number(fields.raw("Error"), "Error"),
        _number(fields.raw("Adjustment"), "Adjustment"),
        _number(fields.raw("Height"), "Height"),
    )


def _number(value: object, name: str) -> float:
    if value is None:
        return 0.0
    if not isinstance(value, int | float) or isinstance(value, bool):
        raise Undecodable(f"Coord.{name} must be a number")
    return float(value)
