"""`/v1/coordinate/*`: the network coordinates that clients have reported for nodes."""

from collections.abc import Iterable
from typing import Annotated

from weft.answers import summaries as answers
from weft.answers.summaries import DatacenterCoordinates, NodeCoordinate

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
from ..http import can_read
from ..http.declare import Routes
from ..http.handling import Call, ReadRequest, ReadResult
from ..http.operation import NOT_FOUND, Rights
from ..http.permission import IN_HANDLER, PER_ROW
from ..http.respond import Reply
from .common_parameters import (
    NODE,
    SEES_NODES,
)

UNKNOWN = Coordinate("", vec=(0.0,) * DIMENSIONS, error=1.5, height=1e-5)
"""The coordinate of an unmeasured node: the origin, with Consul's initial error."""

ROUTES = Routes("catalog")
_One = Annotated[list[NodeCoordinate], "A list of one."]


@ROUTES.add("GET /v1/coordinate/datacenters", PER_ROW, list[DatacenterCoordinates], SEES_NODES)
def list_datacenters(reading: ReadRequest) -> ReadResult:
    """List the servers' coordinates."""
    state = reading.state
    servers = [row for row in state[NODES].values() if is_server_node(state, row.name)]
    rows = reading.read_filter.filter(servers, can_read.node)
    shown = _known_coordinates(state, rows)
    body = DatacenterCoordinates(Datacenter=reading.parts.datacenter, AreaID="wan", Coordinates=shown)
    return _read_result(reading, [body] if rows else [])


@ROUTES.add("GET /v1/coordinate/nodes", PER_ROW, list[NodeCoordinate], SEES_NODES)
def list_nodes(reading: ReadRequest) -> ReadResult:
    """List the coordinates that clients have reported."""
    rows = reading.read_filter.filter(reading.state[NODES].values(), can_read.node)
    return _read_result(reading, _known_coordinates(reading.state, rows))


@ROUTES.add(
    "GET /v1/coordinate/node/{node}", IN_HANDLER, _One, Rights("`node:read` on the node"), NODE, NOT_FOUND
)
def get_node(reading: ReadRequest) -> ReadResult:
    """Read a node's coordinate."""
    name = reading.require_name("Missing node name")
    reading.caller.require("node", name, Access.READ)
    is_measured = (name,) in reading.state[COORDINATES]
    answer = _read_result(reading, [_render_node(reading.state, name)] if is_measured else None)
    return answer if is_measured else ReadResult(None, answer.index, answer.keys, missing="")


def _read_result(reading: ReadRequest, body: object) -> ReadResult:
    read = reading.state.read(None, WATCH_COORDINATES, WATCH_NODES)
    return ReadResult(body, read.index, read.keys)


def _known_coordinates(state: State, rows: Iterable[Node]) -> list[NodeCoordinate]:
    """Returns the coordinates of measured nodes only. `consul rtt` would invent a time for the others."""
    return [_render_node(state, row.name) for row in rows if (row.name,) in state[COORDINATES]]


def _render_node(state: State, name: str) -> NodeCoordinate:
    row = state[COORDINATES].get((name,)) or UNKNOWN
    return {"Node": name, "Segment": row.segment, "Coord": render_coord(state, name)}


def render_coord(state: State, name: str) -> answers.Coordinate:
    row = state[COORDINATES].get((name,)) or UNKNOWN
    return {"Adjustment": row.adjustment, "Error": row.error, "Height": row.height, "Vec": list(row.vec)}


@ROUTES.add("PUT /v1/coordinate/update", IN_HANDLER, None, Rights("`node:write` on the node"), NOT_FOUND)
async def update(call: Call, body: NodeCoordinate) -> Reply:
    """Report a node's coordinate."""
    coord = body["Coord"]
    row = Coordinate(
        body["Node"],
        body["Segment"],
        tuple(coord["Vec"]),
        coord["Error"],
        coord["Adjustment"],
        coord["Height"],
    )
    call.caller.require("node", row.node, Access.WRITE)
    await call.parts.writer.propose(lambda stamp: set_coordinate(stamp, row))
    return Reply()
