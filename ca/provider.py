"""Stores a CA's private key, behind an interface that an external key service could also implement.

The CA uses the private key only through `sign`, so the key may stay inside a device.
"""

from pathlib import Path
from typing import Protocol

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from weft.kernel import pem
from weft.kernel.errors import ConfigError
from weft.kernel.files import read_private, write_private
from weft.kernel.presence import exists

from .errors import KeyUnusable


class KeyProvider(Protocol):
    """Holds one signing key, P-256."""

    def key(self) -> ec.EllipticCurvePrivateKey:
        """Creates the key at the first call, and then always returns that key. Raises KeyUnusable."""
        ...


class MemoryKey:
    def __init__(self) -> None:
        self._key: ec.EllipticCurvePrivateKey | None = None

    def key(self) -> ec.EllipticCurvePrivateKey:
        if self._key is None:
            self._key = ec.generate_private_key(ec.SECP256R1())
        return self._key


class FileKey:
    """A key in a file of mode 0600 (PKCS#8, PEM). Its directory must exist."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._key: ec.EllipticCurvePrivateKey | None = None

    def key(self) -> ec.EllipticCurvePrivateKey:
        if self._key is None:
            self._key = self._load() if exists(self._path) else self._generate()
        return self._key

    def _load(self) -> ec.EllipticCurvePrivateKey:
        label = f"CA key file {self._path}"
        try:
            data = read_private(self._path, "CA key")
        except ConfigError as error:
            raise KeyUnusable(str(error)) from error
        try:
            key = serialization.load_pem_private_key(pem.private_key(data, label), password=None)
        except ConfigError as error:
            raise KeyUnusable(f"{error}, or restore it from backup") from error
        except ValueError, TypeError:
            # Hide the original exception, because its message may quote the key file.
            raise KeyUnusable(
                f"CA key file {self._path}: not a private key; restore it from backup"
            ) from None
        if not isinstance(key, ec.EllipticCurvePrivateKey) or not isinstance(key.curve, ec.SECP256R1):
            raise KeyUnusable(f"CA key file {self._path}: not a P-256 key; restore the right one")
        return key

    def _generate(self) -> ec.EllipticCurvePrivateKey:
        key = ec.generate_private_key(ec.SECP256R1())
        write_private(self._path, private_pem(key))
        return key


def private_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
