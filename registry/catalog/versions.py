"""The versions of a service's instances, which a canary tells apart."""

from ..config_entries.canary import NO_VERSION, VERSION_KEY
from ..config_entries.fields import TEXT_CHARS_MAX
from .health import read_connect_nodes
from .state import State
from .tables.services import SERVICES, Service

InstanceId = tuple[str, str]
"""A node's name and a service's id."""


def version_of_endpoint(state: State, row: Service) -> str:
    """The version of the application behind a proxy, else the row's own."""
    application = state[SERVICES].get((row.node, row.proxy.destination_service_id)) if row.proxy else None
    version = (application and application.meta.get(VERSION_KEY)) or row.meta.get(VERSION_KEY) or NO_VERSION
    return version[:TEXT_CHARS_MAX]


def versions_in_mesh(state: State, service: str) -> dict[InstanceId, str]:
    """Returns the version of each instance that takes calls in the mesh, healthy or not."""
    rows = (entry.service for entry in read_connect_nodes(state, service).rows)
    return {(row.node, row.id): version_of_endpoint(state, row) for row in rows}
