"""Client certificates at an ingress gateway: which ones a port accepts, and what the service learns."""

import base64
import ssl
from contextlib import suppress
from functools import lru_cache
from typing import NamedTuple
from urllib.parse import quote

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from weft.identity.tls import peer_chain
from weft.kernel import pem
from weft.kernel.errors import ConfigError
from weft.proxy_rules.headers import CLIENT_CERT, CLIENT_SUBJECT

from ..h2.block import Field

CHAIN_MAX = 8  # certificates of a client that are kept
UNREADABLE = (
    ValueError,
    TypeError,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
    x509.InvalidVersion,
)
_PRINTABLE = "".join(map(chr, range(0x20, 0x7F))).replace("%", "")


class ClientCertificate(NamedTuple):
    chain: tuple[x509.Certificate, ...]  # leaf first
    not_after: float
    principal: str  # as in Envoy: the first URI, else the first DNS name, else the subject
    fields: tuple[Field, ...]


def client_certificate(handshake: ssl.SSLObject) -> ClientCertificate | None:
    """Reads the certificate that OpenSSL has verified, if the client has one. Raises one of UNREADABLE."""
    der = handshake.getpeercert(binary_form=True)
    if der is None:
        return None
    leaf, *issuers = map(x509.load_der_x509_certificate, (der, *peer_chain(handshake)[1:CHAIN_MAX]))
    alt_names = [
        extension.value
        for extension in leaf.extensions
        if isinstance(extension.value, x509.SubjectAlternativeName)
    ]
    kinds = x509.UniformResourceIdentifier, x509.DNSName
    names = (
        name
        for kind in kinds
        for alternatives in alt_names
        for name in alternatives.get_values_for_type(kind)
    )
    subject = leaf.subject.rfc4514_string()
    shown = quote(subject, safe=_PRINTABLE).replace("\\ ", "\\20")  # a value may not end in a space
    fields = (CLIENT_CERT, b":%b:" % base64.b64encode(der)), (CLIENT_SUBJECT, shown.encode())
    return ClientCertificate(
        (leaf, *issuers), leaf.not_valid_after_utc.timestamp(), next(names, subject), fields
    )


class ClientPolicy(NamedTuple):
    """Which client certificates an ingress port accepts. Without `roots_pem`, the port asks for none."""

    roots_pem: bytes
    is_optional: bool

    def apply_to(self, context: ssl.SSLContext) -> None:
        """Makes the TLS context ask for and verify client certificates, if this policy has roots.

        Raises ConfigError or SSLError.
        """
        if self.roots_pem:
            context.load_verify_locations(
                cadata=pem.stored_certificates(self.roots_pem, "CACertificates").decode()
            )
            context.verify_mode = ssl.CERT_OPTIONAL if self.is_optional else ssl.CERT_REQUIRED
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an issuing CA needs no root above it

    def admits(self, client: ClientCertificate | None) -> bool:
        """Whether this policy accepts a connected client that was verified under an earlier policy."""
        if client is None or not self.roots_pem:
            return client is None and (self.is_optional or not self.roots_pem)
        roots = _parse_roots(self.roots_pem)
        for at, certificate in enumerate(client.chain):
            if at and not (_is_ca(certificate) and _has_issued(certificate, client.chain[at - 1])):
                return False
            if certificate in roots or any(_has_issued(root, certificate) for root in roots):
                return True
        return False


@lru_cache(1)
def _parse_roots(roots_pem: bytes) -> list[x509.Certificate]:
    with suppress(ConfigError, *UNREADABLE):
        return x509.load_pem_x509_certificates(pem.stored_certificates(roots_pem, "CACertificates"))
    return []


def _is_ca(certificate: x509.Certificate) -> bool:
    with suppress(x509.ExtensionNotFound, *UNREADABLE):
        return certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    return False


def _has_issued(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    with suppress(InvalidSignature, UnsupportedAlgorithm, *UNREADABLE):
        certificate.verify_directly_issued_by(issuer)
        return True
    return False
