"""Encrypts ("seals") the private keys of gateways' certificates before they enter the log.

Only gateways get the decrypted keys. The cipher is AES-256-GCM, under a key derived from the operator key.
The associated data is the certificate's label.
"""

import base64
import hashlib
from contextlib import suppress
from dataclasses import replace
from functools import partial

import structlog
from cryptography import x509
from cryptography.exceptions import InvalidTag, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from ca.errors import KeyUnusable
from ca.sealing import NONCE_BYTES, Keyring, OperatorKey
from weft.identity.tls import https_server_context
from weft.kernel import pem
from weft.kernel.errors import ConfigError
from weft.pb.mesh.v1 import mesh_pb2 as pb

from ..acl.secrets import derive_key, is_placeholder
from ..catalog.cross_table.entries import set_config_entry
from ..catalog.state import State
from ..catalog.tables.acme_orders import ACME_ORDERS, set_acme_order
from ..catalog.tables.config_entries import get_config, read_config_entries
from ..catalog.tables.retired_keys import RETIRED_KEYS, reseal_retired_key
from ..catalog.tables.spare_certificates import SPARES, get_key_pair, set_spare_key
from ..config_entries.errors import InvalidEntry
from ..config_entries.ingress_gateways import InlineCertificate
from ..config_entries.ingress_parts import acme_label, certificate_key
from ..config_entries.kinds import encode_entry
from ..errors import CommandRefused, RetryLater
from ..replica.writer import Entropy, Writer

RSA_BITS_MIN = 2048  # NIST SP 800-131A
_INGRESS = "ingress"
ACCOUNT = "ACME account"  # the label of its key; no certificate's label has a space


log = structlog.get_logger(__name__)


class CertificateKeys:
    """Encrypts and decrypts the private keys of certificates. An encrypted key is stored as `<fingerprint of
    the operator key>:<nonce and ciphertext in base64>`."""

    def __init__(self, keyring: Keyring, entropy: Entropy) -> None:
        self._keyring = keyring
        self._entropy = entropy

    def seal_entry(self, state: State, entry: InlineCertificate) -> InlineCertificate:
        """Encrypts the private key in `entry`. An unchanged key keeps its ciphertext. Raises InvalidEntry."""
        stored = get_config(state, entry.kind, entry.name)
        stored_key = ""
        if isinstance(stored, InlineCertificate):
            with suppress(KeyUnusable):
                stored_key = self.open(state, stored.name, stored.private_key)
        key_pem = stored_key if is_placeholder(entry.private_key) else entry.private_key
        if not key_pem:
            raise InvalidEntry("PrivateKey", "there is no stored key to reuse; specify the key as PEM")
        chain, key = validate_key_pair(entry.certificate, key_pem)
        if (
            isinstance(stored, InlineCertificate)
            and key == stored_key
            and self._is_current(stored.private_key)
        ):
            return replace(entry, certificate=chain, private_key=stored.private_key)
        return replace(entry, certificate=chain, private_key=self.seal(state, entry.name, key))

    def add_private_keys(self, state: State, resources: dict[str, pb.Resource]) -> dict[str, pb.Resource]:
        """Adds the decrypted private keys to a gateway's ingress resource. The resource's version need not
        change, because each certificate has only one matching key."""
        if _INGRESS not in resources:
            return resources
        resource = pb.Resource()
        resource.CopyFrom(resources[_INGRESS])
        for name, certificate in sorted(resource.ingress.certificates.items()):
            pair = get_key_pair(state, name)
            try:
                certificate.key_pem = self.open(state, pair.origin, pair.private_key)
            except KeyUnusable as error:
                log.error("failed to decrypt a gateway certificate's key", error=str(error))
                digest = hashlib.sha256(f"{resource.version} {name}".encode()).hexdigest()
                resource.version = digest[: len(resource.version)]
        return {**resources, _INGRESS: resource}

    async def reseal(self, writer: Writer) -> None:
        """Re-encrypts the private keys under the current operator key. Raises the errors of Log.propose."""
        state = writer.view()
        for row in read_config_entries(state, InlineCertificate.KIND).rows:
            if isinstance(row.entry, InlineCertificate) and not self._is_current(row.entry.private_key):
                # Safe to ignore: `add_private_keys` logs KeyUnusable; CommandRefused means another write won.
                with suppress(KeyUnusable, CommandRefused):
                    key = self._reseal_key(state, row.name, row.entry.private_key)
                    body = encode_entry(replace(row.entry, private_key=key))
                    await writer.propose(
                        partial(set_config_entry, body=body, expected_index=row.indexes.modify)
                    )
                    log.info("certificate key re-encrypted", certificate=row.name)
        for order in state[ACME_ORDERS].values():
            if not all(map(self._is_current, filter(None, (order.account_key, order.private_key)))):
                with suppress(KeyUnusable, CommandRefused):
                    key = order.private_key and self._reseal_key(
                        state, acme_label(order.name), order.private_key
                    )
                    account = order.account_key and self._reseal_key(state, ACCOUNT, order.account_key)
                    anew = replace(order, private_key=key, account_key=account)
                    await writer.propose(partial(set_acme_order, row=anew))
        for retired in state[RETIRED_KEYS].values():
            if not self._is_current(retired.private_key):
                with suppress(KeyUnusable):
                    key = self._reseal_key(state, retired.label, retired.private_key)
                    await writer.propose(partial(reseal_retired_key, row=retired, private_key=key))
        for spare in state[SPARES].values():
            if not self._is_current(spare.private_key):
                with suppress(KeyUnusable):
                    key = self._reseal_key(state, spare.origin, spare.private_key)
                    await writer.propose(partial(set_spare_key, row=spare, private_key=key))

    def _is_current(self, sealed: str) -> bool:
        return sealed.startswith(self._keyring.keys[0].fingerprint)

    def _reseal_key(self, state: State, label: str, sealed: str) -> str:
        return self.seal(state, label, self.open(state, label, sealed))

    def seal(self, state: State, label: str, key: str) -> str:
        nonce = self._entropy(NONCE_BYTES)
        operator = self._keyring.keys[0]
        sealed = nonce + _cipher(state, operator).encrypt(nonce, key.encode(), label.encode())
        return f"{operator.fingerprint}:{base64.b64encode(sealed).decode()}"

    def open(self, state: State, label: str, stored: str) -> str:
        """Decrypts the stored private key of the certificate `label`, and returns it as PEM.

        Raises KeyUnusable if no operator key decrypts it.
        """
        fingerprint, _, text = stored.partition(":")
        for operator in (key for key in self._keyring.keys if key.fingerprint == fingerprint):
            with suppress(InvalidTag, ValueError):
                sealed = base64.b64decode(text)
                nonce = sealed[:NONCE_BYTES]
                rest = sealed[NONCE_BYTES:]
                return _cipher(state, operator).decrypt(nonce, rest, label.encode()).decode()
        kind, name = certificate_key(label)
        raise KeyUnusable(f"{kind} {name!r}: no operator key decrypts its key; rewrite the entry")


