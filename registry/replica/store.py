"""A server's id, cluster id and log, on disk or in memory."""

import os
from collections.abc import Callable
from pathlib import Path

from weft.kernel.errors import DataDirProblem, EnvironmentProblem
from weft.kernel.files import write_private
from weft.kernel.presence import exists

from ..errors import LogCorrupt
from ..raft.messages import SnapshotMeta
from .data_dir import DataDir
from .disk import DirectoryDisk, MemoryDisk
from .disk_thread import Runner
from .disk_writer import PythonWriter, ThreadWriter, UringWriter, disk_writer
from .server_file import ServerFile, load, new_server_id
from .snapshots import write_meta
from .wal import Recovered, Wal

_DIVERGED = "DIVERGED"


class ServerStore:
    """A server's ids and its write-ahead log. Call `recover` first. `close` unlocks the data directory."""

    def __init__(self, wal: Wal, who: ServerFile, directory: DataDir | None) -> None:
        self.wal = wal
        self._ids = who
        self._directory = directory
        self._writer: UringWriter | ThreadWriter | PythonWriter | None = None

    @classmethod
    def in_memory(cls) -> ServerStore:
        return cls(Wal(MemoryDisk()), ServerFile(new_server_id(os.urandom)), None)

    @classmethod
    def open(cls, path: Path) -> ServerStore:
        """Locks the directory. Raises DataDirProblem."""
        directory = DataDir.open(path)
        try:
            who = _translate_errors(path, lambda: load(path)) or ServerFile(new_server_id(os.urandom))
            return cls(Wal(DirectoryDisk(directory.log)), who, directory)
        except BaseException:
            directory.close()
            raise

    @property
    def server_id(self) -> str:
        return self._ids.server_id

    @property
    def cluster_id(self) -> str:
        return self._ids.cluster_id

    @property
    def durable(self) -> bool:
        return self._directory is not None

    @property
    def location(self) -> str:
        """The data directory, or "" in memory."""
        return str(self._directory.path) if self._directory else ""

    def recover(self) -> Recovered:
        """Reads the log. On failure, closes the store and raises DataDirProblem or EnvironmentProblem."""
        try:
            return self._recover()
        except BaseException:
            self.close()
            raise

    def _recover(self) -> Recovered:
        if self._directory is None:
            return self.wal.recover()
        path = self._directory.path
        ids = _translate_errors(path, lambda: load(path))
        if ids and not any(self._directory.log.iterdir()):
            raise DataDirProblem(
                f"data directory {path}: the log of server {ids.server_id} is missing, with its Raft votes; "
                "pass --consensus if it used etcd, or move the whole directory aside to join as a new server"
            )
        recovered = _translate_errors(path, self.wal.recover)
        if ids is None:
            self._ids.save(path)
        return recovered

    def enable_async_writes(self) -> None:
        """Enables asynchronous writes. Call it on the event loop."""
        if isinstance(self.wal.disk, DirectoryDisk):
            self.wal.disk.writer = self._writer = disk_writer()

    def write_initial_config(self, beginning: SnapshotMeta) -> None:
        """Stores the first members of a cluster. Raises EnvironmentProblem."""
        writer = self.wal.snapshot_writer(0)
        try:
            writer.write([write_meta(beginning)])
            writer.finish()
        except OSError as error:
            raise EnvironmentProblem(
                f"bootstrap failed: {error.strerror or error}; fix the disk, then retry"
            ) from error

    def save_cluster_id(self, cluster_id: str) -> None:
        """Stores the cluster id durably. Raises EnvironmentProblem."""
        self._ids = self._ids.with_cluster_id(cluster_id)
        if self._directory:
            self._ids.save(self._directory.path)

    async def enter_cluster(self, cluster_id: str, runner: Runner) -> None:
        """Stores the cluster id durably like `save_cluster_id`, but off the event loop.

        The id takes effect only once it is saved, because the cluster's servers may connect from then on.
        """
        ids = self._ids.with_cluster_id(cluster_id)
        if directory := self._directory:
            await runner.run(lambda: ids.save(directory.path))
        self._ids = ids

    def mark_diverged(self) -> None:
        """Records that this log contradicts its cluster's. Raises EnvironmentProblem."""
        if self._directory:
            write_private(self._directory.path / _DIVERGED, self.cluster_id.encode())

    @property
    def has_diverged(self) -> bool:
        """Whether `mark_diverged` was called. A recovery voids the mark, as it changes the cluster's id."""
        if self._directory is None or not exists(mark := self._directory.path / _DIVERGED):
            return False
        return _translate_errors(self._directory.path, mark.read_bytes) == self.cluster_id.encode()

    def close(self) -> None:
        self.wal.close()
        if self._writer:
            self._writer.close()
        if self._directory:
            self._directory.close()


def _translate_errors[T](path: Path, work: Callable[[], T]) -> T:
    try:
        return work()
    except LogCorrupt as error:
        raise LogCorrupt(f"data directory {path}: {error}") from None
    except OSError as error:
        raise DataDirProblem(
            f"data directory {path}: {error.strerror or error}; fix it, then retry"
        ) from error
