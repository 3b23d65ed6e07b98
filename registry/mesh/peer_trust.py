"""Chooses the peers that sidecars trust, and compiles their trust bundles and revoked certificates."""

from collections.abc import Mapping
from dataclasses import dataclass

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.peering.v1.exports_pb2 import ExportedTrust
from weft.proxy_rules.trust import BUNDLES_MAX

from ..catalog.state import State
from ..catalog.tables.config_entries import get_config
from ..catalog.tables.peer_trust import PEER_TRUST
from ..catalog.tables.peerings import Peering, established_peers
from ..catalog.tables.revocations import REVOCATIONS
from ..catalog.tables.roots import ROOTS
from ..config_entries.mesh_wide import LEAF_AGE_MAX_S, Mesh

REVOCATIONS_MAX = 100_000  # the most revocations per sidecar; a peer whose list does not fit is not trusted


@dataclass(frozen=True, slots=True)
class TrustedPeer:
    peering: Peering
    trust: ExportedTrust


Peers = Mapping[str, TrustedPeer]
NO_PEERS: Peers = {}


def trusted_peers(state: State) -> Peers:
    """Returns the established peers that sidecars should trust.
    If all revocations together exceed REVOCATIONS_MAX, leaves out the peers with the longest lists."""
    rows = ((it, state[PEER_TRUST].get((it.name,))) for it in established_peers(state))
    candidates = [TrustedPeer(it, row.decode()) for it, row in rows if row]
    if not candidates:
        return NO_PEERS
    domains = {row.trust_domain for row in state[ROOTS].values()}
    room = REVOCATIONS_MAX - len(state[REVOCATIONS])
    trusted = {}
    for it in sorted(candidates, key=lambda it: len(it.trust.revocations.leaves)):
        room -= len(it.trust.revocations.leaves)
        if room < 0 or len(domains) >= BUNDLES_MAX:
            break
        if it.trust.roots_der and it.peering.trust_domain not in domains:
            domains.add(it.peering.trust_domain)
            trusted[it.peering.name] = it
    return dict(sorted(trusted.items()))


def peer_bundle(state: State, peer: TrustedPeer) -> pb.Resource:
    mesh = get_config(state, Mesh.KIND, Mesh.ONLY_NAME)
    age_max_ms = mesh.peering.leaf_age_max_ms if isinstance(mesh, Mesh) and mesh.peering else 0
    return pb.Resource(
        bundle=pb.TrustBundle(
            trust_domain=peer.peering.trust_domain,
            roots_der=peer.trust.roots_der,
            peer=peer.peering.name,
            leaf_age_max_s=-(-age_max_ms // 1000) or LEAF_AGE_MAX_S,
        )
    )


def peer_revocations(peers: Peers) -> list[pb.Revocations.Leaf]:
    """Lists the peers' revoked certificates.
    Each gets its peer's trust domain, whatever the peer sent, so that a peer can revoke only its own."""
    return [
        pb.Revocations.Leaf(
            serial=leaf.serial, trust_domain=it.peering.trust_domain, not_after_unix_s=leaf.not_after_unix_s
        )
        for it in peers.values()
        for leaf in it.trust.revocations.leaves
    ]
