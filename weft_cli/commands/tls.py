"""`weft tls`: creates the certificates that authenticate registry servers."""

from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING

import click

from weft.kernel.clock import utc_now
from weft.kernel.errors import ConfigError

from ..options.aliases import flag_alias
from ..options.basic import validate_name
from ..views.output import say

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric import ec

CA_CERTIFICATE = "weft-server-ca.pem"
CA_KEY = "weft-server-ca-key.pem"
CA_DAYS_DEFAULT = 3650
CERTIFICATE_DAYS_DEFAULT = 365  # renewal is easy: a server reloads --tls-cert without a restart
ALWAYS_NAMED = ("localhost", "127.0.0.1", "::1")


@click.group()
def command() -> None:
    """Create certificates for registry servers.

    Server certificates have their own root. The server port therefore accepts no certificate of a service or
    sidecar.
    """


@command.group("ca")
def authority() -> None:
    """Manage the root of a datacenter's server certificates."""


@command.group("cert")
def certificate() -> None:
    """Manage the certificates of individual servers."""


def _directory_option(function: click.decorators.FC) -> click.decorators.FC:
    return click.option(
        "--dir",
        "directory",
        type=click.Path(path_type=Path, file_okay=False, exists=True),
        default=Path(),
        metavar="DIR",
        help="Write the files to DIR.  [default: the current directory]",
    )(function)


_DATACENTER = click.option(
    "--datacenter",
    default="dc1",
    show_default=True,
    callback=validate_name,
    metavar="NAME",
    help="The servers' datacenter.",
)


@authority.command("create")
@_DATACENTER
@click.option(
    "--days",
    type=click.IntRange(1, 36500),
    default=CA_DAYS_DEFAULT,
    show_default=True,
    metavar="N",
    help="How many days the certificate is valid.",
)
@_directory_option
def create_authority(datacenter: str, days: int, directory: Path) -> None:
    """Create the root certificate and its key. Keep the key off the servers: they do not need it."""
    from ca.provider import private_pem
    from ca.server_identity import new_server_root

    key = _new_key()
    root = new_server_root(datacenter, key, _random_serial(), utc_now(), timedelta(days=days))
    _write_new(directory / CA_KEY, private_pem(key))
    _write_new(directory / CA_CERTIFICATE, _to_pem(root))
    say(
        f"Created {directory / CA_CERTIFICATE} (copy it to every server) and {directory / CA_KEY} (keep it "
        "off the servers)"
    )


@flag_alias("--ca", of="--ca-file")
@flag_alias("--key", of="--key-file")
@certificate.command("create")
@_DATACENTER
@click.option(
    "--ca-file",
    "ca_path",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help=f"The root certificate.  [default: {CA_CERTIFICATE}]",
)
@click.option(
    "--key-file",
    "key_path",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help=f"The root's private key.  [default: {CA_KEY}]",
)
@click.option(
    "--node",
    default="",
    callback=validate_name,
    metavar="NAME",
    help="The server's name, used in the file names.",
)
@click.option(
    "--address",
    "addresses",
    multiple=True,
    metavar="HOST",
    help="A DNS name or IP address at which clients and sidecars reach this server. May be repeated. "
    "localhost is always included.",
)
@click.option(
    "--days",
    type=click.IntRange(1, 366),
    default=CERTIFICATE_DAYS_DEFAULT,
    show_default=True,
    metavar="N",
    help="How many days the certificate is valid.",
)
@_directory_option
def create_certificate(
    datacenter: str,
    ca_path: Path | None,
    key_path: Path | None,
    node: str,
    addresses: tuple[str, ...],
    days: int,
    directory: Path,
) -> None:
    """Create a server's certificate and key.

    The root from `weft tls ca create` signs the certificate. It identifies its owner as a server of the
    datacenter.
    """
    from ca.bundle import chain_to_pem
    from ca.provider import private_pem
    from ca.server_identity import issue_server
    from weft.protocol.peers import server_name

    root, root_key = _load_root(ca_path or directory / CA_CERTIFICATE, key_path or directory / CA_KEY)
    hosts = dict.fromkeys((server_name(datacenter), *ALWAYS_NAMED, *addresses))
    key = _new_key()
    issued = issue_server(
        root, root_key, key.public_key(), list(hosts), _random_serial(), utc_now(), timedelta(days=days)
    )
    base = f"{datacenter}-server-{node}" if node else _unused_name(directory, f"{datacenter}-server")
    _write_new(directory / f"{base}-key.pem", private_pem(key))
    _write_new(directory / f"{base}.pem", chain_to_pem([issued.leaf_der]))
    say(
        f"Created {directory / base}.pem and {directory / base}-key.pem for {', '.join(hosts)}; "
        f"valid until {issued.not_after:%Y-%m-%d}"
    )


def _load_root(ca_path: Path, key_path: Path) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey]:
    """Loads the root certificate and its matching private key. Raises ConfigError, KeyUnusable."""
    from cryptography import x509

    from ca.provider import FileKey
    from weft.kernel.files import read_certificates

    if not key_path.exists():
        raise ConfigError(f"{key_path}: is missing; create it with: weft tls ca create")
    try:
        root = x509.load_pem_x509_certificate(read_certificates(ca_path, "--ca-file"))
    except ValueError:
        raise ConfigError(f"{ca_path}: not a certificate; create one with: weft tls ca create") from None
    key = FileKey(key_path).key()
    if root.public_key() != key.public_key():
        raise ConfigError(f"{key_path}: does not match {ca_path}; pass that certificate's private key")
    return root, key


def _unused_name(directory: Path, prefix: str) -> str:
    """Returns the first unused name, such as `dc1-server-0`, like `consul tls cert create`."""
    number = 0
    while (directory / f"{prefix}-{number}.pem").exists() or (
        directory / f"{prefix}-{number}-key.pem"
    ).exists():
        number += 1
    return f"{prefix}-{number}"


def _write_new(path: Path, data: bytes) -> None:
    """Creates `path` with mode 0600, even for a public certificate. Raises ConfigError if it exists."""
    from weft.kernel.files import write_private

    if path.exists():
        raise ConfigError(f"{path}: exists already; remove it, or use another --dir")
    write_private(path, data)


def _new_key() -> ec.EllipticCurvePrivateKey:
    from cryptography.hazmat.primitives.asymmetric import ec

    return ec.generate_private_key(ec.SECP256R1())


def _to_pem(cert: x509.Certificate) -> bytes:
    from cryptography.hazmat.primitives.serialization import Encoding

    return cert.public_bytes(Encoding.PEM)


def _random_serial() -> int:
    import os

    from registry.identity.serial import new_serial

    return new_serial(os.urandom)
