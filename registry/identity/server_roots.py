"""The roots under which the servers issue their own certificates, and their keys. Sans-IO.

A rotation has three steps: the next root is trusted too, it signs, and the old root is retired.
"""

from dataclasses import dataclass, field, replace
from typing import Self

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from ..catalog.tables.cluster_secrets import RootsRow

FORMER_KEYS_MAX = 32  # each opens the servers' secrets in the snapshots of its time


@dataclass(frozen=True, slots=True)
class ServerRoots:
    """`pem` has the trusted roots, oldest first. `key_pem` signs, and is "" with own certificates.

    `generation` counts the steps of all rotations.
    """

    pem: str
    key_pem: str = field(repr=False)
    next_key_pem: str = field(default="", repr=False)
    former_key_pems: tuple[str, ...] = field(default=(), repr=False)
    generation: int = 0

    @property
    def certificates(self) -> list[x509.Certificate]:
        return x509.load_pem_x509_certificates(self.pem.encode())

    @property
    def key(self) -> ec.EllipticCurvePrivateKey:
        return load_key(self.key_pem)

    @property
    def signer(self) -> x509.Certificate:
        return next(root for root in self.certificates if _is_key_of(root, self.key_pem))

    @property
    def is_rotating(self) -> bool:
        return len(self.certificates) > 1

    @property
    def is_switched(self) -> bool:
        return _is_key_of(self.certificates[-1], self.key_pem)

    @property
    def newest_key_pem(self) -> str:
        """The key of the newest root, or "" if this server has yet to get it."""
        newest = self.certificates[-1]
        return next((pem for pem in (self.key_pem, self.next_key_pem) if _is_key_of(newest, pem)), "")

    @property
    def opening_key_pems(self) -> tuple[str, ...]:
        """The keys that may have sealed the servers' secrets, newest first."""
        return self.key_pem, *self.former_key_pems

    def check(self) -> None:
        """Raises ValueError, TypeError or UnsupportedAlgorithm unless all keys load, and one is a root's."""
        for pem in filter(None, (*self.opening_key_pems, self.next_key_pem)):
            load_key(pem)
        if not any(_is_key_of(root, self.key_pem) for root in self.certificates):
            raise ValueError("no root has this key")

    def with_next_key(self, pem: str) -> Self:
        """Returns the roots with `pem`, if that is the missing key of the newest root."""
        is_wanted = not self.newest_key_pem and _is_key_of(self.certificates[-1], pem)
        return replace(self, next_key_pem=pem) if is_wanted else self

    def after(self, row: RootsRow) -> Self | None:
        """Returns the roots after the steps up to `row`, or None if the key that then signs is missing."""
        if row.generation <= self.generation:
            return self
        following = replace(self, pem=row.pem, generation=row.generation)
        signer = following.certificates[-1 if row.is_switched else 0]
        if _is_key_of(signer, self.key_pem):
            return following
        if not _is_key_of(signer, self.next_key_pem):
            return None
        former = self.opening_key_pems[:FORMER_KEYS_MAX]
        return replace(following, key_pem=self.next_key_pem, next_key_pem="", former_key_pems=former)


def load_key(pem: str) -> ec.EllipticCurvePrivateKey:
    """Raises ValueError, TypeError, UnsupportedAlgorithm."""
    key = load_pem_private_key(pem.encode(), None)
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise TypeError("the server CA's key must be an EC key")
    return key


def _is_key_of(root: x509.Certificate, key_pem: str) -> bool:
    return bool(key_pem) and root.public_key() == load_key(key_pem).public_key()
