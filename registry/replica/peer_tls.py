"""Mutual TLS between servers, under the servers' own root.

This port does not trust the mesh's root, so no service can pose as a server. Every server's certificate bears
the DNS name `server.<datacenter>.weft`, and both sides check that name.
"""

import ssl
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import NamedTuple

from cryptography import x509

from weft.identity.tls import client_context, server_context
from weft.protocol.peers import server_name
from weft.protocol.server_roots import certificates_in

from .errors import PeerRefused

ALPN = "weft-peer"
"""The ALPN name of the protocol between servers. It keeps clients of other protocols off this port."""


@dataclass(frozen=True, slots=True)
class PeerTls:
    """PEM of the servers' roots, this server's chain, and its key."""

    roots_pem: bytes
    chain_pem: bytes
    key_pem: bytes = field(repr=False)


Material = Callable[[], PeerTls]
"""Returns the current certificates and key. Called for each connection, so a renewal needs no restart."""


class PeerTlsInfo(NamedTuple):
    leaf_der: bytes
    alpn: str


class PeerContexts:
    """The TLS 1.3 contexts between servers. Session resumption is off, as it skips the certificate check.

    The contexts are rebuilt when the certificates change, because an SSLContext cannot drop old ones.
    """

    def __init__(self, material: Material, datacenter: str) -> None:
        self._material = material
        self._datacenter = datacenter
        self._built_from: PeerTls | None = None
        self.name = server_name(datacenter)

    def for_client(self) -> ssl.SSLContext:
        """Returns the client context, which requires a certificate for `name`. Raises ConfigError."""
        self._rebuild_if_changed()
        return self._client

    def for_server(self) -> ssl.SSLContext:
        """Returns the server context, which requires a client certificate under the root."""
        self._rebuild_if_changed()
        return self._server

    def roots(self) -> frozenset[str]:
        return certificates_in(self._material().roots_pem.decode("ascii", "replace"))

    def _rebuild_if_changed(self) -> None:
        tls = self._material()
        if tls is self._built_from:
            return
        material = (tls.chain_pem, tls.key_pem, (tls.roots_pem,), (ALPN,))
        self._client, self._server = client_context(*material), server_context(*material)
        self._client.check_hostname = True
        self._built_from = tls

    def check(self, proof: PeerTlsInfo, now_unix_s: float) -> float:
        """Returns the seconds until the peer's certificate expires. Raises PeerRefused."""
        return check_peer(proof, self._datacenter, now_unix_s)


def check_peer(proof: PeerTlsInfo, datacenter: str, now_unix_s: float) -> float:
    """Returns the seconds until the peer's certificate expires. TLS has already checked the chain.

    Raises PeerRefused unless the certificate is valid now, and belongs to a server of this datacenter.
    """
    if proof.alpn != ALPN:
        raise PeerRefused("the peer uses a different protocol; run the same version on every server")
    if not proof.leaf_der:
        raise PeerRefused("the peer sent no certificate")
    leaf = x509.load_der_x509_certificate(proof.leaf_der)
    now = datetime.fromtimestamp(now_unix_s, UTC)
    if not leaf.not_valid_before_utc <= now <= leaf.not_valid_after_utc:
        raise PeerRefused(
            "the peer's certificate has expired or is not yet valid; renew it, and check both clocks"
        )
    names = dns_names(leaf)
    if server_name(datacenter) not in names:
        raise PeerRefused(
            f"the peer's certificate is for {', '.join(names)[:200] or 'nobody'}, not for a server of "
            f"{datacenter}; create it with: weft tls cert create --datacenter {datacenter}"
        )
    return (leaf.not_valid_after_utc - now).total_seconds()


def describe_error(error: BaseException) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"{error.reason or 'CERTIFICATE_VERIFY_FAILED'}: {error.verify_message}"
    if isinstance(error, ssl.SSLError) and error.reason:
        return f"TLS: {error.reason}"
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    return " ".join((str(error) or type(error).__name__).split())[:300]


def dns_names(leaf: x509.Certificate) -> list[str]:
    try:
        names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return []
    return names.get_values_for_type(x509.DNSName)
