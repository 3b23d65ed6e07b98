"""`?near=` sorts rows by the round-trip time from a node, estimated from coordinates."""

from collections.abc import Callable, Iterable

from ...catalog.distance import distance_sort_key
from ...catalog.state import Read
from ...catalog.tables.coordinates import WATCH_COORDINATES
from ..http import can_read
from ..http.handling import ReadRequest
from .common_parameters import NEAR


def sort_by_distance[T, R](
    reading: ReadRequest, read: Read[T], rows: Iterable[R], node_of: Callable[[R], str]
) -> tuple[Read[T], list[R]]:
    """Sorts `rows` by distance from the `?near=` node. Also returns `read`, extended to watch coordinates.
    Does not sort if the caller may not read that node, because the order would reveal its position."""
    near = NEAR.of(reading.query)
    if not near:
        return read, list(rows)
    node = reading.node if near == "_agent" else near
    wider = reading.state.read(read.rows, *read.keys, WATCH_COORDINATES)
    if not can_read.node_name(reading.caller.may, node):
        return wider, list(rows)
    nearness = distance_sort_key(reading.state, node)
    return wider, sorted(rows, key=lambda row: nearness(node_of(row)))
