"""Derives a peering's state, and warns about exports and intentions that contradict each other. Sans-IO."""

from collections.abc import Sequence

from weft.protocol.peers import split_qualified

from ..catalog.state import State
from ..catalog.tables.intentions import INTENTIONS, WILDCARD
from ..catalog.tables.peer_health import health_of
from ..catalog.tables.peer_links import PeerLink
from ..catalog.tables.peerings import established_peer
from ..intentions.groups import expand_groups
from ..mesh.exports import ANY, consumers, is_exported
from ..mesh.gateway_addresses import inside_listeners, peers_through_gateways

_NAMES_SHOWN_MAX = 10  # the most service names in a warning, to keep it on one line


def state_of(state: State, link: PeerLink) -> str:
    """Returns the peering's state as Consul names it. Never DELETING, because deletion is instant here."""
    health = health_of(state, link.name)
    if link.is_terminated:
        return "PENDING" if link.token_digest else "TERMINATED"
    if not link.peer_id:
        return "PENDING"
    if health.is_live:
        return "ACTIVE"
    return "FAILING" if health.error or health.fresh_ms else "ESTABLISHING"


def export_mismatches(state: State, peer: str, exported: Sequence[str]) -> tuple[list[str], list[str]]:
    """Returns two lists of services: exported but denied to the peer, and allowed but not exported."""
    rules: dict[str, dict[str, bool]] = {}  # destination -> source -> whether any request is allowed
    abroad = (row for row in state[INTENTIONS].values() if row.source_peer == peer or row.source_group)
    for source, row in expand_groups(state, abroad):
        if split_qualified(source)[1] == peer:
            passes = (
                any(permission.action == "allow" for permission in row.permissions)
                if row.permissions_json
                else row.allow
            )
            rules.setdefault(row.destination, {})[row.source_name] = passes
    general = rules.pop(WILDCARD, {})

    def is_open(name: str) -> bool:
        own = rules.get(name, {})
        return any((own if WILDCARD in own else general | own).values())

    return (
        [name for name in exported if not is_open(name)],
        [name for name, own in rules.items() if any(own.values()) and not is_exported(state, peer, name)],
    )


def gateway_warnings(state: State) -> list[str]:
    if not peers_through_gateways(state) or inside_listeners(state).rows:
        return []
    return [
        "PeerThroughMeshGateways is set, but this cluster has no mesh gateway, so the stream needs the "
        "servers' gRPC port; run `weft gateway mesh`"
    ]


def export_warnings(state: State, peer: str, *, with_names: bool = True) -> list[str]:
    """Warns of exports that a new peering will activate: exported-services may list a peer in advance."""
    names = sorted(name for name, peers in consumers(state).items() if peer in peers)
    if not names or established_peer(state, peer):
        return []
    more = f" and {len(names) - _NAMES_SHOWN_MAX} more" if len(names) > _NAMES_SHOWN_MAX else ""
    listed = "all services" if ANY in names else ", ".join(names[:_NAMES_SHOWN_MAX]) + more
    return [
        f"exported-services already exports {listed if with_names else 'services'} to {peer}, which takes "
        "effect with this peering; change that entry first if you do not want this"
    ]
