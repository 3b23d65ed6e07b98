"""The keys and tokens that `--init` generates, and that all servers of a cluster share.

    <data dir>/keys/servers.join                all secrets; this file is enough to run a server
    <data dir>/keys/operator.key, management.token, ca.pem     the same, as single files for the options
    <data dir>/keys/cert.pem, key.pem           this server's certificate, which it renews itself
    <data dir>/keys/agents.join                 a join token that admits machines, but for no service
    <data dir>/keys/services.token              the token of --share-dir, which registers any service
    <data dir>/keys/shared                      the id of the cluster for which --share-dir has asked for it
    <data dir>/keys/joining                     present until the cluster has admitted this server

All are mode 0600. The server keeps them current.
"""

import asyncio
import hashlib
import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from datetime import datetime, timedelta
from pathlib import Path

import orjson
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from ca import operator_key
from ca.bundle import chain_to_pem
from ca.errors import KeyUnusable
from ca.provider import private_pem
from ca.server_identity import issue_server
from weft.kernel.clock import utc_now
from weft.kernel.codes import Code
from weft.kernel.errors import ConfigError, DataDirProblem
from weft.kernel.files import atomic_write, read_bounded, read_key, read_secret, read_token, write_private
from weft.kernel.presence import exists
from weft.protocol.peers import server_name

from ..host import machine_name
from ..identity.cluster_secrets import ClusterSecrets
from ..identity.join_text import PREFIX, SERVER_PREFIX, ServerJoinText
from ..identity.management import derive_accessor
from ..identity.serial import new_serial
from ..identity.server_roots import load_key
from ..replica.peer_tls import dns_names
from .server_joining import fetch_secrets

KEYS = "keys"
DATACENTER_DEFAULT = "dc1"
JOINING_FILE = "joining"
SERVERS_FILE = "servers.join"
AGENTS_FILE = "agents.join"
SERVICES_FILE = "services.token"
SHARED_RECORD = "shared"
CERTIFICATE_TTL = timedelta(days=366)
ALWAYS_NAMED = ("localhost", "127.0.0.1", "::1")


@dataclass(frozen=True, slots=True)
class _JoinProgress:
    """The stored progress of a join. After a restart, the server can reuse its token or another join file."""

    asker: str = field(default_factory=lambda: os.urandom(32).hex(), repr=False)
    source: str = ""  # digest of the join file that the keys came from
    is_by_token: bool = False


