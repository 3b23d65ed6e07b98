"""The registry's own certificate. It has a separate root, so no service's leaf can pose as a server."""

import time
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Protocol

import grpc
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from ca.authority import LEAF_TTL_DEFAULT, LEAF_TTL_MIN, IssuedLeaf
from ca.bundle import chain_to_pem, der_to_pem
from ca.provider import KeyProvider, private_pem
from ca.server_identity import issue_server, new_server_root
from weft.kernel.clock import Clock
from weft.kernel.errors import ConfigError
from weft.kernel.files import read_private, write_private
from weft.kernel.presence import exists

from ..replica.writer import Entropy
from .errors import KeyMismatch
from .serial import new_serial

Pair = tuple[bytes, bytes]
"""A private key and its chain, as PEM. The chain includes the root, for a joining agent's pin check."""


class ServerTls(Protocol):
    """The registry's TLS identity towards sidecars."""

    @property
    def root_pem(self) -> str:
        """The root that sidecars pin."""
        ...

    def credentials(self) -> grpc.ServerCredentials:
        """TLS for a gRPC server. Callers prove themselves by credential, not by certificate."""
        ...

    def key_and_chain(self) -> Pair: ...


class ServerIdentity:
    """Issues the gRPC listener's certificate anew at half its life, without a restart."""

    def __init__(
        self,
        root: x509.Certificate,
        provider: KeyProvider,
        hosts: Sequence[str],
        clock: Clock,
        entropy: Entropy,
    ) -> None:
        self._root = root
        self._provider = provider
        self._hosts = tuple(hosts)
        self._clock = clock
        self._entropy = entropy
        self._renew_at = datetime.min.replace(tzinfo=UTC)
        self._current: Pair = (b"", b"")

    @property
    def root_pem(self) -> str:
        return der_to_pem(self._root.public_bytes(Encoding.DER))

    def credentials(self) -> grpc.ServerCredentials:
        return listener_credentials(self.key_and_chain)

    def key_and_chain(self) -> Pair:
        if self._now() >= self._renew_at:
            self._current = self._issue()
        return self._current

    def _issue(self) -> Pair:
        key = ec.generate_private_key(ec.SECP256R1())
        now = self._now()
        issued: IssuedLeaf = issue_server(
            self._root, self._provider.key(), key.public_key(), self._hosts, new_serial(self._entropy), now
        )
        self._renew_at = now + LEAF_TTL_DEFAULT / 2
        return private_pem(key), chain_to_pem([issued.leaf_der]) + self.root_pem.encode()

    def _now(self) -> datetime:
        """The current time, clamped to the root's validity so that a wrong clock cannot block issuing."""
        now = datetime.fromtimestamp(self._clock.wall(), UTC)
        return min(max(now, self._root.not_valid_before_utc), self._root.not_valid_after_utc - LEAF_TTL_MIN)


def listener_credentials(
    pair: Callable[[], Pair], callers_pem: Callable[[], bytes] | None = None
) -> grpc.ServerCredentials:
    """Builds a gRPC server's TLS credentials. Both callbacks run at handshakes. If `callers_pem` is set,
    a client must present a certificate under one of the roots that it returns."""
    sent: tuple[Pair, bytes | None] = (pair(), callers_pem() if callers_pem else None)
    check_at = 0.0  # the callbacks get a twentieth of the time

    def configuration() -> grpc.ServerCertificateConfiguration:
        return grpc.ssl_server_certificate_configuration([sent[0]], sent[1])

    def fetch() -> grpc.ServerCertificateConfiguration | None:
        nonlocal sent, check_at
        # gRPC holds a lock on all handshakes meanwhile, and each look at a file waits for the GIL again.
        if (began := time.monotonic()) < check_at:
            return None
        now = (pair(), callers_pem() if callers_pem else None)
        check_at = began + min(1.0, 20 * (time.monotonic() - began))
        if now == sent:
            return None  # grpc keeps the current configuration
        sent = now
        return configuration()

    fetched: Any = fetch  # the type stubs do not allow the result None
    return grpc.dynamic_ssl_server_credentials(
        configuration(), fetched, require_client_authentication=callers_pem is not None
    )


def server_root(
    path: Path | None, provider: KeyProvider, datacenter: str, clock: Clock, entropy: Entropy
) -> x509.Certificate:
    """Loads the root at `path`, or creates it. Without a path, the root is not saved.

    Raises KeyMismatch if the file is damaged or does not match the key, KeyUnusable, EnvironmentProblem.
    """
    if path is not None and exists(path):
        return _load(path, provider)
    now = datetime.fromtimestamp(clock.wall(), UTC)
    root = new_server_root(datacenter, provider.key(), new_serial(entropy), now)
    if path is not None:
        write_private(path, der_to_pem(root.public_bytes(Encoding.DER)).encode())
    return root


def _load(path: Path, provider: KeyProvider) -> x509.Certificate:
    try:
        root = x509.load_pem_x509_certificate(read_private(path, "server root"))
    except ConfigError as error:
        raise KeyMismatch(str(error)) from error
    except ValueError as error:
        raise KeyMismatch(f"{path}: not a certificate: restore it from backup") from error
    if root.public_key() != provider.key().public_key():
        raise KeyMismatch(f"{path}: the certificate does not match its key: restore both from one backup")
    return root
