"""The state directory lets a sidecar restart while the registry is down.

`config` holds the last applied resources, `svid.pem` the certificate chain and key, `servers` the
servers' addresses, and `server-roots` their roots after a rotation.
The files are replaced atomically, and only their owner can read them.
"""

import hashlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import structlog
from google.protobuf.message import DecodeError

from weft.identity.credential import SUPERVISED_FILE, Credential, load
from weft.kernel.errors import ConfigError, DataDirProblem
from weft.kernel.files import read_private
from weft.kernel.limits import CONFIG_MESSAGE_BYTES_MAX
from weft.kernel.saver import Saver, saver_of
from weft.mesh_client.errors import RegistryUnreachable
from weft.mesh_client.identity import Svid, svid_of_pem
from weft.mesh_client.saved_servers import (
    ROOTS_FILE,
    SERVERS_FILE,
    encode_roots,
    encode_servers,
    load_roots,
    load_servers,
)
from weft.pb.mesh.v1 import mesh_pb2
from weft.protocol.server_roots import certificates_in

MAGIC = b"weft sidecar state "
VERSION = b"2"
READABLE_VERSIONS = (b"1", VERSION)  # the same format; releases up to 0.5.0 wrote either
MODE_DIRECTORY = 0o700

log = structlog.get_logger(__name__)


class StateDir:
    """The directory that caches a sidecar's configuration and certificate, for a restart without a registry.

    Creates `path` if needed. Raises DataDirProblem if it is unusable or belongs to another instance.
    """

    def __init__(self, path: Path, instance_key: str) -> None:
        self.config = path / "config"
        self.svid = path / "svid.pem"
        self.servers = path / SERVERS_FILE
        self.server_roots = path / ROOTS_FILE
        self.rules: dict[str, str] = {}  # of the newest configuration that was loaded or queued
        self._instance_key = instance_key
        try:
            path.mkdir(mode=MODE_DIRECTORY, parents=True, exist_ok=True)
        except OSError as error:
            raise DataDirProblem(
                f"failed to create state directory {path} ({error.strerror}); use another --state-dir"
            ) from error

    def load_config(self) -> tuple[dict[str, mesh_pb2.Resource], int] | None:
        """Returns the resources and their index, or None if there is no usable cache.

        Raises DataDirProblem if another instance or another version wrote the file.
        """
        if not self.config.exists():
            return None
        head, _, rest = _read(self.config, "cached configuration").partition(b"\n")
        if not head.startswith(MAGIC):
            raise DataDirProblem(f"{self.config} is not a Weft state file; use another --state-dir")
        if head.removeprefix(MAGIC) not in READABLE_VERSIONS:
            raise DataDirProblem(
                f"{self.config} was written by another version; upgrade, or remove the file to start anew"
            )
        return self._parse_config(rest)

    def load_svid(self, now: float) -> Svid | None:
        """Returns the cached certificate, marked for immediate renewal, or None if it has expired."""
        if not self.svid.exists():
            return None
        try:
            svid = svid_of_pem(_read(self.svid, "cached certificate"), now)
        except (ValueError, RegistryUnreachable) as error:
            log.warning("cached certificate ignored", error=str(error))
            return None
        return svid if svid.not_after > now else None

    def load_servers(self, credential: Credential) -> tuple[str, ...]:
        """Returns the servers that a sidecar has learned with this credential. A newer one names its own."""
        return load_servers(self.servers.parent, credential.secret)

    def with_saved_roots(self, credential: Credential) -> Credential:
        """Returns the credential with the roots that a sidecar has learned since it was made."""
        pem = load_roots(self.server_roots.parent, _origin(credential))
        return replace(credential, registry_ca_pem=pem) if certificates_in(pem) else credential

    def _parse_config(self, content: bytes) -> tuple[dict[str, mesh_pb2.Resource], int] | None:
        digest = content[:32]
        body = content[32:]
        try:
            if hashlib.sha256(body).digest() != digest:
                raise DecodeError("checksum mismatch")
            delta = mesh_pb2.Delta.FromString(body)
        except DecodeError as error:
            log.warning("cached configuration ignored", error=str(error))
            return None
        resources = {resource.name: resource for resource in delta.upserts}
        owner = resources["proxy"].proxy.instance_key if "proxy" in resources else ""
        if owner != self._instance_key and owner.split("/", 2)[2:] == self._instance_key.split("/", 2)[2:]:
            log.warning("cached configuration ignored", error=f"it belongs to {owner}, on another node")
            return None
        if owner != self._instance_key and self._has_own_credential():
            log.info("cached configuration ignored", error=f"it belongs to our previous id, {owner}")
            return None
        if owner != self._instance_key:
            raise DataDirProblem(
                f"{self.config} belongs to instance {owner!r}; each instance needs its own --state-dir"
            )
        self.rules = _rule_versions(resources)
        return resources, delta.index

    def _has_own_credential(self) -> bool:
        """Whether a supervisor stored our credential in this directory.
        If so, the directory is ours even if its cache has another instance id, as after a change of port."""
        try:
            return load(self.config.with_name(SUPERVISED_FILE)).instance_key == self._instance_key
        except ConfigError:
            return False


