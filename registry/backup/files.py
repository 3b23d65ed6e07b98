"""The two files of a backup. At every moment, the keys on disk open the snapshot on disk.

<dir>/backup.snap    a snapshot (`archive`)
<dir>/backup.keys    or a file elsewhere. With `--init`, it is a `servers.join`. With own certificates,
                     it is a file for `--ca-key-file`.

A backup overwrites only what it has kept: the snapshot as a dated copy (`dated.py`), and keys that it drops
or a file that it cannot read under the file's name with a suffix. Nothing deletes those.
"""

import fcntl
import glob
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from itertools import count
from pathlib import Path
from typing import Self

import orjson

from ca import operator_key
from ca.errors import KeyUnusable
from ca.sealing import Keyring, OperatorKey
from weft.host.disk import check_room
from weft.kernel.errors import ConfigError, EnvironmentProblem
from weft.kernel.files import atomic_write, read_bounded, write_private
from weft.kernel.text import decode

from ..catalog.tables.cluster_secrets import SECRETS
from ..cluster.errors import ArchiveInvalid
from ..identity.cluster_secrets import VERSION, ClusterSecrets
from . import dated
from .archive import Meta, read_archive
from .restore_checks import saved_secrets
from .verification import LoadedSnapshot, verify_ca_key

SNAPSHOT_FILE = "backup.snap"
KEYS_FILE = "backup.keys"
_HEADER = "# Operator keys of a Weft backup, version 1. Give this file to --ca-key-file."


@dataclass(frozen=True, slots=True)
class BackupKeys:
    """The keys that a restore needs: the operator keys, and in `shared` the secrets that servers share.

    `shared` is None if the operator supplies the certificates, or if a newer Weft wrote the keys file
    (`is_newer`). `original` is a `servers.join` as it was read, with any fields of a newer Weft.
    """

    keyring: Keyring
    shared: ClusterSecrets | None = None
    original: bytes = field(default=b"", repr=False, compare=False)
    is_newer: bool = False

    @classmethod
    def parse(cls, data: bytes, where: str) -> Self:
        """Parses a `servers.join` or a list of operator keys. Raises ConfigError, KeyUnusable."""
        text = decode(data, where, is_secret=True)
        if not text.lstrip().startswith("{"):
            return cls(operator_key.parse(text, where))
        if _is_newer(text):
            return cls(operator_key.parse(text, where), None, text.encode(), is_newer=True)
        shared = ClusterSecrets.parse(text, where)
        return cls(shared.keyring, shared, text.encode()) if shared.roots.key_pem else cls(shared.keyring)

    @classmethod
    def read(cls, path: Path) -> Self:
        """Reads a keys file of any mode, as backup media lose modes. Raises ConfigError, KeyUnusable."""
        return cls.parse(read_bounded(path, f"keys file {path}"), str(path))

    def check(self, saved: LoadedSnapshot) -> None:
        """Raises KeyUnusable unless these keys suffice to restore the snapshot and to sign with its CA."""
        if self.shared and self.shared.datacenter != saved.meta.datacenter:
            raise KeyUnusable(
                f"the keys are for {self.shared.datacenter}, but the snapshot is from {saved.meta.datacenter}"
            )
        verify_ca_key(saved, self.keyring)
        if self.shared and saved.state[SECRETS].sealed and not saved_secrets(saved.state, self.shared):
            raise KeyUnusable("the keys file and the snapshot have different server root certificates")

    def missing_keys(self, other: BackupKeys) -> list[OperatorKey]:
        return [key for key in other.keyring.keys if key not in self.keyring.keys]

    def has_root_of(self, other: BackupKeys) -> bool:
        return other.shared is None or (
            self.shared is not None and other.shared.roots.key_pem in self.shared.roots.opening_key_pems
        )

    def to_bytes(self, *more: OperatorKey) -> bytes:
        """Encodes the keys file. It includes the keys in `more`, but only for decryption."""
        if self.original and not more:
            return self.original
        if self.shared:
            return replace(self.shared, rotating=self.shared.rotating.with_history(more)).to_json()
        keys = (*self.keyring.keys, *more)[: operator_key.KEYS_MAX]
        return "\n".join((_HEADER, *map(operator_key.encode_key, keys), "")).encode()


def _is_newer(text: str) -> bool:
    with suppress(ValueError, KeyError, TypeError):
        return bool(orjson.loads(text)["Version"] > VERSION)
    return False


