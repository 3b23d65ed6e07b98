"""Finds where an automatic rollback or undo would move calls, and whether that place can serve. Sans-IO."""

from collections.abc import Collection, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from weft.kernel.steps import Steps
from weft.pb.mesh.v1.mesh_pb2 import Endpoint
from weft.protocol.peers import qualified

from ...catalog.health import read_connect_nodes, read_service_nodes
from ...catalog.state import State
from ...catalog.tables.config_entries import get_config, routing_entries
from ...catalog.tables.imported_services import IMPORTED_SERVICES
from ...catalog.tables.intentions import WILDCARD
from ...catalog.tables.peer_health import health_of
from ...changes.scope import chain_of
from ...config_entries.canary import ServiceCanary
from ...config_entries.entry import Entry
from ...config_entries.ingress_gateways import IngressGateway
from ...config_entries.ingress_routes import HttpRoute, TcpRoute
from ...config_entries.routing import Subset
from ...config_entries.shadows import is_catch_all
from ...discovery_chain.chain import Chain, EntryKey, RouterNode, SplitterNode, Target
from ...discovery_chain.validate import ROUTING, affected_services
from ...intentions.match import action_for
from ...mesh.endpoints import build_endpoints, subset_of
from ...mesh.gateways.egress_links import find_egress_link

ROUTING_KINDS = frozenset((*ROUTING, ServiceCanary.KIND, HttpRoute.KIND, TcpRoute.KIND, IngressGateway.KIND))
_DEFAULT_ROUTE = ""
_ROUNDING = 1e-9


class Destination(NamedTuple):
    """A set of instances. It has no subset's name, because a change may give that name another filter."""

    service: str
    subset: Subset
    peer: str

    def can_serve(self, state: State, running: Container[str] = ()) -> bool:
        """Whether an instance is known to serve. If its agent is lost, its sidecar must be `running`."""
        return any(row.healthy or row.instance_key in running for row in self.endpoints(state))

    def endpoints(self, state: State) -> Sequence[Endpoint]:
        if self.peer:
            row = state[IMPORTED_SERVICES].get((self.peer, self.service))
            targets = row.decode().targets if row and health_of(state, self.peer).is_live else ()
            return [endpoint for target in targets for endpoint in target.endpoints.endpoints]
        read = read_service_nodes if find_egress_link(state, self.service) else read_connect_nodes
        return build_endpoints(state, read(state, self.service).rows, self.subset).endpoints


Shares = dict[Destination, float]


@dataclass(slots=True)
class Move:
    """The destinations between which a step moves calls."""

    origins: set[Destination] = field(default_factory=set)
    destinations: set[Destination] = field(default_factory=set)

    @property
    def services(self) -> set[str]:
        return {qualified(place.service, place.peer) for place in self.origins | self.destinations}

    def locks_out(self, state: State, callers: Iterable[str], default_allow: bool) -> bool:
        """Whether the intentions of `state` let a caller reach the destinations, but not the origins."""

        def is_denied(caller: str, places: set[Destination]) -> bool:
            services = (place.service for place in places if not place.peer)
            return any(action_for(state, caller, service, default_allow)[0] == "deny" for service in services)

        return any(
            is_denied(name, self.origins) and not is_denied(name, self.destinations) for name in callers
        )


def find_move(before: State, after: State, keys: Collection[EntryKey], harmed: str | None) -> Steps[Move]:
    """Compares each route's destinations in two states. `keys` are the config entries that differ.

    A route that leads nowhere either way is left out, unless it concerns the `harmed` service.
    """
    move = Move()

    def add(service: str, old: Shares, new: Shares) -> None:
        origins = {place for place in old if old[place] > new.get(place, 0) + _ROUNDING}
        destinations = {place for place in new if new[place] > old.get(place, 0) + _ROUNDING}
        is_harmed = harmed in {service, *Move(origins, destinations).services}
        matters = is_harmed or any(place.can_serve(after) for place in origins | destinations)
        if origins and destinations and matters:
            move.origins |= origins
            move.destinations |= destinations

    routing = [key for key in keys if key[0] in ROUTING_KINDS]
    for service in affected_services(routing, routing_entries(after)):
        old = _shares_by_route(before, service)
        new = _shares_by_route(after, service)
        for route in old.keys() | new.keys():
            add(service, old.get(route, old[_DEFAULT_ROUTE]), new.get(route, new[_DEFAULT_ROUTE]))
        yield
    for key in routing:
        add("", _gateway_shares(before, key), _gateway_shares(after, key))
        yield
    return move


def has_destination(state: State, service: str) -> bool:
    """Whether an instance can serve some of the calls that match no special route."""
    shares = _shares_by_route(state, service)[_DEFAULT_ROUTE]
    return any(share and place.can_serve(state) for place, share in shares.items())


def _shares_by_route(state: State, service: str) -> dict[str, Shares]:
    """Returns where the calls of each route end. Routes go by their match, because positions shift."""
    chain = chain_of(state, service)
    start = chain.nodes[chain.start]
    if not isinstance(start, RouterNode):
        return {_DEFAULT_ROUTE: _sum(_follow(state, chain, chain.start))}
    routes: dict[str, Shares] = {}
    for choice in start.choices:
        shares = _sum(_follow(state, chain, choice.next))
        if choice.route is None or is_catch_all(choice.route):
            routes[_DEFAULT_ROUTE] = shares
            break
        routes.setdefault(repr(choice.route.match), shares)
    return routes


def _follow(state: State, chain: Chain, name: str, share: float = 1.0) -> Iterator[tuple[Destination, float]]:
    node = chain.nodes[name]
    assert not isinstance(node, RouterNode)  # only the start of a chain is a router
    if isinstance(node, SplitterNode):
        for part in node.shares:
            yield from _follow(state, chain, part.next, share * part.split.weight / 100)
    else:
        places = [_destination(chain.targets[key]) for key in (node.leg.id, *node.failover)]
        yield next((place for place in places if place.can_serve(state)), places[0]), share


def _destination(target: Target) -> Destination:
    return Destination(target.leg.service, subset_of(target), target.leg.peer)


def _gateway_shares(state: State, key: EntryKey) -> Shares:
    return _sum(
        (place, share * part)
        for service, share in _backends(get_config(state, *key))
        for place, part in _shares_by_route(state, service)[_DEFAULT_ROUTE].items()
    )


def _backends(entry: Entry | None) -> Iterator[tuple[str, float]]:
    """Yields the services that a gateway's entry names, each with its share of one rule's calls."""
    if isinstance(entry, HttpRoute):
        for rule in entry.rules:
            total = sum(backend.weight or 1 for backend in rule.services)
            yield from ((backend.service, (backend.weight or 1) / total) for backend in rule.services)
    elif isinstance(entry, TcpRoute):
        yield from ((backend.service, 1.0) for backend in entry.services)
    elif isinstance(entry, IngressGateway):
        named = (service.name for listener in entry.listeners for service in listener.services)
        yield from ((name, 1.0) for name in named if name != WILDCARD)


def _sum(parts: Iterable[tuple[Destination, float]]) -> Shares:
    shares: Shares = {}
    for place, share in parts:
        shares[place] = shares.get(place, 0.0) + share
    return shares
