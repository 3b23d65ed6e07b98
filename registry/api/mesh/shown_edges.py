"""The edges of the service graph (pairs of a caller and a called service), as one ACL token may see them.

All calls between one service and those that the token may not read form one edge.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from weft.answers import traffic as answers

from ...measurements.flows import Flow, Pair
from ...measurements.verdict import Health
from .traffic_view import TrafficView
from .verdicts import render_verdict


class ShownEdge(NamedTuple):
    flows: list[Flow]  # the worst first; their names may be hidden ones
    health: Health  # of the worst


def shown_edges(
    view: TrafficView, flows: Iterable[Flow], calls: Mapping[Pair, Health]
) -> dict[Pair, ShownEdge]:
    """Groups the flows by the names that the token sees. `calls` has the health of each flow."""
    groups: dict[Pair, list[Flow]] = {}
    for flow in flows:
        groups.setdefault(view.shown_pair(flow), []).append(flow)
    edges = {}
    for pair in sorted(groups):  # the order of the flows would tell where a hidden name sorts
        members = sorted(groups[pair], key=lambda flow: (calls[flow[:2]], -flow.figures.bad))
        edges[pair] = ShownEdge(members, calls[members[0][:2]])
    return edges


def render_edge(view: TrafficView, pair: Pair, edge: ShownEdge) -> answers.Edge:
    total = view.traffic.total(edge.flows)
    return {
        "Source": pair[0],
        "Destination": pair[1],
        **view.rates(total),
        **render_verdict(view, edge.flows, total, edge.health),
        "Forbidden": sum(map(view.forbidden, edge.flows)),
    }
