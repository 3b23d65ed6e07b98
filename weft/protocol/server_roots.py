"""Compares bundles of the servers' roots. A bundle has two while that root is rotated. Sans-IO."""

import hashlib
import re
from functools import lru_cache

DIGEST_BYTES = 32
_CERTIFICATE = re.compile(r"BEGINCERTIFICATE-+([^-]+)")


def certificates_in(pem: str) -> frozenset[str]:
    return frozenset(_CERTIFICATE.findall("".join(pem.split())))


@lru_cache(4)
def roots_digest(pem: str) -> bytes:
    """Names a bundle, whatever its order and its line breaks."""
    return hashlib.sha256(" ".join(sorted(certificates_in(pem))).encode()).digest()


def may_follow(known: str, announced: str) -> bool:
    """Whether a client may replace its roots. Each step of a rotation keeps one of them."""
    return not certificates_in(known).isdisjoint(certificates_in(announced))
