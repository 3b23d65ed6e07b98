"""The URL of a log in etcd.

    etcd://host[:port][,host[:port]...][/prefix][?option=value&...]      on loopback
    etcds://[user@]host[:port],...                                       over TLS

Options: `ca`, `cert`, `key` (PEM files; without `ca` the system's roots), `password-file`,
`plaintext=allow` (etcd:// to another machine), `compaction=leave` (somebody else compacts this etcd).
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from ipaddress import ip_address
from pathlib import Path
from urllib.parse import parse_qsl, unquote

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from weft.kernel.addresses import host_of, is_loopback
from weft.kernel.errors import ConfigError
from weft.kernel.files import read_certificates, read_key, read_secret

DEFAULT_PORT = 2379
DEFAULT_PREFIX = "weft"
ENDPOINTS_MAX = 16
PREFIX_BYTES_MAX = 200
_FILE_OPTIONS = ("ca", "cert", "key", "password-file")
_OPTIONS = (*_FILE_OPTIONS, "plaintext", "compaction")
_PREFIX = re.compile(r"[A-Za-z0-9._-]+(/[A-Za-z0-9._-]+)*")
_HOST = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]{0,252})|\[[0-9A-Fa-f:.]+\]")


@dataclass(frozen=True, slots=True)
class Tls:
    """PEM data. Empty fields mean the system's roots and no client certificate."""

    roots: bytes = b""
    certificate: bytes = b""
    key: bytes = field(default=b"", repr=False)


@dataclass(frozen=True, slots=True)
class EtcdAddress:
    """`tls` and `password` are what the files held when they were read."""

    endpoints: tuple[str, ...]  # host:port
    prefix: str  # without slashes at its ends
    tls: Tls | None = None
    user: str = ""
    password: str = field(default="", repr=False)
    compacts: bool = True
    files: Mapping[str, str] = field(default_factory=dict)  # paths, by their option

    def reread(self) -> EtcdAddress:
        """Returns this address with what its files hold now. Raises ConfigError."""
        tls = _load_tls(self.files) if self.tls else None
        return replace(self, tls=tls, password=_read_password(self.files))

    def __str__(self) -> str:
        return f"{'etcds' if self.tls else 'etcd'}://{','.join(self.endpoints)}/{self.prefix}"


def parse(url: str) -> EtcdAddress:
    """Reads the URL and the files that it names. Raises ConfigError, which never repeats a password."""
    scheme, _, rest = url.partition("://")
    if scheme not in ("etcd", "etcds") or not rest:
        raise ConfigError("--consensus: must be etcd://host:port/prefix or etcds://host:port/prefix")
    if "#" in rest or not unquote(rest).isprintable():
        raise ConfigError("--consensus: must not contain '#' or control characters")
    rest, _, query = rest.partition("?")
    authority, _, path = rest.partition("/")
    user, _, hosts = authority.rpartition("@")
    options = _parse_options(query)
    if scheme == "etcd":
        _reject_tls_options(options)
    address = EtcdAddress(
        endpoints=_parse_endpoints(hosts),
        prefix=_parse_prefix(path),
        tls=_load_tls(options) if scheme == "etcds" else None,
        user=_parse_user(user, options),
        password=_read_password(options),
        compacts=_is_option_unset(options, "compaction", "leave"),
        files={name: options[name] for name in _FILE_OPTIONS if name in options},
    )
    _reject_remote_plaintext(address, options)
    return address


def _is_option_unset(options: Mapping[str, str], name: str, word: str) -> bool:
    """Returns True if the option is absent. Its only valid value is `word`."""
    if options.get(name, word) != word:
        raise ConfigError(f"--consensus: {name} can only be {word!r}")
    return name not in options


def _parse_options(query: str) -> dict[str, str]:
    try:
        pairs = parse_qsl(query, keep_blank_values=True, strict_parsing=bool(query), max_num_fields=16)
    except ValueError:
        raise ConfigError("--consensus: options must have the form ?name=value&name=value") from None
    for name, value in pairs:
        if name not in _OPTIONS:
            raise ConfigError(f"--consensus: unknown option {name!r}; must be one of {', '.join(_OPTIONS)}")
        if not value or [key for key, _ in pairs].count(name) > 1:
            raise ConfigError(f"--consensus: {name} must be set only once, and must have a value")
    return dict(pairs)


