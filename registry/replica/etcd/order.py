"""Orders the log, and interprets the outcome of an append. Sans-IO.

Commands are ordered by their contiguous index, never by etcd's revision. An append is a compare-and-swap on
the key `tail`, the log's last index, so only one writer wins each index. A leader's append also checks the
leader key, so a deposed leader writes nothing.
"""

from collections import deque
from dataclasses import dataclass
from enum import Enum, auto

from ...errors import LogCorrupt
from .errors import EtcdRolledBack, Gap


@dataclass(frozen=True, slots=True)
class Batch:
    """Commands that were appended together; `first` is the index of the first."""

    first: int
    writer: int
    commands: tuple[bytes, ...]

    @property
    def last(self) -> int:
        return self.first + len(self.commands) - 1


class Sequencer:
    """Drops duplicate batches, so that each command passes exactly once and in order."""

    def __init__(self) -> None:
        self.last_index = 0
        self.resume = 1  # the first index of the next batch

    def accept_batch(self, batch: Batch) -> Batch | None:
        """Returns the new part of the batch, or None for a duplicate. Raises Gap or LogCorrupt."""
        if batch.first < self.resume:
            return None
        if batch.first > self.resume:
            raise Gap(f"missed log entries {self.resume} to {batch.first - 1}")
        if batch.last <= self.last_index:
            raise LogCorrupt(f"etcd: the batch at index {batch.first} is truncated; restore a backup")
        overlap = self.last_index + 1 - batch.first
        self.last_index = batch.last
        self.resume = batch.last + 1
        return Batch(batch.first + overlap, batch.writer, batch.commands[overlap:])

    def skip_to(self, last_index: int, resume: int) -> None:
        """Skips the commands up to `last_index`, which a snapshot covers. The next expected batch begins at
        `resume`, and may overlap the snapshot."""
        if last_index > self.last_index:
            self.last_index = last_index
            self.resume = resume


class BatchBoundaries:
    """The index ranges of the batches that are received but not fully applied."""

    def __init__(self) -> None:
        self._batches: deque[tuple[int, int]] = deque()

    def record_batch(self, batch: Batch, applied: int) -> None:
        self._batches.append((batch.first, batch.last))
        while self._batches[0][1] <= applied:
            self._batches.popleft()
            if not self._batches:
                return

    def resume_index(self, index: int) -> int:
        """The first index of the batch that holds the command after `index`."""
        return next((first for first, last in self._batches if first <= index < last), index + 1)


class AppendResult(Enum):
    APPENDED = auto()
    TAKEN = auto()  # another writer has the index: try at the next one
    DEPOSED = auto()  # the index is free, but this server does not lead any more
    MISSING = auto()  # the index is free and nothing forbids it: try again


def evaluate_append(
    batch: Batch, *, succeeded: bool, tail: int, writer: int | None, fenced: bool
) -> AppendResult:
    """Decides from etcd's answer whether `batch` was appended.

    `tail` is the log's last index in etcd. `writer` is the writer id stored at `batch.first`, or None if that
    key is absent or trimmed. If it is our own id, an earlier attempt succeeded, even though this one failed.
    Raises EtcdRolledBack if the log has shrunk.
    """
    if succeeded or writer == batch.writer:
        return AppendResult.APPENDED
    if tail >= batch.first:
        return AppendResult.TAKEN
    if tail < batch.first - 1:
        raise rollback_error(f"the log ends with index {tail}, but had already reached {batch.first - 1}")
    return AppendResult.DEPOSED if fenced else AppendResult.MISSING


class History:
    """Checks that etcd keeps its cluster id, and that its revision never falls."""

    def __init__(self) -> None:
        self._cluster_id = 0
        self.revision = 0

    def check(self, cluster_id: int, revision: int, asked_at: int) -> None:
        """Raises EtcdRolledBack if an answer comes from another etcd cluster, or has a revision below
        `asked_at`. That is the newest revision known when the request was sent. The request must be
        linearizable."""
        if self._cluster_id and cluster_id != self._cluster_id:
            raise rollback_error(f"etcd cluster id changed from {self._cluster_id:x} to {cluster_id:x}")
        if revision < asked_at:
            raise rollback_error(f"the etcd revision went back from {asked_at} to {revision}")
        self._cluster_id = cluster_id
        self.revision = max(self.revision, revision)


def rollback_error(what: str) -> EtcdRolledBack:
    return EtcdRolledBack(
        f"etcd has lost data: {what}; it was replaced or restored from a backup. Restart all servers to "
        "accept its current state; writes acknowledged since then are lost"
    )
