"""The external forms of roots and chains: descriptions, PEM and serial numbers. Sans-IO."""

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import NameOID

from .errors import IssueRefused

NAME_CHARS_MAX = 64  # the limit of a common name (RFC 5280, A.1), which an external CA may exceed


@dataclass(frozen=True, slots=True)
class RootDescription:
    """A root as `/v1/connect/ca/roots` shows it."""

    id: str  # SHA-1 of the certificate in hex with colons, as in Consul; not used for security
    name: str
    serial: int
    signing_key_id: str  # subject key identifier, hex with colons
    not_before: datetime
    not_after: datetime
    pem: str
    private_key_type: str  # "ec" or "rsa"
    private_key_bits: int


def describe_root(root_der: bytes) -> RootDescription:
    """Returns the API's description of a root certificate. Raises IssueRefused if it is not a certificate."""
    root = read_der(root_der)
    key = root.public_key()
    key_id = root.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest
    names = root.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    name = str(names[0].value) if names else root.subject.rfc4514_string()
    return RootDescription(
        id=colon_hex(hashlib.sha1(root_der, usedforsecurity=False).digest()),
        name="".join(character if character.isprintable() else "?" for character in name[:NAME_CHARS_MAX])
        or "?",
        serial=root.serial_number,
        signing_key_id=colon_hex(key_id),
        not_before=root.not_valid_before_utc,
        not_after=root.not_valid_after_utc,
        pem=der_to_pem(root_der),
        private_key_type="rsa" if isinstance(key, rsa.RSAPublicKey) else "ec",
        private_key_bits=key.key_size if isinstance(key, rsa.RSAPublicKey | ec.EllipticCurvePublicKey) else 0,
    )


def comparable_subject(root: x509.Certificate) -> tuple[str, ...]:
    """Returns the subject with case and repeated spaces normalised, as OpenSSL does to compare names."""
    return tuple(" ".join(str(part.value).lower().split()) for part in root.subject)


def read_der(der: bytes) -> x509.Certificate:
    """Parses a DER certificate. Raises IssueRefused when `der` is not a certificate."""
    try:
        return x509.load_der_x509_certificate(der)
    except ValueError as error:
        raise IssueRefused("not a DER certificate") from error


def der_to_pem(der: bytes) -> str:
    return read_der(der).public_bytes(serialization.Encoding.PEM).decode()


def certificate_pem(certificate: x509.Certificate) -> str:
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def chain_to_pem(chain_der: Iterable[bytes]) -> bytes:
    return "".join(der_to_pem(der) for der in chain_der).encode()


def serial_bytes(serial: int) -> bytes:
    """Encodes a serial number for revocations: big-endian, without a leading zero."""
    return serial.to_bytes((serial.bit_length() + 7) // 8, "big")


def colon_hex(octets: bytes) -> str:
    return octets.hex(":")