def encode_config(resources: Mapping[str, mesh_pb2.Resource], index: int) -> bytes:
    body = mesh_pb2.Delta(index=index, upserts=resources.values()).SerializeToString()
    return b"".join((MAGIC, VERSION, b"\n", hashlib.sha256(body).digest(), body))


def _rule_versions(resources: Mapping[str, mesh_pb2.Resource]) -> dict[str, str]:
    """The versions of all resources that may decide on access. Lists of instances do not."""
    lists = ("endpoints/", "addresses/")
    return {name: resource.version for name, resource in resources.items() if not name.startswith(lists)}


def _origin(credential: Credential) -> str:
    return f"{credential.secret} {credential.registry_ca_pem}"


def _read(path: Path, what: str) -> bytes:
    try:
        return read_private(path, what, CONFIG_MESSAGE_BYTES_MAX)
    except ConfigError as error:
        raise DataDirProblem(str(error)) from error


class StateWriter:
    """Saves the newest state in the background, so that a full or hung disk delays no push or renewal."""

    def __init__(self, directory: StateDir) -> None:
        self._directory = directory

    @property
    def _saver(self) -> Saver:
        return saver_of(self._directory.config.parent)

    @property
    def has_unsaved_rules(self) -> bool:
        return self._saver.has_unsafe_files

    def call_when_rules_are_saved(self, callback: Callable[[], None]) -> None:
        self._saver.on_safe = callback

    def queue_config(self, resources: Mapping[str, mesh_pb2.Resource], index: int) -> None:
        """If new rules cannot be saved, the old ones are deleted: a restart with them would undo a deny."""
        before, self._directory.rules = self._directory.rules, _rule_versions(resources)
        content = partial(encode_config, dict(resources), index)
        self._saver.save(self._directory.config, content, is_old_unsafe=before != self._directory.rules)

    def queue_svid(self, svid: Svid) -> None:
        self._saver.save(self._directory.svid, svid.chain_pem + svid.key_pem)

    def queue_servers(self, credential: Credential, addresses: Sequence[str]) -> None:
        self._saver.save(self._directory.servers, encode_servers(credential.secret, addresses))

    async def save_roots(self, credential: Credential, pem: str) -> bool:
        self._saver.save(self._directory.server_roots, encode_roots(_origin(credential), pem))
        return not await self._saver.flush()

    async def flush(self) -> None:
        await self._saver.flush()

    def abandon(self) -> None:
        self._saver.abandon()

    async def clear(self, *, keeps_servers: bool = False) -> None:
        """Removes the cached files, after the credential was withdrawn or suspended."""
        if not keeps_servers:
            self._saver.save(self._directory.servers, None)
        for path in (self._directory.config, self._directory.svid):
            self._saver.save(path, None)
        await self.flush()