def _parse_endpoints(hosts: str) -> tuple[str, ...]:
    endpoints = tuple(_parse_endpoint(part) for part in hosts.split(","))
    if len(set(endpoints)) < len(endpoints) or len(endpoints) > ENDPOINTS_MAX:
        raise ConfigError(f"--consensus: must list at most {ENDPOINTS_MAX} hosts, without duplicates")
    return endpoints


def _parse_endpoint(text: str) -> str:
    host, port = text, ""
    if not text.endswith("]") and ":" in text:
        host, _, port = text.rpartition(":")
    number = int(port) if port.isascii() and port.isdigit() else (DEFAULT_PORT if host == text else 0)
    if not _HOST.fullmatch(host) or not 0 < number < 65536 or not _is_valid_ip_literal(host):
        raise ConfigError(f"--consensus: {text!r} is not host or host:port (IPv6 in brackets)")
    return f"{host}:{number}"


def _is_valid_ip_literal(host: str) -> bool:
    if host.startswith("["):
        try:
            ip_address(host[1:-1])
        except ValueError:
            return False
    return True


def _parse_prefix(path: str) -> str:
    prefix = path.strip("/") or DEFAULT_PREFIX
    if not _PREFIX.fullmatch(prefix) or len(prefix) > PREFIX_BYTES_MAX:
        raise ConfigError(
            "--consensus: the prefix may have only letters, digits, '.', '_', '-' and single '/', "
            f"{PREFIX_BYTES_MAX} characters at most"
        )
    return prefix


def _parse_user(user: str, options: Mapping[str, str]) -> str:
    if ":" in user:
        raise ConfigError(
            "--consensus: a password in the URL is visible to all local users; use password-file=FILE"
        )
    if bool(user) != ("password-file" in options):
        raise ConfigError("--consensus: user@ and password-file=FILE must be given together")
    return unquote(user)


def _read_password(options: Mapping[str, str]) -> str:
    if "password-file" not in options:
        return ""
    path = Path(options["password-file"])
    # Strip only newlines, because spaces may be part of the password.
    password = read_secret(path, "--consensus: password-file").strip("\n")
    if not password or "\n" in password:
        raise ConfigError(f"--consensus: password-file {path}: must contain only the password, on one line")
    return password


def _load_tls(options: Mapping[str, str]) -> Tls:
    if ("cert" in options) != ("key" in options):
        raise ConfigError("--consensus: cert=FILE and key=FILE must be given together")
    roots = _read_pem(options, "ca")
    if "key" not in options:
        return Tls(roots)
    tls = Tls(roots, _read_pem(options, "cert"), read_key(Path(options["key"]), "--consensus: key"))
    if not _is_pair(tls.certificate, tls.key):
        raise ConfigError(
            f"--consensus: cert {options['cert']} does not match key {options['key']}; specify a pair"
        )
    return tls


def _is_pair(certificate: bytes, key: bytes) -> bool:
    try:
        leaf = x509.load_pem_x509_certificate(certificate)
        return leaf.public_key() == load_pem_private_key(key, password=None).public_key()
    except ValueError, UnsupportedAlgorithm:
        return False


def _reject_tls_options(options: Mapping[str, str]) -> None:
    for name in ("ca", "cert", "key"):
        if name in options:
            raise ConfigError(f"--consensus: {name} requires TLS; use etcds://")


def _read_pem(options: Mapping[str, str], name: str) -> bytes:
    return read_certificates(Path(options[name]), f"--consensus: {name}:") if name in options else b""


def _reject_remote_plaintext(address: EtcdAddress, options: Mapping[str, str]) -> None:
    """Raises ConfigError for a remote etcd without TLS, unless `plaintext=allow` is set. Plaintext would
    expose the CA's sealed key, the digests of credentials, and the etcd password."""
    refused = _is_option_unset(options, "plaintext", "allow")
    if (
        refused
        and address.tls is None
        and not all(is_loopback(host_of(endpoint)) for endpoint in address.endpoints)
    ):
        raise ConfigError(
            "--consensus: etcd:// to another machine is not encrypted; "
            "use etcds://, or add plaintext=allow where the network is trusted"
        )
