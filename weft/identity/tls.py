"""TLS contexts between processes of the mesh: mutual TLS 1.3 without session resumption.

A context cannot forget a root, so each change of leaf or bundle needs a new context.
"""

import os
import ssl
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from ..host.linux import memfd_create
from ..kernel.errors import ConfigError
from ..kernel.files import read_certificates

ALPN = ("h2",)


def server_context(
    chain_pem: bytes, key_pem: bytes, roots_pem: Sequence[bytes], alpn: Sequence[str] = ALPN
) -> ssl.SSLContext:
    """Returns a context that requires a client certificate under one of `roots_pem`. Raises ConfigError.

    TLS does not bind a root to its trust domain. Check the chain with `svid.Verifier` after the handshake.
    """
    context = _context(ssl.PROTOCOL_TLS_SERVER, chain_pem, key_pem, roots_pem, alpn)
    # A resumed session skips the certificate check, so it would admit a client whose leaf has expired.
    context.num_tickets = 0
    return context


def client_context(
    chain_pem: bytes, key_pem: bytes, roots_pem: Sequence[bytes], alpn: Sequence[str] = ALPN
) -> ssl.SSLContext:
    """Returns a client context for mutual TLS. Raises ConfigError. The context checks no host name, since an
    SVID has none. Check the peer with `svid.Verifier`."""
    return _context(ssl.PROTOCOL_TLS_CLIENT, chain_pem, key_pem, roots_pem, alpn)


def probe_context(roots_pem: bytes) -> ssl.SSLContext:
    """Returns a TLS client context without a certificate, for checking a proxy's own certificate.

    In TLS 1.3, the proxy proves that it has its key before it refuses such a client.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.set_alpn_protocols(list(ALPN))
    context.load_verify_locations(cadata=roots_pem.decode("ascii"))
    return context


def https_server_context(chain_pem: bytes, key_pem: bytes) -> ssl.SSLContext:
    """Returns the HTTPS API's context. Clients send tokens, not certificates. Raises ConfigError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_COMPRESSION
    context.num_tickets = 0
    context.set_alpn_protocols(["http/1.1"])
    try:
        _load_key(context, chain_pem, key_pem)
    except (ssl.SSLError, ValueError) as error:
        raise ConfigError(f"TLS setup failed ({error}); check the certificate and key") from error
    return context


def load_ca_file(context: ssl.SSLContext, path: Path, option: str) -> None:
    """Loads the roots of the file that `option` names. Raises ConfigError."""
    try:
        # Load from a file, because `cadata` does not accept TRUSTED CERTIFICATE blocks.
        with memory_file(read_certificates(path, option)) as clean:
            context.load_verify_locations(cafile=clean)
    except ssl.SSLError as error:
        raise ConfigError(f"{option} {path}: cannot be used ({error}); use a PEM file") from error


def peer_chain(tls: ssl.SSLObject | ssl.SSLSocket) -> list[bytes]:
    """Returns the peer's certificates as DER, leaf first. `tls` is the `ssl_object` of a transport."""
    return list(tls.get_unverified_chain())


def _context(
    protocol: int, chain_pem: bytes, key_pem: bytes, roots_pem: Sequence[bytes], alpn: Sequence[str]
) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_COMPRESSION
    context.set_alpn_protocols(list(alpn))
    try:
        _load_key(context, chain_pem, key_pem)
        context.load_verify_locations(cadata=b"\n".join(roots_pem).decode("ascii"))
    except (ssl.SSLError, ValueError) as error:
        raise ConfigError(f"TLS setup failed ({error}); check the certificate, key and roots") from error
    return context


def _load_key(context: ssl.SSLContext, chain_pem: bytes, key_pem: bytes) -> None:
    with memory_file(chain_pem + b"\n" + key_pem) as path:
        context.load_cert_chain(path)


@contextmanager
def memory_file(data: bytes) -> Iterator[str]:
    """Yields the path of an in-memory file. `ssl` loads keys only from paths, and keys must stay off disk."""
    handle = memfd_create("weft-key")
    try:
        with os.fdopen(handle, "wb", closefd=False) as file:
            file.write(data)
        yield f"/proc/self/fd/{handle}"
    finally:
        os.close(handle)