class ManagedKeys:
    """The key files that a server manages itself.

    `may_found` lets the server found a cluster. That needs `--init`, and a join by token rules it out,
    because the token proves that a cluster exists. `has_old_keys` means that this start did not generate the
    keys. `generation` is the version that `servers.join` had at the start.
    """

    def __init__(
        self,
        data_dir: Path,
        shared: ClusterSecrets,
        hosts: Sequence[str],
        *,
        may_found: bool = False,
        has_old_keys: bool = True,
    ) -> None:
        """`hosts` are the names and addresses at which others reach this server."""
        folder = data_dir / KEYS
        self.shared = shared
        self.generation = shared.rotating.generation
        self.may_found = may_found
        self.has_old_keys = has_old_keys
        self.servers_file = folder / SERVERS_FILE
        self._joining = folder / JOINING_FILE
        self.is_joining = exists(self._joining)
        has_founded = self.generation or exists(folder / AGENTS_FILE)
        self.is_first_start = self.is_joining or (may_found and not has_founded)
        self.share_dir: Path | None = None
        self._is_saved = False
        self.agents_file = folder / AGENTS_FILE
        self.services_file = folder / SERVICES_FILE
        self.shared_record = folder / SHARED_RECORD
        self.root, self.certificate, self.key = (folder / name for name in ("ca.pem", "cert.pem", "key.pem"))
        self.operator = folder / "operator.key"
        self.management = folder / "management.token"
        self._hosts = tuple(dict.fromkeys((server_name(shared.datacenter), *ALWAYS_NAMED, *hosts)))

    def write(self, now: datetime) -> None:
        """Writes the missing files. Raises EnvironmentProblem."""
        for path, text in (
            (self.operator, f"{self.shared.operator_key}\n"),
            (self.management, f"{self.shared.management_token}\n"),
        ):
            if not exists(path):
                write_private(path, text.encode())
        self._follow_roots(now)

    def _follow_roots(self, now: datetime) -> None:
        """Makes the certificate and `ca.pem` fit `servers.join`. An old root goes after its certificate."""
        self.renew_certificate(now)
        pem = self.shared.roots.pem.encode()
        if not exists(self.root) or read_bounded(self.root, str(self.root)) != pem:
            write_private(self.root, pem)
        self._share_roots()

    def renew_certificate(self, now: datetime) -> None:
        """Reissues the certificate if half of its life is over, a host is missing, or another root signs.

        Raises IssueRefused if the root is not valid now and there is no certificate to keep.
        """
        if not self._is_certificate_fresh(now):
            root = self.shared.roots.signer
            root_key = self.shared.roots.key
            if exists(self.certificate) and not root.not_valid_before_utc <= now < root.not_valid_after_utc:
                return
            key = ec.generate_private_key(ec.SECP256R1())
            serial = new_serial(os.urandom)
            issued = issue_server(root, root_key, key.public_key(), self._hosts, serial, now, CERTIFICATE_TTL)
            write_private(self.key, private_pem(key))
            write_private(self.certificate, chain_to_pem([issued.leaf_der]))

    def save_secrets(self, shared: ClusterSecrets) -> None:
        """Writes rotated secrets to the key files. Does not overwrite a manually edited file, which takes
        effect at the next restart. Raises EnvironmentProblem."""
        if self._is_saved and shared == self.shared:
            return
        before = self.shared.rotating
        now = shared.rotating
        # Write servers.join last. Otherwise a crash could leave a key file that is older than servers.join,
        # and that file would look manually edited.
        with suppress(KeyUnusable):
            first = operator_key.read_file(self.operator).keys[0]
            if first != now.key and (first == before.key or first in now.retired):
                write_private(self.operator, f"{shared.operator_key}\n".encode())
        with suppress(ConfigError):
            token = read_token(self.management)
            if token != now.token and (token == before.token or derive_accessor(token) in now.revoked):
                write_private(self.management, f"{now.token}\n".encode())
        if shared != self.shared:
            write_private(self.servers_file, shared.to_json())
        self._is_saved = False
        self.shared = shared
        self._follow_roots(utc_now())
        self._is_saved = True

    def mark_joined(self) -> None:
        """Marks the join as complete, so later starts ignore `--join-file`. Raises DataDirProblem."""
        _remove(self._joining)
        self.is_joining = False

    def write_token(self, path: Path, token: str) -> None:
        """Writes a token file, or removes it if the token is empty. Raises EnvironmentProblem."""
        shared = [self.share_dir / path.name] if self.share_dir and path == self.services_file else []
        for file in (*shared, path):
            if token:
                write_private(file, f"{token}\n".encode())
            else:
                _remove(file)

    def copy_to_shared_dir(self, folder: Path) -> None:
        """Keeps copies of `ca.pem` and `services.token` in `folder`. Raises EnvironmentProblem."""
        self.share_dir = folder
        self._share_roots()
        if exists(self.services_file):
            write_private(folder / SERVICES_FILE, self.services_file.read_bytes())

    def _share_roots(self) -> None:
        if self.share_dir:
            with atomic_write(self.share_dir / self.root.name) as file:
                file.write(self.shared.roots.pem.encode())
                os.fchmod(file.fileno(), 0o644)  # it is public, and the containers of other users need it

    def _is_certificate_fresh(self, now: datetime) -> bool:
        if not (exists(self.certificate) and exists(self.key)):
            return False
        leaf = x509.load_pem_x509_certificate(self.certificate.read_bytes())
        is_fresh = leaf.not_valid_before_utc <= now < leaf.not_valid_after_utc - CERTIFICATE_TTL / 2
        try:
            key = load_key(read_key(self.key, "server key").decode())
        except ValueError, TypeError:
            return False
        # A crash may come between the two files.
        fits = leaf.public_key() == key.public_key() and leaf.issuer == self.shared.roots.signer.subject
        return is_fresh and fits and set(self._hosts) <= set(_subject_alt_names(leaf))


