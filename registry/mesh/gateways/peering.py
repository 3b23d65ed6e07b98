"""The routes of a mesh gateway for peering streams: in to our servers, and out to those of peers."""

from weft.kernel.addresses import host_of, port_of
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.peers import server_name, tunnel_name

from ...catalog.health import read_service
from ...catalog.servers import PEERING_META, SERVER_SERVICE, server_rows
from ...catalog.state import Read, State
from ...catalog.tables.checks import CRITICAL
from ...catalog.tables.peer_links import DELETED_LINKS, PEER_LINKS, WATCH_PEER_LINKS
from ...catalog.tables.services import watch_service
from ...catalog.tables.token_addresses import TOKEN_ADDRESSES, WATCH_TOKEN_ADDRESSES
from ..gateway_addresses import WATCH_MESH_ENTRY, peers_through_gateways


def stream_routes(state: State) -> Read[pb.MeshGateway]:
    """Returns a MeshGateway with only the routes to our servers (`servers`) and to peers' (`tunnels`)."""
    gateway = pb.MeshGateway()
    if not (peers_through_gateways(state) and state.cluster):
        return state.read(gateway, WATCH_MESH_ENTRY)
    gateway.servers.sni = server_name(state.cluster.datacenter).lower()
    for row in server_rows(state):
        port = row.meta.get(PEERING_META, "")
        entry = read_service(state, row.node, row.id).rows
        if entry and port.isdecimal():
            address = row.address or entry.node.address
            gateway.servers.hops.add(address=address, port=int(port), healthy=entry.status != CRITICAL)
    links = (link for link in (*state[PEER_LINKS].values(), *state[DELETED_LINKS].values()) if link.dials)
    addresses = {address for link in links if link.may_connect for address in link.all_addresses}
    for address in sorted(addresses | {row.address for row in state[TOKEN_ADDRESSES].values()}):
        hop = pb.GatewayAddress(address=host_of(address), port=port_of(address), healthy=True)
        gateway.tunnels.add(sni=tunnel_name(address), hops=[hop])
    keys = WATCH_MESH_ENTRY, WATCH_PEER_LINKS, WATCH_TOKEN_ADDRESSES, watch_service(SERVER_SERVICE)
    return state.read(gateway, *keys)
