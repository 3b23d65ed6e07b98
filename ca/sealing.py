"""Encrypts the CA's private key for the log, with a key that only the operator holds. Sans-IO.

The cipher is AES-256-GCM (NIST SP 800-38D). The associated data names the cluster and the root, so a sealed
key opens only for those two. The log and its snapshots hold the key in no other form.
"""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, field

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from .errors import KeyUnusable

OPERATOR_KEY_BYTES = 32  # AES-256
# Random 96-bit nonces are safe for 2**32 encryptions per key (SP 800-38D, 8.2). A key does only a handful.
NONCE_BYTES = 12
_FINGERPRINT_CHARS = 16


@dataclass(frozen=True, slots=True)
class OperatorKey:
    """The operator's secret, which protects CA keys and token secrets in the log.

    It has 32 bytes. Raises KeyUnusable on another length.
    """

    secret: bytes = field(repr=False)

    def __post_init__(self) -> None:
        if len(self.secret) != OPERATOR_KEY_BYTES:
            raise KeyUnusable(
                f"operator key: has {len(self.secret)} bytes, must have {OPERATOR_KEY_BYTES}; "
                "create one with: openssl rand -base64 32"
            )

    @property
    def fingerprint(self) -> str:
        """Identifies the key in messages and in the log, without revealing it."""
        return hashlib.sha256(b"weft operator key\0" + self.secret).hexdigest()[:_FINGERPRINT_CHARS]


@dataclass(frozen=True, slots=True)
class SealedKey:
    """An encrypted signing key. `key_id` is the subject key identifier of its root, in hex."""

    key_id: str
    sealed_by: str  # fingerprint of the operator key
    nonce: bytes
    ciphertext: bytes = field(repr=False)


class Keyring:
    """The operator's keys. The first key encrypts, and any key decrypts. Raises KeyUnusable if there is none.

    `retired` keys may have leaked. They still decrypt old data, but they authenticate nobody. A subclass may
    change its keys at run time, so callers must not cache them.
    """

    def __init__(self, keys: Sequence[OperatorKey], retired: Sequence[OperatorKey] = ()) -> None:
        if not keys:
            raise KeyUnusable("at least one operator key is required")
        self._trusted = tuple(keys)
        self._keys = tuple(dict.fromkeys((*keys, *retired)))

    @property
    def keys(self) -> tuple[OperatorKey, ...]:
        """All keys, including retired ones. Returns the same tuple object until the keys change."""
        return self._keys

    @property
    def trusted(self) -> tuple[OperatorKey, ...]:
        return self._trusted

    def seal(self, key: ec.EllipticCurvePrivateKey, cluster_id: str, key_id: str, nonce: bytes) -> SealedKey:
        """Encrypts a CA key with the first operator key. `nonce` is 12 random bytes, never used before."""
        plain = key.private_bytes(
            serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        first = self.keys[0]
        sealed = AESGCM(first.secret).encrypt(nonce, plain, _associated_data(cluster_id, key_id))
        return SealedKey(key_id, first.fingerprint, nonce, sealed)

    def open(self, sealed: SealedKey, cluster_id: str) -> ec.EllipticCurvePrivateKey:
        """Decrypts a CA key. Raises KeyUnusable if no operator key fits, or if it is another cluster's."""
        by_fingerprint = {key.fingerprint: key for key in self.keys}
        operator = by_fingerprint.get(sealed.sealed_by)
        if operator is None:
            raise KeyUnusable(
                f"operator key: the CA's key is encrypted by {sealed.sealed_by}, but this server has "
                f"{', '.join(by_fingerprint)}; specify the operator key that this cluster was set up with"
            )
        try:
            plain = AESGCM(operator.secret).decrypt(
                sealed.nonce, sealed.ciphertext, _associated_data(cluster_id, sealed.key_id)
            )
            key = serialization.load_der_private_key(plain, password=None)
        except InvalidTag, ValueError, TypeError:
            # Hide the original exception, because its message may quote the key.
            raise KeyUnusable(
                f"the stored CA key {sealed.key_id} is damaged or from another cluster; restore from a backup"
            ) from None
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise KeyUnusable(f"the stored CA key {sealed.key_id} is not an EC key; restore from a backup")
        return key

    def is_current(self, sealed: SealedKey) -> bool:
        """Whether the current operator key encrypted `sealed`. If not, the caller should re-encrypt it."""
        return sealed.sealed_by == self.keys[0].fingerprint


def _associated_data(cluster_id: str, key_id: str) -> bytes:
    """Returns AES-GCM's associated data. It is unambiguous, because neither id contains the NUL separator."""
    return b"\0".join((b"weft ca key 1", cluster_id.encode(), key_id.encode()))
