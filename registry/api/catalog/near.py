"""`?near=`: rows in the order of round-trip times from a node, as far as coordinates are known."""

from collections.abc import Callable, Iterable
from typing import TypeVar

from ...catalog.distance import nearness_to
from ...catalog.state import Read
from ...catalog.tables.coordinates import WATCH_COORDINATES
from ..http import read_rights
from ..http.handling import ReadRequest

T = TypeVar("T")
R = TypeVar("R")


def in_order(
    reading: ReadRequest, found: Read[T], rows: Iterable[R], node_of: Callable[[R], str]
) -> tuple[Read[T], list[R]]:
    """The rows as they are to be shown, and what the order was read from besides: an answer that depends on
    coordinates is another one when they move. A node that the caller may not read is as one that nobody
    knows: the order would tell where it is."""
    near = reading.query.text("near")
    if not near:
        return found, list(rows)
    node = reading.node if near == "_agent" else near
    wider = reading.state.read(found.rows, *found.keys, WATCH_COORDINATES)
    if not read_rights.node_name(reading.caller.may, node):
        return wider, list(rows)
    nearness = nearness_to(reading.state, node)
    return wider, sorted(rows, key=lambda row: nearness(node_of(row)))