def _cipher(state: State, operator: OperatorKey) -> AESGCM:
    if state.cluster is None:
        raise RetryLater("the cluster is not initialised yet: wait for a leader")
    return AESGCM(derive_key(operator, state.cluster.id, b"weft certificate key 1"))


def validate_key_pair(certificate: str, private_key: str) -> tuple[str, str]:
    """Validates a certificate chain and its key, and returns both as PEM. Removes any private key that was
    pasted into the chain, because API reads show the chain."""
    try:
        chain = pem.certificates(certificate.encode(), "Certificate")
        key = pem.private_key(private_key.encode(), "PrivateKey")
        _check_pair(chain, key)
        https_server_context(chain, key)
    except ConfigError as error:
        raise InvalidEntry("", str(error)) from None
    return chain.decode(), key.decode()


def _check_pair(chain: bytes, key: bytes) -> None:
    try:
        public = x509.load_pem_x509_certificates(chain)[0].public_key()
    except ValueError, UnsupportedAlgorithm, x509.InvalidVersion:
        raise InvalidEntry("Certificate", "cannot be read; specify X.509 certificates as PEM") from None
    try:
        # Skip RSA validation: only the public key is used here, and testing large primes stalls the server.
        own = load_pem_private_key(key, None, unsafe_skip_rsa_key_validation=True).public_key()
    except ValueError, TypeError, UnsupportedAlgorithm:
        raise InvalidEntry("PrivateKey", "cannot be read; use an RSA, ECDSA or Ed25519 key as PEM") from None
    if own != public:
        raise InvalidEntry("PrivateKey", "does not match the first certificate; put its certificate first")
    if isinstance(public, rsa.RSAPublicKey) and public.key_size < RSA_BITS_MIN:
        raise InvalidEntry("PrivateKey", f"has {public.key_size} bits; use at least {RSA_BITS_MIN}")
