"""The agent's data directory: its lock, the node's id, and the files of other modules.

FORMAT      "weft agent 1"
LOCK        held with flock while an agent runs
node-id     a UUID, made at the first start: a node that comes back is the same one
node-name   its name, and the id of the machine that had it
trust-domain  of the cluster, for an agent that has not joined by a token
servers     the servers that such an agent has learned
membership.json, place.json  see `registry.agent.join`
services/   registrations (`store`)
tokens.json the tokens that registered them (`tokens`)
machine.key from which local secrets are derived (`registry.identity.machine_access`)
audit.log*  see `registry.audit`
xds-*       the xDS port, and the credentials of xDS proxies (`registry.ads`)
"""

import os
import uuid
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Self

from weft.kernel.errors import DataDirProblem
from weft.kernel.files import write_private
from weft.kernel.saver import saver_of
from weft.mesh_client.saved_servers import SERVERS_FILE, encode_servers, load_servers

from ...host import machine_id
from ...replica.data_dir import check_permissions, lock_directory

FORMAT = "weft agent 1"
_FORMAT_FILE = "FORMAT"
_ID_FILE = "node-id"
_NAME_FILE = "node-name"
TRUST_DOMAIN_FILE = "trust-domain"
_SETTING_UP = ("LOCK", "lost+found")
_SMALL_BYTES_MAX = 256


class AgentDataDir:
    """The agent's data directory, locked against other processes. `close` releases the lock."""

    def __init__(self, path: Path, lock: int, node_id: str) -> None:
        self.path = path
        self.node_id = node_id
        self._lock: int | None = lock

    @classmethod
    def open(cls, path: Path, entropy: Callable[[int], bytes]) -> Self:
        """Makes or checks the directory and locks it. Raises DataDirProblem, EnvironmentProblem."""
        try:
            if not path.exists():
                path.mkdir(mode=0o700, parents=True)
            check_permissions(path)
            _check_format(path)
            lock = lock_directory(path)
        except OSError as error:
            raise DataDirProblem(
                f"data directory {path}: {error.strerror or error}; use a directory this user can write to"
            ) from error
        try:
            return cls(path, lock, _set_up(path, entropy))
        except BaseException:
            os.close(lock)
            raise

    def node_name(self) -> str:
        """Returns the stored node name, or "" if there is none or the directory comes from another machine.
        The name is stored because a recreated container gets a new host name."""
        name, _, machine = _read_small_file(self.path / _NAME_FILE).partition(" ")
        return name if machine == machine_id() else ""

    def save_node_name(self, name: str) -> None:
        saver_of(self.path).save(self.path / _NAME_FILE, lambda: f"{name} {machine_id()}\n".encode())

    def reset_node_id(self, entropy: Callable[[int], bytes]) -> None:
        """Gives a copied directory a new node id. Raises EnvironmentProblem."""
        self.node_id = str(uuid.UUID(bytes=entropy(16), version=4))
        write_private(self.path / _ID_FILE, self.node_id.encode() + b"\n")
        (self.path / _NAME_FILE).unlink(missing_ok=True)

    def trust_domain(self) -> str:
        return _read_small_file(self.path / TRUST_DOMAIN_FILE)

    def save_trust_domain(self, name: str) -> None:
        saver_of(self.path).save(self.path / TRUST_DOMAIN_FILE, f"{name}\n".encode())

    def servers(self, seeds: Sequence[str]) -> tuple[str, ...]:
        """Returns the servers that were learned from the configured servers `seeds`."""
        return load_servers(self.path, " ".join(sorted(seeds)))

    def save_servers(self, seeds: Sequence[str], addresses: Sequence[str]) -> None:
        saver_of(self.path).save(self.path / SERVERS_FILE, encode_servers(" ".join(sorted(seeds)), addresses))

    def close(self) -> None:
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None


def _check_format(path: Path) -> None:
    stored = _read_small_file(path / _FORMAT_FILE)
    if stored not in ("", FORMAT):
        raise DataDirProblem(
            f"data directory {path}: has format {stored[:64]!r}, not {FORMAT!r}; use another directory"
        )
    entries = sorted(child.name for child in path.iterdir() if child.name not in _SETTING_UP)
    if not stored and [name for name in entries if not name.startswith(f".{_FORMAT_FILE}")]:
        raise DataDirProblem(
            f"data directory {path}: contains {entries[0]!r} but no {_FORMAT_FILE} file, "
            "so it is not Weft's; use an empty or new directory"
        )


def _set_up(path: Path, entropy: Callable[[int], bytes]) -> str:
    """Returns the node's id. FORMAT is written first, so that a half-initialised directory is recognised."""
    if not (path / _FORMAT_FILE).exists():
        write_private(path / _FORMAT_FILE, FORMAT.encode() + b"\n")
    file = path / _ID_FILE
    node_id = _read_small_file(file)
    if not node_id:
        node_id = str(uuid.UUID(bytes=entropy(16), version=4))
        write_private(file, node_id.encode() + b"\n")
    try:
        return str(uuid.UUID(node_id))
    except ValueError:
        raise DataDirProblem(f"{file}: is not a UUID; delete the file to generate a new node ID") from None


def _read_small_file(path: Path) -> str:
    try:
        with path.open("rb") as file:
            return file.read(_SMALL_BYTES_MAX).decode("utf-8", "replace").strip()
    except FileNotFoundError:
        return ""
