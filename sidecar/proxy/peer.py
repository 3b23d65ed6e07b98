"""The verified identity at the other end of a TLS connection."""

import asyncio
import hashlib
from dataclasses import dataclass

from weft.identity.spiffe import SpiffeId
from weft.identity.svid import UntrustedPeer
from weft.identity.tls import peer_chain
from weft.mesh_client.identity import Svid
from weft.protocol.peers import qualified
from weft.protocol.ports import alpn_to_port, port_to_alpn

from ..control_plane.identity import TlsContexts

# A connection is replaced after this fraction of the time until either side's certificate expires. Its
# streams have the rest of that time to finish. Longer streams need a renewed certificate (see `renewal`).
ROLL_AT = 0.75


@dataclass(frozen=True, slots=True)
class Peer:
    """A proven identity, and what proved it. Times are seconds since the Unix epoch."""

    identity: SpiffeId
    chain: tuple[bytes, ...]  # DER, leaf first
    serial: int
    fingerprint: str  # SHA-256 of the leaf, hex
    replace_at: float  # when this connection should be replaced
    expires_at: float  # when the peer's leaf ends
    cluster: str = ""  # our name for its cluster; "" is our own
    binding: bytes = b""  # the TLS channel binding, unique to this connection
    presented_svid: Svid | None = None  # our latest certificate that the peer has seen, if known

    @property
    def name(self) -> str:
        """The service's name in rate limits, faults and labels: `web`, or `web@east` for a peer cluster."""
        return qualified(self.identity.service, self.cluster)

    @property
    def serial_key(self) -> tuple[str, int]:
        """The key of this certificate in `Snapshot.revoked`."""
        return self.identity.trust_domain, self.serial


def verify_handshake(transport: asyncio.BaseTransport, tls: TlsContexts, now: float, port: str = "") -> Peer:
    """Checks the peer of a finished handshake, at `now` (Unix seconds). Raises UntrustedPeer."""
    ssl_object = transport.get_extra_info("ssl_object")
    if ssl_object is None:
        raise UntrustedPeer("the connection is not TLS")
    if ssl_object.selected_alpn_protocol() != port_to_alpn(port):
        no_port = f"the instance has no port {port}"
        raise UntrustedPeer(no_port if port else "the peer does not speak HTTP/2 (ALPN h2)")
    chain = peer_chain(ssl_object)
    proven = tls.peer(chain)
    return Peer(
        proven.identity,
        tuple(chain),
        proven.serial,
        fingerprint_of(chain[0]),
        replace_at=now + (min(proven.not_after_unix_s, tls.not_after) - now) * ROLL_AT,
        expires_at=proven.not_after_unix_s,
        cluster=cluster_of(proven.identity, tls),
        # The client's Finished message. It is a MAC of the whole handshake, as no session is ever resumed.
        binding=ssl_object.get_channel_binding("tls-unique") or b"",
        presented_svid=tls.svid if tls.has_context(ssl_object.context) else None,
    )


def called_port(transport: asyncio.BaseTransport) -> str:
    """The named port that a caller has selected in its handshake, or "" for the default port."""
    ssl_object = transport.get_extra_info("ssl_object")
    return alpn_to_port(ssl_object and ssl_object.selected_alpn_protocol())


def fingerprint_of(leaf_der: bytes) -> str:
    return hashlib.sha256(leaf_der).hexdigest()


def cluster_of(identity: SpiffeId, tls: TlsContexts) -> str:
    """Returns the name of the peering that the identity comes from, or "" for this cluster."""
    domain = tls.peers.get(identity.trust_domain)
    return domain.peer if domain is not None else ""
