"""Protects token secrets in the log. Each is stored as an HMAC for lookup, and encrypted ("sealed").

The HMAC and the encryption use separate keys, which HKDF (RFC 5869) derives from the operator key. So a
reader of the log or a snapshot can neither use a token nor test a guess.
"""

import hashlib
import hmac
from collections.abc import Iterator
from dataclasses import dataclass, field

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from ca.errors import KeyUnusable
from ca.sealing import NONCE_BYTES, OPERATOR_KEY_BYTES, OperatorKey

from ..errors import InvalidCommand

HIDDEN = "<hidden>"
"""Consul's placeholder for a secret that the reader may not see."""
_PLACEHOLDERS = frozenset((HIDDEN, r"\u003chidden\u003e", "[redacted]"))
"""All placeholders that the API shows for secrets. The second is HIDDEN as Go writes it in JSON."""
SECRET_CHARS_MAX = 256
SEALED_BYTES_MAX = 4 * SECRET_CHARS_MAX + 16  # up to 4 bytes per character, plus the AES-GCM tag
HMAC_BYTES = hashlib.sha256().digest_size


def is_placeholder(secret: str) -> bool:
    """Whether the text is a placeholder, which must never work as a secret."""
    return secret in _PLACEHOLDERS


def reject_placeholder(field: str, secret: str) -> None:
    """Raises InvalidCommand, naming `field`, if the secret is a placeholder."""
    if is_placeholder(secret):
        raise InvalidCommand(f"{field}: {secret} is a placeholder; specify the real secret")


@dataclass(frozen=True, slots=True)
class SealedSecret:
    """A token's secret. `code` is its HMAC, for lookup. The operator key decrypts `ciphertext`."""

    code: bytes = field(default=b"", repr=False)
    sealed_by: str = ""  # the fingerprint of the operator key behind both `code` and `ciphertext`
    nonce: bytes = b""
    ciphertext: bytes = field(default=b"", repr=False)


class SecretBox:
    """Encrypts token secrets with the first operator key. Finds and decrypts them with any of the keys."""

    def __init__(self, keys: tuple[OperatorKey, ...], cluster_id: str) -> None:
        """Derives an encryption key and an HMAC key from each operator key. Raises KeyUnusable if none."""
        if not keys:
            raise KeyUnusable("no operator key is configured")
        self._encryption_keys = {
            key.fingerprint: derive_key(key, cluster_id, b"weft acl seal 1") for key in keys
        }
        self._hmac_keys = [derive_key(key, cluster_id, b"weft acl code 1") for key in keys]
        self._first = keys[0].fingerprint
        self.fingerprints = tuple(self._encryption_keys)

    def seal(self, secret: str, accessor_id: str, nonce: bytes) -> SealedSecret:
        """Encrypts a secret and computes its HMAC. `nonce` must be 12 random bytes, never used before."""
        assert len(nonce) == NONCE_BYTES
        sealer = AESGCM(self._encryption_keys[self._first])
        ciphertext = sealer.encrypt(nonce, secret.encode(), accessor_id.encode())
        return SealedSecret(_compute_hmac(self._hmac_keys[0], secret), self._first, nonce, ciphertext)

    def lookup_hmacs(self, secret: str) -> Iterator[bytes]:
        for key in self._hmac_keys:
            yield _compute_hmac(key, secret)

    def open(self, sealed: SealedSecret, accessor_id: str) -> str:
        """Decrypts a secret. Raises KeyUnusable if its operator key is gone, or the data is damaged."""
        key = self._encryption_keys.get(sealed.sealed_by)
        if key is None:
            raise KeyUnusable(
                f"operator key: token {accessor_id} is encrypted with the missing key {sealed.sealed_by}; "
                "also specify that key, after the current key"
            )
        try:
            return AESGCM(key).decrypt(sealed.nonce, sealed.ciphertext, accessor_id.encode()).decode()
        except InvalidTag, ValueError:
            raise KeyUnusable(f"token {accessor_id} is damaged, or from another cluster") from None


def derive_key(key: OperatorKey, cluster_id: str, purpose: bytes) -> bytes:
    """A key for one purpose in one cluster (HKDF with SHA-256)."""
    derivation = HKDF(hashes.SHA256(), OPERATOR_KEY_BYTES, salt=cluster_id.encode(), info=purpose)
    return derivation.derive(key.secret)


def _compute_hmac(key: bytes, secret: str) -> bytes:
    return hmac.digest(key, secret.encode(), "sha256")
