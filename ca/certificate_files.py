"""Reads the certificates that an external CA hands out. Sans-IO."""

from cryptography import x509

from weft.kernel import pem

from .errors import ChainRefused

FILE_BYTES_MAX = 256 * 1024  # over a hundred certificates; a chain has a handful


def read_certificates(data: bytes, label: str) -> list[x509.Certificate]:
    """Returns the certificates of one file, which `label` names in messages. Raises UsageError."""
    if len(data) > FILE_BYTES_MAX:
        raise ChainRefused(
            f"{label}: has over {FILE_BYTES_MAX} bytes; give only the certificates of the chain"
        )
    kinds = [kind for kind, _ in pem.parse_blocks(data, label)]
    if any("PRIVATE KEY" in kind for kind in kinds):
        raise ChainRefused(f"{label}: holds a private key; remove it, because Weft needs only certificates")
    if kinds and all("REQUEST" in kind for kind in kinds):
        raise ChainRefused(f"{label}: is a signing request; have your CA sign it, and give the certificate")
    found: list[x509.Certificate] = []
    for _, der in pem.certificate_blocks(data, label):
        try:
            found.append(x509.load_der_x509_certificate(_first_element(der)))
        except ValueError, x509.InvalidVersion:
            raise ChainRefused(f"{label}: certificate {len(found) + 1} is damaged; copy it again") from None
    return found


def _first_element(der: bytes) -> bytes:
    """Returns the certificate without the trust settings that OpenSSL may append to it.

    A certificate is longer than 127 bytes, so DER always writes its length in the long form.
    """
    start = 2 + (int.from_bytes(der[1:2]) & 0x7F)
    return der[: start + int.from_bytes(der[2:start])]
