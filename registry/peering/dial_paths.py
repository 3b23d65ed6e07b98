"""The network paths to a peer's servers: direct, or through its or our mesh gateways. Sans-IO."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from weft.kernel.addresses import join_host_port
from weft.pb.mesh.v1.mesh_pb2 import GatewayAddress

from ..catalog.cross_table.peerings import ADDRESSES_MAX
from ..catalog.state import State
from ..catalog.tables.peer_gateways import PEER_GATEWAYS
from ..catalog.tables.peer_links import PeerLink
from ..mesh.gateway_addresses import inside_listeners, outside_listeners, peers_through_gateways

OWN_GATEWAYS_MAX = 3  # how many of our mesh gateways one dial tries


class DialPath(NamedTuple):
    address: str
    via: str = ""  # the address of our mesh gateway to dial through; empty for none

    def __str__(self) -> str:
        return f"{self.address} through our gateway {self.via}" if self.via else self.address


def inbound_gateways(state: State) -> list[str]:
    """The gateway addresses at which diallers reach our servers. Empty without PeerThroughMeshGateways."""
    if not peers_through_gateways(state):
        return []
    return _format_addresses(outside_listeners(state).rows)[:ADDRESSES_MAX]


def outbound_gateways(state: State) -> list[str]:
    if not peers_through_gateways(state):
        return []
    return _format_addresses(inside_listeners(state).rows)[:OWN_GATEWAYS_MAX]


def paths_to(state: State, addresses: Sequence[str]) -> list[DialPath]:
    """Returns the paths to these addresses: first through our gateways, then direct ones as a fallback."""
    through = outbound_gateways(state)
    return [*(DialPath(address, via) for address in addresses for via in through), *map(DialPath, addresses)]


def paths_for_link(state: State, link: PeerLink, tried: Sequence[str] = ()) -> list[DialPath]:
    """Returns the paths to the peer, with its gateways' addresses before its servers' addresses. Addresses in
    `tried` move back, so that a server that answers but cannot serve is not chosen every time."""
    gateways = _peer_gateways(state, link)
    order = {address: at for at, address in enumerate(tried)}
    return paths_to(
        state,
        sorted(link.all_addresses, key=lambda address: (address not in gateways, order.get(address, -1))),
    )


def gateways_on_path(state: State, link: PeerLink, path: DialPath) -> tuple[bool, bool]:
    return bool(path.via), path.address in _peer_gateways(state, link)


def is_withdrawn(state: State, link: PeerLink, path: DialPath, announced: Sequence[str]) -> bool:
    """Whether the path uses the peer's gateways, although the peer no longer announces them."""
    gateways = _peer_gateways(state, link)
    return path.address in gateways and gateways.isdisjoint(announced)


def merge_addresses(state: State, link: PeerLink, announced: Sequence[str]) -> tuple[str, ...]:
    """Returns the addresses to remember: the announced ones, plus some old ones. Old addresses stay because a
    stopped gateway may be the first to return, and the peer may turn PeerThroughMeshGateways back on."""
    gateways = _peer_gateways(state, link)
    older = (
        address
        for address in link.learnt_addresses
        if address in gateways or not gateways.isdisjoint(announced)
    )
    return tuple(dict.fromkeys((*announced, *older)))[:ADDRESSES_MAX]


def _peer_gateways(state: State, link: PeerLink) -> set[str]:
    row = state[PEER_GATEWAYS].get((link.name,))
    return set(_format_addresses(row.decode().gateways if row else ()))


def _format_addresses(gateways: Iterable[GatewayAddress]) -> list[str]:
    ordered = sorted(gateways, key=lambda gateway: not gateway.healthy)
    return [join_host_port(gateway.address, gateway.port) for gateway in ordered]
