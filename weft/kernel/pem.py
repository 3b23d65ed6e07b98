"""Sans-IO. Converts users' certificates and keys to the plain PEM that every library reads.

Text outside the blocks is skipped, whatever its encoding (RFC 7468 section 2). `label` names the source in
messages, and every function raises ConfigError.
"""

import base64
import re
from collections.abc import Iterator

from .errors import ConfigError
from .text import decode, decode_base64

_BOUNDARY = re.compile(r"-----(BEGIN|END) ([A-Z0-9 ]{1,40})-----")
_LINE_CHARS = 64


def certificates(data: bytes, label: str) -> bytes:
    """Returns all certificates of a PEM or DER file, in order."""
    blocks = _parse_blocks(data, label)
    chain = [_normalize_block(kind, body, label) for kind, body in blocks if kind.endswith("CERTIFICATE")]
    return b"".join(chain) or _der_certificate(data, label)


def private_key(data: bytes, label: str) -> bytes:
    """Returns the first private key of a PEM or DER file."""
    for kind, body in _parse_blocks(data, label):
        if kind == "ENCRYPTED PRIVATE KEY" or "4,ENCRYPTED" in body:
            raise _encrypted_key_error(label)
        if kind.endswith("PRIVATE KEY"):
            return _normalize_block(kind, body, label)
    return _der_key(data, label)


def _parse_blocks(data: bytes, label: str) -> Iterator[tuple[str, str]]:
    """Yields each block's kind and content. Refuses a block without END, as in a half-written file."""
    text = decode(data, label, errors="replace")
    boundaries = _BOUNDARY.finditer(text)
    for begin in boundaries:
        if begin[1] == "END" or text[max(0, begin.start() - 4) : begin.start()].rstrip(" ").endswith("#"):
            continue  # a block that was turned into a comment
        end = next(boundaries, None)
        if end is None or end.groups() != ("END", begin[2]):
            raise ConfigError(f"{label}: BEGIN {begin[2]} has no END; copy the whole file")
        yield begin[2], text[begin.end() : end.start()]


def _normalize_block(kind: str, body: str, label: str) -> bytes:
    return _encode_block(kind, decode_base64("".join(body.split()), f"{label}: the text after BEGIN {kind}"))


def _encode_block(kind: str, der: bytes) -> bytes:
    text = base64.b64encode(der).decode()
    lines = (text[at : at + _LINE_CHARS] for at in range(0, len(text), _LINE_CHARS))
    return "\n".join((f"-----BEGIN {kind}-----", *lines, f"-----END {kind}-----\n")).encode()


def _der_certificate(data: bytes, label: str) -> bytes:
    from cryptography import x509  # slow to import, and most files are PEM

    try:
        x509.load_der_x509_certificate(data)
    except (ValueError, x509.InvalidVersion):
        raise ConfigError(f"{label}: is not a certificate; use a PEM file with BEGIN CERTIFICATE") from None
    return _encode_block("CERTIFICATE", data)


def _der_key(data: bytes, label: str) -> bytes:
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives import serialization as forms

    try:
        key = forms.load_der_private_key(data, None)
    except TypeError:  # the key needs a password
        raise _encrypted_key_error(label) from None
    except (ValueError, UnsupportedAlgorithm):
        raise ConfigError(f"{label}: is not a private key; specify a PEM private key file") from None
    return key.private_bytes(forms.Encoding.PEM, forms.PrivateFormat.PKCS8, forms.NoEncryption())


def _encrypted_key_error(label: str) -> ConfigError:
    return ConfigError(f"{label}: the key is encrypted; decrypt it with: openssl pkey -in FILE -out NEW")
