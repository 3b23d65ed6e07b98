"""The TLS contexts that a sidecar makes of its X.509-SVID and its trust bundles."""

import ssl
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime

from weft.kernel import tls
from weft.kernel.clock import Clock
from weft.kernel.spiffe import SpiffeId
from weft.kernel.svid import Peer, Verifier
from weft.mesh_client.identity import Svid

from ..config.traffic import PeerDomain


@dataclass(frozen=True, slots=True)
class TlsContexts:
    """The TLS contexts for new connections. `not_after` is our certificate's expiry in Unix seconds.

    OpenSSL accepts any loaded root for any trust domain, so a chain (DER, leaf first) needs a second check.
    The functions `verify` and `peer` both do that check, and raise UntrustedPeer. `verify` returns the
    identity, and `peer` adds the serial and the expiry.
    """

    server: ssl.SSLContext
    client: ssl.SSLContext
    not_after: float
    verify: Callable[[Sequence[bytes]], SpiffeId]
    peer: Callable[[Sequence[bytes]], Peer]
    svid: Svid
    peers: Mapping[str, PeerDomain] = field(default_factory=dict)  # by trust domain


def tls_contexts(
    svid: Svid,
    bundles: Mapping[str, Sequence[bytes]],
    revoked: frozenset[tuple[str, int]],
    clock: Clock,
    peers: Mapping[str, PeerDomain] | None = None,
) -> TlsContexts:
    """Builds new contexts, because an SSLContext can neither drop a root nor safely change its leaf.

    Raises ConfigError if a key or certificate is unusable.
    """
    roots = [ssl.DER_cert_to_PEM_cert(root).encode() for roots in bundles.values() for root in roots]
    peers = peers or {}
    verifier = Verifier(bundles, revoked, {domain: it.leaf_age_max_s for domain, it in peers.items()})

    def peer(chain_der: Sequence[bytes]) -> Peer:
        return verifier.peer(chain_der, datetime.fromtimestamp(clock.wall(), UTC))

    return TlsContexts(
        server=tls.server_context(svid.chain_pem, svid.key_pem, roots),
        client=tls.client_context(svid.chain_pem, svid.key_pem, roots),
        not_after=svid.not_after,
        verify=lambda chain_der: peer(chain_der).identity,
        peer=peer,
        svid=svid,
        peers=peers,
    )
