"""Finds the callers' proxies that enforce a service's intentions themselves, on its ways into peers."""

from collections.abc import Iterator
from typing import NamedTuple

from ..catalog.state import State
from ..catalog.tables.config_entries import routing_entries
from ..catalog.tables.services import SERVICES, Service
from ..discovery_chain.validate import services_routing_to
from ..intentions.match import action_for, source_watch_keys
from ..mesh.access import ways_of
from ..mesh.gateways.roles import as_proxy
from ..mesh.guards import all_authorizers, defaults_of


class CrossingCaller(NamedTuple):
    """A proxy whose calls are restricted. The intentions of its service last changed at `since_index`."""

    row: Service
    since_index: int


def crossing_callers(state: State, service: str, default_allow: bool) -> Iterator[CrossingCaller | None]:
    """Yields None for the other rows, so that its reader can pause."""
    routing = services_routing_to({service}, routing_entries(state))
    names = {name for name in routing if any(service in way.names for way in ways_of(state, name))}
    if not names:
        return
    for row in state[SERVICES].values():
        caller = row.connects_to or row.name
        if _may_call(state, row, names) and action_for(state, caller, service, default_allow)[0] != "allow":
            yield CrossingCaller(row, max(map(state.index_of, source_watch_keys(state, caller))))
        else:
            yield None


def _may_call(state: State, row: Service, names: set[str]) -> bool:
    proxy = as_proxy(state, row).proxy if row.is_gateway else row.proxy
    if proxy is None:
        return False
    authorizers = all_authorizers(defaults_of(state, proxy.destination_service))
    called = {upstream.destination for upstream in proxy.upstreams} | {own.service for own in authorizers}
    return row.is_transparent or not called.isdisjoint(names)
