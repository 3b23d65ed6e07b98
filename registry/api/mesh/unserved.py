"""Services without a usable instance, whose callers' requests fail for that reason."""

from collections import Counter
from collections.abc import Iterable
from functools import cache, partial

from weft.answers import Json
from weft.kernel.peers import split_qualified

from ...catalog.health import read_connect_nodes
from ...catalog.imported import read_qualified
from ...catalog.state import State
from ...catalog.tables.checks import CRITICAL
from ...measurements.flows import Flow, Steps
from ...measurements.reasons import NO_INSTANCE
from ...mesh.gateways.egress_links import find_egress_link
from .traffic_view import TrafficView

ROWS_MAX = 100


def list_unserved(view: TrafficView, flows: Iterable[Flow]) -> Steps[list[Json]]:
    """The calls are the evidence, because the catalog forgets a service when its last instance leaves."""
    failed: dict[str, Counter[str]] = {}
    is_served = cache(partial(_is_served, view.state))
    for flow in flows if view.is_live else ():
        if count := flow.figures.reasons.get(NO_INSTANCE):
            reached = [it[0] for it in flow.arrivals]
            if view.may_read(reached[0]) and not any(map(is_served, reached)):
                failed.setdefault(reached[0], Counter())[flow.source] += count
            yield
    worst = sorted(failed.items(), key=lambda it: (-it[1].total(), it[0]))[:ROWS_MAX]
    return [{"Sources": sorted(by), "Destination": name, "Errors": by.total()} for name, by in worst]


def _is_served(state: State, service: str) -> bool:
    if find_egress_link(state, service):  # its gateway has checks of its own
        return True
    read = read_qualified if split_qualified(service)[1] else read_connect_nodes
    return any(it.status != CRITICAL for it in read(state, service).rows)
