"""Explains whether a service can call its upstreams in peer clusters, and whether peers can call it.

It gives the network path, or the missing prerequisite. The results feed `/v1/mesh/proxy/:service`, which
`weft explain` and `weft doctor` read.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.peers import qualified
from weft.proxy_rules.budget import IMPORTS_BUDGET

from ..catalog.state import State
from ..catalog.tables.imported_services import IMPORTED_SERVICES
from ..catalog.tables.peerings import PEERINGS
from ..discovery_chain.chain import ResolverNode, TargetRef
from .exports import export_gateways, is_exported
from .imports import PeerPath, path_to_peer
from .linking import LinkedChain
from .outbound import Caller
from .settings import UpstreamSettings, gateway_mode


class PeerTargetStatus(NamedTuple):
    target: str
    service: str
    peer: str
    path: PeerPath
    trouble: str  # why calls fail, and the remedy; empty if they succeed


class ExportStatus(NamedTuple):
    peer: str
    is_exported: bool
    gateways: Sequence[pb.GatewayAddress]  # our mesh gateways, as the peer sees them
    trouble: str


def explain_exports(
    state: State, service: str, peers: Iterable[str], has_instance: bool
) -> list[ExportStatus]:
    """Reports whether each peer can call the service. Set `has_instance` if it has a healthy instance."""
    gateways = export_gateways(state).rows.gateways

    def export(peer: str) -> ExportStatus:
        if not is_exported(state, peer, service):
            return ExportStatus(peer, False, gateways, f"add {service} to exported-services for {peer}")
        if gateways and not any(gateway.healthy for gateway in gateways):
            return ExportStatus(peer, True, gateways, "no mesh gateway is healthy; run `weft gateway mesh`")
        trouble = "" if has_instance else f"no instance of {service} is healthy; start one"
        return ExportStatus(peer, True, gateways, trouble)

    return [*map(export, peers)]


def explain_peer_targets(
    caller: Caller, upstream: str, linked: LinkedChain, settings: UpstreamSettings
) -> list[PeerTargetStatus]:
    result = []
    barred = {way.leg.id: reason for way, reason, _ in linked.barred}
    for leg in linked.chain.peer_targets:
        mode = gateway_mode(settings.resolve(upstream, qualified(leg.service, leg.peer)))
        path = path_to_peer(caller.state, leg.peer, mode)
        trouble = _peering_problem(caller, leg.peer) or _import_problem(caller, linked, leg) or path.trouble
        if leg.id in barred:
            trouble = f"{barred[leg.id]}; see `weft intention match`"
        result.append(PeerTargetStatus(leg.id, leg.service, leg.peer, path, trouble))
    return result


def _peering_problem(caller: Caller, peer: str) -> str:
    row = caller.state[PEERINGS].get((peer,))
    if row is None:
        return f"there is no peering {peer}; run `weft peering invite {peer}`"
    if peer not in caller.peers:
        return f"{peer} has not connected, or sidecars cannot use its roots; see `weft peering status`"
    return ""


def _import_problem(caller: Caller, linked: LinkedChain, leg: TargetRef) -> str:
    row = caller.state[IMPORTED_SERVICES].get((leg.peer, leg.service))
    if row is None:
        return f"{leg.peer} does not export {leg.service} to this cluster; add it to exported-services there"
    nodes = (node for node in linked.chain.nodes.values() if isinstance(node, ResolverNode))
    groups = {node.group for node in nodes if node.group and leg.id in node.failover}
    if missing := groups - set(row.decode().sameness_groups):
        return (
            f"{leg.peer} does not declare that {leg.service} is the same service; "
            f"list it and this cluster in sameness-group/{min(missing)} there"
        )
    if leg.id in linked.peer_targets and linked.peer_targets[leg.id].export is None:
        return f"the imports of this proxy do not fit {IMPORTS_BUDGET}; give it fewer upstreams"
    return ""
