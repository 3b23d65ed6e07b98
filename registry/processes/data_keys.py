"""Loads a server's private keys, and checks that none is missing.

    <data dir>/keys/operator.key     seals the CA's key in the log, unless the operator holds one elsewhere
    <data dir>/keys/server.key       signs the registry's own certificate
    <data dir>/keys/server-root.pem  what sidecars pin

All are mode 0600. Without a data directory they end with the process. The key that signs the mesh's
leaves lies in the log, encrypted (ca/sealing.py). Older versions kept it in `ca.key`, which the server
imports and then removes.
"""

import os
from collections.abc import MutableMapping
from dataclasses import dataclass
from pathlib import Path

from ca import operator_key
from ca.errors import KeyUnusable
from ca.provider import FileKey, KeyProvider, MemoryKey
from ca.sealing import Keyring
from weft.kernel.clock import Clock
from weft.kernel.errors import DataDirProblem
from weft.kernel.presence import exists
from weft.protocol.peers import server_name

from ..catalog.state import State
from ..catalog.tables.authority import read_authority
from ..catalog.tables.roots import active_root
from ..identity.errors import KeyMismatch
from ..identity.server_tls import ServerIdentity, ServerTls, server_root
from .cluster_init import KEYS
from .settings import ServerSettings

SERVER_HOSTS = ("localhost", "127.0.0.1", "::1")


@dataclass(frozen=True, slots=True)
class Keys:
    """The operator keys and the server root's key. `server_root` is the path of that root's certificate."""

    operator: Keyring
    server: KeyProvider
    server_root: Path | None
    adopted: Path | None = None  # the `ca.key` file that an older version left, which is to be imported

    def remove_legacy_key(self) -> None:
        """Removes the old `ca.key`. Call it once that key is in the log. Raises DataDirProblem."""
        if self.adopted is not None:
            try:
                self.adopted.unlink(missing_ok=True)
            except OSError as error:
                raise DataDirProblem(f"cannot remove {self.adopted} ({error.strerror})") from error


def memory_keys(environment: MutableMapping[str, str], operator_file: Path | None) -> Keys:
    keyring = operator_key.find_keyring(environment, operator_file) or operator_key.ephemeral_keyring()
    return Keys(keyring, MemoryKey(), None)


def cluster_keys(environment: MutableMapping[str, str], operator_file: Path | None) -> Keys:
    """Loads a cluster member's operator key, and never generates one. Raises KeyUnusable."""
    keyring = operator_key.find_keyring(environment, operator_file)
    if keyring is None:
        raise KeyUnusable(
            "no operator key: pass the same key to every server with --ca-key-file; "
            "create it with: openssl rand -base64 32"
        )
    return Keys(keyring, MemoryKey(), None)


def file_keys(
    data_dir: Path, state: State, environment: MutableMapping[str, str], operator_file: Path | None
) -> Keys:
    """Loads or creates the keys of a data directory. `state` comes from that directory's log.

    Raises KeyMismatch if an existing cluster lacks a key, because a new key would lock out every sidecar.
    Also raises KeyUnusable and DataDirProblem.
    """
    keys = data_dir / KEYS
    ours = keys / "operator.key"
    legacy = keys / "ca.key"
    supplied = operator_key.find_keyring(environment, operator_file)
    sealed = read_authority(state).rows.key is not None
    needed = [keys / "server.key", keys / "server-root.pem"]
    if sealed and supplied is None:
        needed.append(ours)
    if not sealed and active_root(state):
        needed.append(legacy)
    for path in needed:
        if state.cluster is not None and not exists(path):
            raise KeyMismatch(f"{path} is missing: restore it from a backup of this data directory")
    try:
        keys.mkdir(mode=0o700, exist_ok=True)
    except OSError as error:
        raise DataDirProblem(f"cannot create {keys} ({error.strerror}): make {data_dir} writable") from error
    keyring = supplied or (operator_key.read_file(ours) if exists(ours) else operator_key.generate_file(ours))
    adopted = legacy if exists(legacy) and state.cluster is not None else None
    return Keys(keyring, FileKey(needed[0]), needed[1], adopted)


def load_keys(settings: ServerSettings, state: State) -> Keys:
    if settings.cluster:
        return cluster_keys(os.environ, settings.operator_key_file)
    if settings.data_dir is None:
        return memory_keys(os.environ, settings.operator_key_file)
    return file_keys(settings.data_dir, state, os.environ, settings.operator_key_file)


def load_server_tls(settings: ServerSettings, keys: Keys, clock: Clock) -> ServerTls:
    """Returns the server's TLS identity: from files in a cluster, and otherwise self-issued."""
    if settings.cluster:
        return settings.cluster.files
    root = server_root(keys.server_root, keys.server, settings.datacenter, clock, os.urandom)
    hosts = (*SERVER_HOSTS, server_name(settings.datacenter))
    return ServerIdentity(root, keys.server, hosts, clock, os.urandom)
