"""Places boxes within their columns and routes the edges, by Sugiyama's method with barycentre sweeps."""

from collections import defaultdict
from collections.abc import Mapping
from functools import lru_cache
from itertools import pairwise
from typing import NamedTuple

from ...measurements.flows import Pair
from .fold import FOLDED

BOX_WIDTH, BOX_HEIGHT = 180, 44
COLUMN_GAP, ROW_GAP, MARGIN = 130, 24, 20
LOOP_WIDTH = 60  # of an edge within one column
BACK_OFFSET = 12  # an edge to the left runs below its opposite
ROOMY_HEIGHT, STRETCH_MAX = 640, 2.5  # a lower picture spreads its rows, to make room for the labels of edges
SWEEPS = 6
LANES_MAX = 60  # with more, long edges pass behind the boxes: lanes would make the picture too tall

Point = tuple[int, int]
Node = str | tuple[Pair, int]
"""A box, or the lane on which an edge crosses a column."""


class Curve(NamedTuple):
    path: str  # SVG path data
    label: Point


class Layout(NamedTuple):
    width: int
    height: int
    corners: Mapping[str, Point]  # top left, by column and then row
    curves: Mapping[Pair, Curve]


@lru_cache(maxsize=32)
def lay_out(boxes: frozenset[tuple[str, int]], edges: frozenset[Pair]) -> Layout:
    """`boxes` are ids with their columns."""
    column: dict[Node, int] = dict(sorted(boxes))
    has_lanes = sum(max(0, abs(column[one] - column[other]) - 1) for one, other in edges) <= LANES_MAX
    routes: dict[Pair, list[Node]] = {}
    for edge in sorted(edges):
        start, end = column[edge[0]], column[edge[1]]
        crossed = range(start, end, 1 if start < end else -1)[1:] if has_lanes else ()
        column.update({(edge, at): at for at in crossed})
        routes[edge] = [edge[0], *((edge, at) for at in crossed), edge[1]]
    layers = [[it for it in column if column[it] == at] for at in sorted(set(column.values()))]
    _untangle(layers, column, routes)
    packed = max(map(_height, layers), default=0)
    stretch = min(STRETCH_MAX, max(1, ROOMY_HEIGHT / (packed or 1)))
    height = round(packed * stretch) + 2 * MARGIN
    places = {
        node: (MARGIN + at * (BOX_WIDTH + COLUMN_GAP), height // 2 + round(y * stretch))
        for at, layer in enumerate(layers)
        for node, y in _middles(layer).items()
    }
    return Layout(
        max((x for x, _ in places.values()), default=0) + BOX_WIDTH + LOOP_WIDTH + MARGIN,
        height,
        {node: (x, y - BOX_HEIGHT // 2) for node, (x, y) in places.items() if isinstance(node, str)},
        {edge: _curve([places[it] for it in route]) for edge, route in routes.items()},
    )


def _untangle(
    layers: list[list[Node]], column: Mapping[Node, int], routes: Mapping[Pair, list[Node]]
) -> None:
    """Sorts each layer by the mean height of its neighbours, from either side in turn."""
    neighbours: dict[tuple[Node, bool], list[Node]] = defaultdict(list)  # True: those to the left
    for route in routes.values():
        for one, other in pairwise(route):
            if column[one] != column[other]:
                neighbours[one, column[other] < column[one]].append(other)
                neighbours[other, column[one] < column[other]].append(one)
    ys = {node: y for layer in layers for node, y in _middles(layer).items()}
    for sweep in range(SWEEPS):
        from_left = sweep % 2 == 1
        for layer in layers if from_left else reversed(layers):
            ranks = {}
            for node in layer:
                near = neighbours[node, from_left] or [node]
                is_folded = isinstance(node, str) and node.startswith(FOLDED)
                ranks[node] = is_folded, sum(ys[it] for it in near) / len(near)
            layer.sort(key=ranks.__getitem__)
            ys |= _middles(layer)


def _room(node: Node) -> int:
    return BOX_HEIGHT + ROW_GAP if isinstance(node, str) else ROW_GAP


def _height(layer: list[Node]) -> int:
    return sum(map(_room, layer))


def _middles(layer: list[Node]) -> dict[Node, int]:
    """Measured from the middle of the picture."""
    found, top = {}, -_height(layer) // 2
    for node in layer:
        found[node] = top + _room(node) // 2
        top += _room(node)
    return found


def _curve(places: list[Point]) -> Curve:
    """`places` are the middles of the left sides, from the source's to the destination's."""
    (x, y), (end_x, end_y) = places[0], places[-1]
    if x == end_x:
        side, far, y, end_y = x + BOX_WIDTH, x + BOX_WIDTH + LOOP_WIDTH, y - BACK_OFFSET, end_y + BACK_OFFSET
        label = side + LOOP_WIDTH * 3 // 4, (y + end_y) // 2
        return Curve(f"M{side} {y}C{far} {y} {far} {end_y} {side} {end_y}", label)
    leave, enter, down = (BOX_WIDTH, 0, 0) if x < end_x else (0, BOX_WIDTH, BACK_OFFSET)
    parts, middles = [], []
    for (x, y), (end_x, end_y) in pairwise((x, y + down) for x, y in places):
        middle = (x + end_x + BOX_WIDTH) // 2
        parts.append(f"{x + leave} {y}C{middle} {y} {middle} {end_y} {end_x + enter} {end_y}")
        middles.append((middle, (y + end_y) // 2))
    return Curve("M" + "L".join(parts), middles[0])
