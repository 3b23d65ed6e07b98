"""Loads a server's TLS certificate, key and root from files.

The operator may replace the files while the server runs, and new handshakes then use them. If the files are
half replaced or damaged, the server logs an error and keeps the old certificate.
"""

import ssl
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import grpc
import structlog
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import Encoding

from weft.identity.tls import https_server_context, server_context
from weft.kernel.clock import Clock
from weft.kernel.errors import WeftError
from weft.kernel.files import read_certificates, read_key
from weft.kernel.timestamps import rfc3339

from ..replica.peer_tls import PeerTls, dns_names
from .errors import ServerCertificateUnusable
from .server_tls import Pair, listener_credentials

log = structlog.get_logger(__name__)

RELOAD_AFTER_S = 1.0  # the files are checked at most this often
REMEDY = "create one with: weft tls cert create"


class ServerFiles:
    """A server's TLS files, reloaded when they change. The certificate must have the DNS name `name`. Raises
    ServerCertificateUnusable if the files are invalid at the start."""

    def __init__(self, ca: Path, certificate: Path, key: Path, name: str, clock: Clock) -> None:
        self._paths = (ca, certificate, key)
        self._name = name
        self._clock = clock
        self._stamp = self._stat_files()
        self._current = self._load()
        self._paired: tuple[PeerTls, Pair] | None = None
        self._next_check_at = clock.monotonic() + RELOAD_AFTER_S

    def current(self) -> PeerTls:
        """Returns the latest valid content of the files."""
        if self._clock.monotonic() >= self._next_check_at:
            self._next_check_at = self._clock.monotonic() + RELOAD_AFTER_S
            stamp = self._stat_files()
            if stamp != self._stamp:
                self._stamp = stamp
                self._reload()
        return self._current

    def _reload(self) -> None:
        try:
            self._current = self._load()
            log.info("server certificate reloaded", file=str(self._paths[1]))
        except WeftError as error:
            log.error("failed to reload the server certificate; keeping the old one", error=str(error))

    def _stat_files(self) -> tuple[tuple[int, int], ...]:
        """Returns each file's mtime and inode, to detect a replaced file."""
        try:
            return tuple((stat.st_mtime_ns, stat.st_ino) for stat in map(Path.stat, self._paths))
        except OSError:
            return ()  # `_load` reports the missing file

    def _load(self) -> PeerTls:
        ca, certificate, key = self._paths
        tls = PeerTls(
            read_certificates(ca, "--tls-ca"),
            read_certificates(certificate, "--tls-cert"),
            read_key(key, "--tls-key"),
        )
        now = datetime.fromtimestamp(self._clock.wall(), UTC)
        try:
            check_tls_material(tls, self._name, now)
        except ServerCertificateUnusable as error:
            raise ServerCertificateUnusable(f"{certificate}: {error}") from None
        server_context(tls.chain_pem, tls.key_pem, (tls.roots_pem,))  # raises if OpenSSL refuses the files
        return tls

    @property
    def root_pem(self) -> str:
        return self.current().roots_pem.decode("ascii", "replace")

    def credentials(self) -> grpc.ServerCredentials:
        """TLS for the sidecars' listener. Sidecars authenticate by credential, not by certificate."""
        return listener_credentials(self.key_and_chain)

    def key_and_chain(self) -> Pair:
        tls = self.current()
        if self._paired is None or self._paired[0] is not tls:
            self._paired = (tls, (tls.key_pem, _chain_with_root(tls)))
        return self._paired[1]

    def https_context(self) -> ssl.SSLContext:
        """Builds the HTTPS context: TLS 1.3, no session tickets. Each handshake uses the current files."""
        sent = self.current()
        context = _https_context(sent)

        def renew(connection: ssl.SSLObject, _name: str | None, _context: ssl.SSLContext) -> None:
            nonlocal sent, context
            if self.current() is not sent:
                sent = self.current()
                context = _https_context(sent)
            connection.context = context

        outer = _https_context(sent)
        outer.sni_callback = renew
        return outer


def _chain_with_root(tls: PeerTls) -> bytes:
    chain = _parse_certificates(tls.chain_pem)
    roots = _parse_certificates(tls.roots_pem)
    signers = [root for root in roots if _is_signed_by(chain[0], root) and root not in chain]
    return tls.chain_pem + b"".join(b"\n" + root.public_bytes(Encoding.PEM) for root in signers[:1])


def _https_context(tls: PeerTls) -> ssl.SSLContext:
    return https_server_context(_chain_with_root(tls), tls.key_pem)


def check_tls_material(tls: PeerTls, name: str, now: datetime) -> None:
    """Raises ServerCertificateUnusable unless key, leaf and root match, and the leaf is valid for `name`."""
    leaf = _parse_certificates(tls.chain_pem)[0]
    roots = _parse_certificates(tls.roots_pem)
    if not any(_is_signed_by(leaf, root) for root in roots):
        raise ServerCertificateUnusable(
            "is not signed by the root in --tls-ca; specify the root that signed it"
        )
    if not leaf.not_valid_before_utc <= now < leaf.not_valid_after_utc:
        raise ServerCertificateUnusable(
            f"is valid from {rfc3339(leaf.not_valid_before_utc)} to "
            f"{rfc3339(leaf.not_valid_after_utc)}, not now ({rfc3339(now)}); "
            f"check the clock, or {REMEDY}"
        )
    if name not in dns_names(leaf):
        raise ServerCertificateUnusable(f"does not include the server name {name}; {REMEDY}")
    if _public_key_der(tls.key_pem) != _spki(leaf.public_key()):
        raise ServerCertificateUnusable("does not match the key in --tls-key; specify a matching pair")


def _parse_certificates(pem: bytes) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(pem)
    except ValueError:
        raise ServerCertificateUnusable(f"--tls-cert or --tls-ca is not PEM; {REMEDY}") from None


def _is_signed_by(leaf: x509.Certificate, root: x509.Certificate) -> bool:
    try:
        leaf.verify_directly_issued_by(root)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


def _public_key_der(key_pem: bytes) -> bytes:
    try:
        key = serialization.load_pem_private_key(key_pem, password=None)
    except ValueError, TypeError:
        # Hide the original exception, which may quote the key file.
        raise ServerCertificateUnusable(f"the file in --tls-key is not a private key; {REMEDY}") from None
    return _spki(key.public_key())


def _spki(key: Any) -> bytes:
    der: bytes = key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return der
