"""The machine's trusted certificates, for connections to hosts outside the mesh.

gRPC and `requests` bring their own lists, and the standalone build's OpenSSL has none.
"""

import os
import ssl
from pathlib import Path

DIRECTORY = Path("/etc/ssl")  # stands for the disk of the bundle, in `blocking.on_disk`
BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu, Arch
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # RHEL, Fedora, Amazon Linux
    "/etc/ssl/ca-bundle.pem",  # SUSE
)


def bundle(*overrides: str) -> str | None:
    """The path of the machine's bundle. None leaves the choice to the library: the machine has no bundle, or
    one of the library's environment variables `overrides` is set."""
    if any(map(os.environ.get, overrides)):
        return None
    return next((it for it in BUNDLES if os.access(it, os.R_OK) and Path(it).stat().st_size), None)


def grpc_roots(*overrides: str) -> bytes | None:
    path = bundle("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", *overrides)
    return Path(path).read_bytes() if path else None


def add_machine_roots(context: ssl.SSLContext) -> ssl.SSLContext:
    """Completes a context that has loaded OpenSSL's default roots."""
    if not ssl.get_default_verify_paths().capath and (path := bundle("SSL_CERT_DIR")):
        context.load_verify_locations(path)
    return context


def default_context() -> ssl.SSLContext:
    return add_machine_roots(ssl.create_default_context())
