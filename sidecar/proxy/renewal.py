"""Proves a renewed certificate on an open connection, so that its streams outlive the first certificate.

TLS 1.3 has no renegotiation. A sidecar sends its new chain in a RENEWAL frame, with a signature by the new
key. The signature covers the connection's own handshake and the sender's role. So an attacker with a stolen
old key cannot replay the owner's proof on another connection.

The payload holds the signature and then each certificate in DER. Each part has a two-byte length prefix.
"""

from collections.abc import Sequence
from dataclasses import replace

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from weft.identity.svid import UntrustedPeer
from weft.mesh_client.identity import Svid

from ..control_plane.identity import TlsContexts
from .peer import Peer, fingerprint_of

_CONTEXT = b"weft certificate renewal 1\0"
_ECDSA = ec.ECDSA(hashes.SHA256())


def build_proof(svid: Svid, binding: bytes, *, client: bool) -> bytes:
    """Builds the payload of a RENEWAL frame. `client` is True if we opened the connection."""
    signature = _load_key(svid.key_pem).sign(_signed_data(binding, client, svid.chain_der[0]), _ECDSA)
    return b"".join(len(part).to_bytes(2) + part for part in (signature, *svid.chain_der))


def verify_proof(peer: Peer, payload: bytes, tls: TlsContexts, *, client: bool) -> Peer:
    """Verifies a RENEWAL frame, and returns the peer with its new certificate. `client` is True if the peer
    opened the connection. Raises UntrustedPeer."""
    signature, *chain = _split_payload(payload)
    proven = tls.peer(chain)
    if proven.identity != peer.identity:
        raise UntrustedPeer(
            f"the renewed certificate of {peer.identity} is for another identity, {proven.identity}"
        )
    key = x509.load_der_x509_certificate(chain[0]).public_key()
    if not peer.binding or not isinstance(key, ec.EllipticCurvePublicKey):
        raise UntrustedPeer("cannot verify the renewed certificate: no TLS channel binding, or not an EC key")
    try:
        key.verify(signature, _signed_data(peer.binding, client, chain[0]), _ECDSA)
    except InvalidSignature as error:
        raise UntrustedPeer(
            "the peer's signature does not match its renewed key or this connection"
        ) from error
    return replace(
        peer,
        chain=tuple(chain),
        serial=proven.serial,
        fingerprint=fingerprint_of(chain[0]),
        expires_at=proven.not_after_unix_s,
    )


def _signed_data(binding: bytes, client: bool, leaf_der: bytes) -> bytes:
    return _CONTEXT + (b"client\0" if client else b"server\0") + len(binding).to_bytes(2) + binding + leaf_der


def _split_payload(payload: bytes) -> Sequence[bytes]:
    parts = []
    at = 0
    while at < len(payload):
        start = at + 2
        at = start + int.from_bytes(payload[at:start])
        parts.append(payload[start:at])
    if not parts or at != len(payload):
        raise UntrustedPeer("the proof of possession for the renewed certificate is malformed")
    return parts


def _load_key(key_pem: bytes) -> ec.EllipticCurvePrivateKey:
    key = serialization.load_pem_private_key(key_pem, None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    return key