class BackupFiles:
    def __init__(self, directory: Path, keys_file: Path | None) -> None:
        self.directory = directory
        self.snapshot = directory / SNAPSHOT_FILE
        self.keys = keys_file or directory / KEYS_FILE

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Creates and locks the directory, and removes stale scratch files. Raises EnvironmentProblem."""
        try:
            for folder in (self.directory, self.keys.parent):
                folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            handle = os.open(self.directory, os.O_RDONLY | os.O_DIRECTORY)
        except OSError as error:
            raise EnvironmentProblem(
                f"cannot use {error.filename} ({error.strerror}); specify a writable directory"
            ) from error
        try:
            try:
                fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise EnvironmentProblem(
                    f"another `weft backup` is writing to {self.directory}; wait until it ends"
                ) from None
            except OSError:
                pass  # NFS cannot lock a directory, so continue without the lock
            for file in (self.snapshot, self.keys):
                for scratch in file.parent.glob(f".{glob.escape(file.name)}.{'?' * 8}"):
                    with suppress(OSError):
                        scratch.unlink()
            dated.delete_scratch(self.directory)
            yield
        finally:
            os.close(handle)

    def previous_meta(self) -> Meta | None:
        """Returns the metadata of the newest valid snapshot, if there is one. Raises EnvironmentProblem."""
        copies = (copy.path for copy in reversed(dated.dated_copies(self.directory)))
        return next(filter(None, map(_read_meta, (self.snapshot, *copies))), None)

    def earlier_keys(self) -> list[Path]:
        """The copies of the keys file that earlier backups have left."""
        return sorted(self.keys.parent.glob(f"{glob.escape(self.keys.name)}.*"))

    def add(self, archive: bytes, meta: Meta, keys: BackupKeys) -> Path | None:
        """Makes this the newest backup. Only then does it delete the dated copies that are due.

        Returns and raises as `replace` does.
        """
        self._previous_keys()  # refuses an unrelated file before anything is written
        self._check_room(len(archive), meta.size)
        if previous := _read_meta(self.snapshot):  # an old release, or a crash, left it without a copy
            dated.keep_dated(self.snapshot, previous.created_ms)
        else:
            _keep_unreadable(self.snapshot)
        old_keys = self.replace(archive, keys)
        dated.keep_dated(self.snapshot, meta.created_ms)
        dated.delete_surplus(self.directory)
        return old_keys

    def _check_room(self, archive_bytes: int, state_bytes: int) -> None:
        """Raises EnvironmentProblem unless the new files fit, and a server's next snapshot beside them."""
        try:
            previous_bytes = self.snapshot.stat().st_size if self.snapshot.exists() else 0
            copy_bytes = max(archive_bytes, previous_bytes)  # the previous one may need a copy first
            check_room(self.directory, archive_bytes + copy_bytes + state_bytes)
        except OSError as error:
            raise EnvironmentProblem(
                f"nothing was written to {self.directory} ({error.strerror}); "
                "free up space, or use another disk"
            ) from error

    def replace(self, archive: bytes, keys: BackupKeys) -> Path | None:
        """Replaces the backup's snapshot file and keys file.

        If the old keys file has a key that `keys` lacks, copies that file aside and returns the copy's path.
        Raises EnvironmentProblem, and ConfigError if the keys file is an unrelated file.
        """
        old = self._previous_keys()
        old_copy = None
        retired = keys.missing_keys(old) if old else []
        with atomic_write(self.snapshot) as file:
            file.write(archive)
            file.flush()  # if the disk is full, fail here, before any file is replaced
            if old is None:
                _keep_unreadable(self.keys)
            elif retired or not keys.has_root_of(old):  # older snapshots need them
                fingerprint = (*retired, *old.keyring.keys)[0].fingerprint
                old_copy = _write_aside(self.keys, fingerprint, old.to_bytes())
            write_private(self.keys, keys.to_bytes(*retired))
        if retired:
            write_private(self.keys, keys.to_bytes())
        return old_copy

    def _previous_keys(self) -> BackupKeys | None:
        try:
            return BackupKeys.read(self.keys)
        except ConfigError, KeyUnusable:
            is_ours = self.keys == self.directory / KEYS_FILE
            if is_ours or not self.keys.exists() or (self.keys.is_file() and not self.keys.stat().st_size):
                return None
            raise ConfigError(
                f"--keys-file {self.keys}: exists, but is not a backup keys file; specify a new file"
            ) from None


def _read_meta(snapshot: Path) -> Meta | None:
    """Returns None for a file that is absent or no valid snapshot. Raises EnvironmentProblem."""
    try:
        with snapshot.open("rb") as file, read_archive(file) as archive:
            return archive.meta
    except FileNotFoundError, ArchiveInvalid:
        return None
    except OSError as error:
        raise EnvironmentProblem(f"{snapshot}: cannot be read ({error.strerror})") from error


def _keep_unreadable(path: Path) -> None:
    """Copies a file aside that is damaged, or was not made by Weft. Raises EnvironmentProblem."""
    if content := _read_if_present(path):
        _write_aside(path, "unreadable", content)


def _write_aside(path: Path, suffix: str, content: bytes) -> Path:
    """Writes `content` beside `path`, and overwrites no other content. Raises EnvironmentProblem."""
    names = (f"{path.name}.{suffix}" + (f".{number}" if number > 1 else "") for number in count(1))
    aside = next(file for file in map(path.with_name, names) if _read_if_present(file) in (None, content))
    write_private(aside, content)
    return aside


def _read_if_present(path: Path) -> bytes | None:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise EnvironmentProblem(f"{path}: cannot be read ({error.strerror})") from error
