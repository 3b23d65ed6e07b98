"""Converts users' certificates and keys to the plain PEM that every library reads. Sans-IO.

Text outside the blocks is skipped, whatever its encoding (RFC 7468 section 2). `label` names the source in
messages, and every function raises ConfigError.
"""

import base64
import re
import warnings
from collections.abc import Iterator
from contextlib import suppress

from .errors import ConfigError
from .text import decode, decode_base64

_BOUNDARY = re.compile(r"(?P<comment># {0,3})?-----(?P<edge>BEGIN|END) (?P<kind>[A-Z0-9 #]{1,40})-----")
_CUT_BOUNDARY = re.compile(r"^-----B[A-Z0-9 #]*-*\s*\Z", re.MULTILINE)
_SPACE = re.compile(r"\s|\\[rn]")  # a PEM text inside JSON has escaped line ends
_PKCS7_KINDS = ("PKCS7", "PKCS #7 SIGNED DATA", "CMS")
_SIGNED_DATA = bytes.fromhex("06092a864886f70d010702")  # the OID that follows the length of PKCS#7
_FRAGMENT = "fragment"
_LINE_CHARS = 64


def certificates(data: bytes, label: str) -> bytes:
    """Returns all certificates of a file in PEM, DER or PKCS#7, in order."""
    return b"".join(_encode_block(kind, der) for kind, der in certificate_blocks(data, label))


def stored_certificates(text: bytes, label: str) -> bytes:
    """Returns the certificates of a text that the catalog keeps as it was written, such as CACertificates.

    Each server and proxy reads that text by itself, whatever its release. So it must be PEM, and a fragment
    of a block is only text around the others.
    """
    blocks = [(kind, body) for kind, body in _blocks(text, label) if kind.endswith("CERTIFICATE")]
    if not blocks:
        raise ConfigError(f"{label}: is not a certificate; give PEM with BEGIN CERTIFICATE")
    return b"".join(_encode_block(kind, _decode_body(kind, body, label)) for kind, body in blocks)


def certificate_blocks(data: bytes, label: str) -> list[tuple[str, bytes]]:
    """Returns the kind and the DER of each certificate. Only DER and PKCS#7 load the library cryptography."""
    found = []
    for kind, body in parse_blocks(data, label):
        if kind.endswith("CERTIFICATE") or kind in _PKCS7_KINDS:
            der = _decode_body(kind, body, label)
            is_pkcs7 = kind in _PKCS7_KINDS or _is_pkcs7(der)  # AD CS labels PKCS#7 as CERTIFICATE
            found += _der_certificates(der, label) if is_pkcs7 else [(kind, der)]
    return found or _der_certificates(_without_base64(data, label), label)


def private_key(data: bytes, label: str) -> bytes:
    """Returns the first private key of a PEM or DER file."""
    for kind, body in parse_blocks(data, label):
        if kind == "ENCRYPTED PRIVATE KEY" or "4,ENCRYPTED" in body:
            raise _encrypted_key_error(label)
        if kind.endswith("PRIVATE KEY"):
            return _encode_block(kind, _decode_body(kind, body, label))
    return _der_key(data, label)


def parse_blocks(data: bytes, label: str) -> Iterator[tuple[str, str]]:
    """Yields the kind and content of each block that is no comment. Refuses a block that is cut off."""
    for kind, body in _blocks(data, label):
        if kind == _FRAGMENT:
            raise ConfigError(f"{label}: {body}; copy the whole file")
        yield kind, body


def _blocks(data: bytes, label: str) -> Iterator[tuple[str, str]]:
    """Yields each block, and _FRAGMENT with what is wrong for a line that is left of one."""
    text = decode(data, label, errors="replace")
    boundaries = _BOUNDARY.finditer(text)
    is_in_comment = False  # a `#` before BEGIN is enough
    for begin in boundaries:
        kind = begin["kind"]
        if begin["comment"] or (is_in_comment and begin["edge"] == "END"):
            is_in_comment = begin["edge"] == "BEGIN"
        elif begin["edge"] == "END":
            if not text[text.rfind("\n", 0, begin.start()) + 1 : begin.start()].strip():  # else it is prose
                yield _FRAGMENT, f"END {kind} has no BEGIN"
        elif (end := next(boundaries, None)) and end.group("edge", "kind") == ("END", kind):
            yield kind, text[begin.end() : end.start()]
        else:
            raise ConfigError(f"{label}: BEGIN {kind} has no END; copy the whole file")
    if _CUT_BOUNDARY.search(text):
        yield _FRAGMENT, "the last BEGIN has no END"


def _decode_body(kind: str, body: str, label: str) -> bytes:
    return decode_base64(_SPACE.sub("", body), f"{label}: the text after BEGIN {kind}")


def _without_base64(data: bytes, label: str) -> bytes:
    """Returns the DER of a file without blocks. Some CAs show it as bare base64."""
    try:
        return _decode_body("CERTIFICATE", decode(data, label), label)
    except ConfigError:
        return data


def _is_pkcs7(der: bytes) -> bool:
    return _SIGNED_DATA in der[:20]


def _encode_block(kind: str, der: bytes) -> bytes:
    text = base64.b64encode(der).decode()
    lines = (text[at : at + _LINE_CHARS] for at in range(0, len(text), _LINE_CHARS))
    return "\n".join((f"-----BEGIN {kind}-----", *lines, f"-----END {kind}-----\n")).encode()


def _der_certificates(der: bytes, label: str) -> list[tuple[str, bytes]]:
    from cryptography import x509  # slow to import, and most files are PEM
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.serialization import Encoding, pkcs7

    found: list[x509.Certificate] = []
    with (
        suppress(ValueError, x509.InvalidVersion, UnsupportedAlgorithm),
        warnings.catch_warnings(action="ignore"),  # about PKCS#7 in BER, which is read all the same
    ):
        if _is_pkcs7(der):
            unordered = pkcs7.load_der_pkcs7_certificates(der)
            issuers = [certificate.issuer for certificate in unordered]
            found = sorted(
                unordered, key=lambda certificate: issuers.count(certificate.subject)
            )  # TLS needs the leaf first
        else:
            found = [x509.load_der_x509_certificate(der)]
    if not found:
        raise ConfigError(f"{label}: is not a certificate; give certificates as PEM, DER or PKCS#7")
    return [("CERTIFICATE", certificate.public_bytes(Encoding.DER)) for certificate in found]


def _der_key(data: bytes, label: str) -> bytes:
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives import serialization as forms

    try:
        key = forms.load_der_private_key(data, None)
    except TypeError:  # the key needs a password
        raise _encrypted_key_error(label) from None
    except ValueError, UnsupportedAlgorithm:
        raise ConfigError(f"{label}: is not a private key; specify a PEM private key file") from None
    return key.private_bytes(forms.Encoding.PEM, forms.PrivateFormat.PKCS8, forms.NoEncryption())


def _encrypted_key_error(label: str) -> ConfigError:
    return ConfigError(f"{label}: the key is encrypted; decrypt it with: openssl pkey -in FILE -out NEW")
