"""Keeps a denied caller from a service's targets in peers, whose sidecars do not know our intentions.

The caller's proxy does not get those targets. Only a written intention counts: the default has no say over a
service that lives in a peer alone.
"""

from ..catalog.state import State
from ..catalog.tables.services import Upstream
from ..discovery_chain.chain import Chain, ResolverNode, TargetRef
from ..intentions.match import check
from .doubtful_ports import permissions_at
from .ports import default_port_of, ports_of


def services_before(chain: Chain, leg: TargetRef) -> set[str]:
    """Returns the local names by which the chain's calls get to `leg`, a target in a peer."""
    nodes = (node for node in chain.nodes.values() if isinstance(node, ResolverNode))
    failing_over = {node.leg.service for node in nodes if leg.id in node.failover}
    return {leg.service, *(failing_over or [chain.service])}


def denied_peer_targets(state: State, caller: str, upstream: Upstream, chain: Chain) -> frozenset[str]:
    """Returns the ids of the chain's targets in peers from which an intention keeps the service `caller`."""
    if upstream.destination_peer:  # it names the peer's service, and none of ours
        return frozenset()
    return frozenset(
        leg.id
        for leg in chain.peer_targets
        if any(
            _is_denied(state, caller, name, upstream.destination_port) for name in services_before(chain, leg)
        )
    )


def _is_denied(state: State, caller: str, service: str, port: str) -> bool:
    row = check(state, caller, service, default_allow=True).rows.intention
    if row is None or not row.permissions_json:
        return row is not None and not row.allow
    ports = ports_of(state, service)
    port = port or default_port_of(ports)
    if not port and not ports:  # no instance tells the default port's name, so it may be one that is allowed
        port = next((own.port for own in row.permissions if own.action == "allow"), "")
    for permission in permissions_at(row.permissions, port, [port, *(own.name for own in ports)]):
        if permission.action == "allow" or not permission.is_layer7:
            return permission.action != "allow"
    return True
