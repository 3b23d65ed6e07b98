"""Whether a name means anything in this mesh, so that a misspelt one does not look like an idle service."""

from collections.abc import Callable

from weft.protocol.similar_names import similar_name

from ...catalog.imported import read_qualified
from ...catalog.state import State
from ...catalog.tables.config_entries import CONFIG_ENTRIES
from ...catalog.tables.services import SERVICES
from ...measurements.reporter import is_in_mesh
from ...mesh.gateways.egress_links import find_egress_link
from .traffic_view import TrafficView


def is_in_catalog(state: State, name: str) -> bool:
    """Whether the name has an instance, a config entry or a gateway."""
    if read_qualified(state, name).rows or is_in_mesh(state, name) or find_egress_link(state, name):
        return True
    return any(row.name == name and row.kind.startswith("service-") for row in state[CONFIG_ENTRIES].values())


def is_known_service(view: TrafficView, name: str) -> bool:
    """Whether the name is in the catalog, or has had calls in the last hour."""
    history = view.call.parts.server.aggregator.store.history
    return (
        is_in_catalog(view.state, name)
        or bool(view.flows(name))
        or any(name in pair for pair in history.totals)
    )


def similar_service(state: State, may_read: Callable[[str], bool], name: str) -> str:
    """Returns the readable service whose name is closest, or ""."""
    names = {row.connects_to or row.name for row in state[SERVICES].values()}
    return similar_name(name, filter(may_read, names))