def _subject_alt_names(certificate: x509.Certificate) -> list[str]:
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return [*dns_names(certificate), *map(str, names.get_values_for_type(x509.IPAddress))]


def load_managed_keys(
    data_dir: Path, datacenter: str, address: str, hosts: Sequence[str], *, init: bool, join_file: Path | None
) -> ManagedKeys | None:
    """Loads the keys of a data directory. The first start generates them (`init`), or takes them from
    `join_file`. Returns None if there are no keys and neither option is set.

    `address` is this server's advertised address. `datacenter` is "" unless the operator names one. Raises
    ConfigError, DataDirProblem, EnvironmentProblem, Unavailable.
    """
    folder = data_dir / KEYS
    now = utc_now()
    ours = folder / SERVERS_FILE
    joining = _read_join_progress(folder)
    if join_file is not None and (joining or not exists(ours)):
        joining = _import_join_file(join_file, folder, joining or _JoinProgress(), datacenter)
    is_new = not exists(ours)
    if is_new and not init:
        return None
    if is_new:
        _make_folder(folder)
        write_private(ours, ClusterSecrets.new(datacenter or DATACENTER_DEFAULT, address, now).to_json())
    shared = ClusterSecrets.read(ours)
    _check_datacenter(datacenter, shared, ours)
    may_found = init and not (joining and joining.is_by_token)
    keys = ManagedKeys(data_dir, shared, hosts, may_found=may_found, has_old_keys=not is_new)
    keys.write(now)
    return keys


def _import_join_file(
    join_file: Path, folder: Path, joining: _JoinProgress, datacenter: str
) -> _JoinProgress:
    """Adopts the secrets of a join file, unless an earlier start has done so."""
    text = read_secret(join_file, "servers' join").strip()
    where = str(join_file)
    source = hashlib.sha256(text.encode()).hexdigest()
    is_by_token = text.startswith(SERVER_PREFIX)
    if source == joining.source:
        return joining
    if text.startswith(PREFIX):
        raise ConfigError(
            f"{where}: is an agent's token, not {SERVERS_FILE}; create a server token with: "
            "weft join-token create --server"
        ).with_code(Code.SERVER_TOKEN_NEEDED)
    if is_by_token:
        token = ServerJoinText.parse(text, where)
        _write_join_progress(folder, joining)
        shared = asyncio.run(fetch_secrets(token, machine_name(), joining.asker))
    else:
        shared = ClusterSecrets.parse(text, where)
    if not shared.roots.key_pem:
        raise ConfigError(f"{where}: the cluster uses external certificates; pass this file as --ca-key-file")
    _check_datacenter(datacenter, shared, join_file)
    _write_join_progress(folder, replace(joining, source=""))
    if exists(folder / SERVERS_FILE):  # left from an earlier join that failed
        for name in ("ca.pem", "cert.pem", "operator.key", "management.token"):
            _remove(folder / name)
    write_private(folder / SERVERS_FILE, shared.to_json())
    joining = replace(joining, source=source, is_by_token=is_by_token)
    _write_join_progress(folder, joining)
    return joining


def _check_datacenter(datacenter: str, shared: ClusterSecrets, file: Path) -> None:
    if datacenter not in ("", shared.datacenter):
        raise ConfigError(f"--datacenter {datacenter}: {file} is for {shared.datacenter}; omit the option")


def _read_join_progress(folder: Path) -> _JoinProgress | None:
    path = folder / JOINING_FILE
    try:
        return _JoinProgress(**orjson.loads(read_secret(path, "joining"))) if exists(path) else None
    except orjson.JSONDecodeError, TypeError:
        return _JoinProgress()


def _write_join_progress(folder: Path, joining: _JoinProgress) -> None:
    _make_folder(folder)
    write_private(folder / JOINING_FILE, orjson.dumps(asdict(joining)))


def _remove(path: Path) -> None:
    try:
        path.unlink(missing_ok=True)
    except OSError as error:
        raise DataDirProblem(
            f"cannot remove {path} ({error.strerror}): make its directory writable"
        ) from error


def _make_folder(path: Path) -> None:
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        path.mkdir(mode=0o700, exist_ok=True)
    except OSError as error:
        raise DataDirProblem(
            f"cannot create {path} ({error.strerror}): --data-dir must be writable"
        ) from error
