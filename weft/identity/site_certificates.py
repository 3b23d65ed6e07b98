"""Reads a web server's certificate, and picks the one that a host gets. Sans-IO.

Gateways pick by this rule at each handshake, and the registry reports by it. Times are Unix seconds.
"""

from collections.abc import Collection, Iterable
from functools import lru_cache
from typing import NamedTuple

from cryptography import x509

# A certificate is ending in the last quarter of its life, but for at most two weeks. Renewals come earlier.
# The alert WeftSiteCertificateExpiring has the same figures.
ENDING_SHARE = 1 / 4
ENDING_S_MAX = 14 * 86400


class Leaf(NamedTuple):
    """The first certificate of a chain. `names` are its DNS names, in lower case."""

    names: tuple[str, ...] = ()
    not_before: float = 0
    not_after: float = 0

    @property
    def life_s(self) -> float:
        return self.not_after - self.not_before

    def is_valid(self, now: float) -> bool:
        return self.not_before <= now < self.not_after

    def expires_soon(self, now: float) -> bool:
        return self.not_after - now < min(self.life_s * ENDING_SHARE, ENDING_S_MAX)


@lru_cache(1024)
def parse_leaf(chain_pem: str) -> Leaf:
    """Returns the DNS names and validity period of a chain's first certificate.

    An unreadable certificate has no names, and is never valid.
    """
    try:
        first = x509.load_pem_x509_certificates(chain_pem.encode())[0]
        times = first.not_valid_before_utc.timestamp(), first.not_valid_after_utc.timestamp()
        found = [
            extension.value
            for extension in first.extensions
            if isinstance(extension.value, x509.SubjectAlternativeName)
        ]
    except ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType, x509.InvalidVersion:
        return Leaf()
    return Leaf(
        tuple(name.lower() for alt_names in found for name in alt_names.get_values_for_type(x509.DNSName)),
        *times,
    )


def wildcard_of(host: str) -> str:
    """Returns the wildcard name that covers `host`, with "*" for its first label (RFC 9525, 6.3)."""
    return "*." + host.partition(".")[2]


def covers_host(names: Collection[str], host: str) -> bool:
    return host in names or wildcard_of(host) in names


class Candidate[T](NamedTuple):
    """One of a port's certificates. A spare is one that the port's listeners do not name."""

    value: T
    leaf: Leaf
    is_spare: bool = False

    def rank(self, now: float) -> tuple[bool, bool, float]:
        """Returns a sort key that is highest for the certificate to serve.

        Valid ones come first, then those that a listener names, then those that do not expire soon. One that
        expires soon is replaced early, because a client's clock may be ahead.
        """
        is_valid = self.leaf.is_valid(now)
        is_sound = is_valid and not self.leaf.expires_soon(now)
        return is_valid, not self.is_spare, float("inf") if is_sound else self.leaf.not_after


class CertificateSelector[T]:
    """The certificates of one port, in the order of its listeners."""

    def __init__(self, offers: Iterable[Candidate[T]]) -> None:
        self.all = tuple(offers)
        self._by_name: dict[str, list[Candidate[T]]] = {}
        for offer in self.all:
            for name in offer.leaf.names:
                self._by_name.setdefault(name, []).append(offer)

    def select(self, host: str, now: float) -> Candidate[T] | None:
        """Returns the best-ranked certificate that covers `host`, or None.

        Ties go to an exact name, then to the first certificate.
        """
        covering = (offer for name in (host, wildcard_of(host)) for offer in self._by_name.get(name, ()))
        return max(covering, key=lambda offer: offer.rank(now), default=None)

    def default(self, now: float) -> Candidate[T] | None:
        """The first certificate. If that is not valid, a valid one, preferably for the same hosts."""
        first = self.all[0] if self.all else None
        if first is None or first.leaf.is_valid(now):
            return first
        names = set(first.leaf.names)
        return max(
            self.all, key=lambda offer: (offer.leaf.is_valid(now), not names.isdisjoint(offer.leaf.names))
        )
