"""Sans-IO. The ways to the inviter's servers: directly, through its mesh gateways, and through our own."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from weft.pb.mesh.v1.mesh_pb2 import GatewayAddress

from ..catalog.cross_table.peerings import ADDRESSES_MAX
from ..catalog.state import State
from ..catalog.tables.peer_gateways import PEER_GATEWAYS
from ..catalog.tables.peer_links import PeerLink
from ..mesh.gateway_addresses import inside_listeners, outside_listeners, peers_through_gateways

OWN_GATEWAYS_MAX = 3  # per dial


class Way(NamedTuple):
    address: str
    via: str = ""  # one of our mesh gateways

    def __str__(self) -> str:
        return f"{self.address} through our gateway {self.via}" if self.via else self.address


def open_gateways(state: State) -> list[str]:
    """The gateway addresses at which diallers reach our servers. Empty without PeerThroughMeshGateways."""
    return _addresses(outside_listeners(state).rows)[:ADDRESSES_MAX] if peers_through_gateways(state) else []


def own_gateways(state: State) -> list[str]:
    """The addresses of our gateways through which we dial."""
    if not peers_through_gateways(state):
        return []
    return _addresses(inside_listeners(state).rows)[:OWN_GATEWAYS_MAX]


def ways_to(state: State, addresses: Sequence[str]) -> list[Way]:
    """Returns the best path first. Direct paths stay in the list, so a failed gateway breaks no peering."""
    through = own_gateways(state)
    return [*(Way(it, via) for it in addresses for via in through), *map(Way, addresses)]


def ways_of(state: State, link: PeerLink, tried: Sequence[str] = ()) -> list[Way]:
    """Addresses in `tried` go last, so that a server that answers but cannot serve hides no others."""
    gateways, order = _peer_gateways(state, link), {it: at for at, it in enumerate(tried)}
    return ways_to(state, sorted(link.all_addresses, key=lambda it: (it not in gateways, order.get(it, -1))))


def passes(state: State, link: PeerLink, way: Way) -> tuple[bool, bool]:
    """Whether the way passes our gateways, and whether it passes the peer's."""
    return bool(way.via), way.address in _peer_gateways(state, link)


def is_withdrawn(state: State, link: PeerLink, way: Way, announced: Sequence[str]) -> bool:
    """Whether the path uses the peer's gateways, although the peer no longer announces them."""
    gateways = _peer_gateways(state, link)
    return way.address in gateways and gateways.isdisjoint(announced)


def learnt(state: State, link: PeerLink, announced: Sequence[str]) -> tuple[str, ...]:
    """Returns the addresses to remember: the announced ones, plus some old ones. Old addresses stay because a
    stopped gateway may be the first to return, and the peer may turn PeerThroughMeshGateways back on."""
    gateways = _peer_gateways(state, link)
    older = (it for it in link.learnt_addresses if it in gateways or not gateways.isdisjoint(announced))
    return tuple(dict.fromkeys((*announced, *older)))[:ADDRESSES_MAX]


def _peer_gateways(state: State, link: PeerLink) -> set[str]:
    row = state[PEER_GATEWAYS].get((link.name,))
    return set(_addresses(row.decode().gateways if row else ()))


def _addresses(gateways: Iterable[GatewayAddress]) -> list[str]:
    ordered = sorted(gateways, key=lambda it: not it.healthy)
    return [f"[{it.address}]:{it.port}" if ":" in it.address else f"{it.address}:{it.port}" for it in ordered]
