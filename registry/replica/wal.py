"""The durable log: segments and snapshots in one directory.

    log-<sequence>       entries and votes, appended and synced batch by batch
    snapshot-<index>     the state at that index, which replaces the log up to there

A snapshot is synced and durably renamed before the files that it replaces are removed. A rewritten entry
overrides those at or after its index, so only an incomplete last write is ever truncated. The methods block,
so they run on the log's thread. Snapshot writers run on another thread.
"""

import errno
import os
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise

from weft.kernel.errors import InvariantBroken

from ..errors import DiskFull, LogCorrupt
from ..raft.messages import Entry, HardState, SnapshotMeta
from . import limits
from .data_dir import START_EMPTY
from .disk import Disk, File
from .frames import Corruption, Frame, encode_frame, read_frames
from .records import (
    BEGINNING,
    HEAD_BYTES,
    Position,
    SegmentHeader,
    encode_entry,
    encode_hard_state,
    encode_header,
    parse_header,
    read_record,
)
from .snapshots import SnapshotWriter, read_meta, read_snapshot

_SEGMENT = "log-"
_SNAPSHOT = "snapshot-"
_SCRATCH = ".tmp"
_FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


NO_VOTE = HardState()


def segment_name(sequence: int) -> str:
    return f"{_SEGMENT}{sequence:016x}"


def snapshot_name(index: int) -> str:
    return f"{_SNAPSHOT}{index:016x}"


@dataclass(slots=True)
class Recovered:
    """The directory's content: the newest snapshot, and the entries that follow `after`."""

    snapshot: SnapshotMeta | None = None
    rows: tuple[bytes, ...] = ()  # the snapshot's records
    hard_state: HardState = NO_VOTE
    after: Position = BEGINNING
    entries: list[Entry] = field(default_factory=list)

    @property
    def last(self) -> Position:
        return Position(self.entries[-1].index, self.entries[-1].term) if self.entries else self.after

    def add_entry(self, entry: Entry) -> None:
        """Adds an entry, and drops existing ones at or after its index. Raises ValueError on a gap."""
        at = entry.index - self.after.index - 1
        if entry.index < 1 or at > len(self.entries):
            raise ValueError(f"entry {entry.index} cannot follow entry {self.last.index}")
        # The entry overwrites entries in older segments, which were not read because a snapshot covers them.
        if at < 0:
            self.after = Position(entry.index - 1)
            at = 0
        del self.entries[at:]
        self.entries.append(entry)

    def term(self, index: int) -> int | None:
        if index == self.after.index:
            return self.after.term
        at = index - self.after.index - 1
        return self.entries[at].term if 0 <= at < len(self.entries) else None


@dataclass(slots=True)
class _OpenSegment:
    """The open segment. Its first `size` bytes are known to be valid."""

    file: File
    name: str
    size: int
    reserved: int = 0


class Wal:
    """The write-ahead log, for one writer at a time. Any exception but DiskFull makes it unusable."""

    def __init__(
        self,
        disk: Disk,
        segment_bytes: int = limits.SEGMENT_BYTES,
        reserve_bytes: int = limits.RESERVE_BYTES,
    ) -> None:
        self.disk = disk
        self._segment_bytes = segment_bytes
        self._reserve_bytes = reserve_bytes
        self._open: _OpenSegment | None = None
        self._segments: dict[int, Position] = {}  # sequence -> the last entry before that segment
        self._hard_state = NO_VOTE
        self._last = BEGINNING

    # Recovery

    def recover(self) -> Recovered:
        """Reads the snapshot and the log, truncates an incomplete last write, and opens the log for `append`.

        Changes no file until all data has been verified. Raises LogCorrupt, OSError.
        """
        leftovers = [name for name in self.disk.names() if name.endswith(_SCRATCH)]
        recovered = self._newest_snapshot()
        heads = self._read_headers(leftovers)
        base = recovered.snapshot.index if recovered.snapshot else 0
        needed = self._segments_to_replay(heads, base, leftovers)
        whole = HEAD_BYTES
        for head in needed:
            whole = self._read_segment(
                head, recovered, is_first=head is needed[0], is_last=head is needed[-1]
            )
        replaced = _align_with_snapshot(recovered)
        for name in leftovers:
            self.disk.remove(name)
        self._segments = {head.sequence: head.after for head in heads}
        self._hard_state = recovered.hard_state
        self._last = recovered.last
        if needed:
            self._reopen_segment(segment_name(needed[-1].sequence), whole)
        if replaced or not needed:
            self.restart_after(recovered.after)
        return recovered

    def _newest_snapshot(self) -> Recovered:
        names = self._list_files(_SNAPSHOT)
        if not names:
            return Recovered()
        name = names[-1]
        meta, *rows = self._iter_checked(name, read_snapshot(self.disk.read(name)))
        snapshot = self._parse_checked(name, read_meta, meta)
        if snapshot_name(snapshot.index) != name:
            raise self._corruption_error(
                name, 0, f"the snapshot's metadata has mismatched index {snapshot.index}"
            )
        return Recovered(snapshot, tuple(rows))

    def _read_headers(self, leftovers: list[str]) -> list[SegmentHeader]:
        """Returns the headers of all segments, oldest first. If the last segment has no header, it was never
        used, and is added to `leftovers`."""
        heads: list[SegmentHeader] = []
        names = self._list_files(_SEGMENT)
        for name in names:
            head = self._parse_checked(name, parse_header, self.disk.read(name))
            if head is None and name == names[-1]:
                leftovers.append(name)
            elif head is None:
                raise self._corruption_error(name, 0, "missing header in a WAL segment other than the last")
            elif segment_name(head.sequence) != name:
                raise self._corruption_error(
                    name, 0, f"the WAL header has mismatched segment number {head.sequence:x}"
                )
            else:
                heads.append(head)
        return heads

    def _segments_to_replay(
        self, heads: list[SegmentHeader], base: int, leftovers: list[str]
    ) -> list[SegmentHeader]:
        """Returns the segments to replay: the last one that begins at or before the snapshot's index `base`,
        and all later ones. Moves older segments, which a crash left behind, to `leftovers`."""
        first = max((at for at, head in enumerate(heads) if head.after.index <= base), default=None)
        if first is None and (heads or base):
            name = segment_name(heads[0].sequence if heads else 1)
            raise self._corruption_error(name, 0, f"the log from entry {base + 1} on is missing")
        needed = heads[first or 0 :]
        for before, after in pairwise(needed):
            if after.sequence != before.sequence + 1:
                raise self._corruption_error(segment_name(before.sequence + 1), 0, "the file is missing")
        leftovers += [segment_name(head.sequence) for head in heads[: first or 0]]
        del heads[: first or 0]
        return needed

    def _read_segment(
        self, head: SegmentHeader, recovered: Recovered, *, is_first: bool, is_last: bool
    ) -> int:
        """Reads the segment's records. Returns the offset at which its valid data ends."""
        name = segment_name(head.sequence)
        data = self.disk.read(name)
        if is_first or head.replaced:
            recovered.after = head.after
            recovered.entries = []
        elif head.after != recovered.last:
            raise self._corruption_error(
                name, 0, f"the WAL segment does not continue at entry {recovered.last.index + 1}"
            )
        recovered.hard_state = head.hard_state
        end = HEAD_BYTES
        for part in self._iter_checked(name, read_frames(data, HEAD_BYTES)):
            self._replay_frame(name, end, part, recovered)
            end = part.end
        if any(data[end:]) and not is_last:  # trailing zeros are preallocated space
            raise self._corruption_error(name, end, "truncated record in a WAL segment other than the last")
        return end

    def _replay_frame(self, name: str, offset: int, part: Frame, recovered: Recovered) -> None:
        if part.next_index != recovered.last.index + 1:
            problem = f"a record was written at entry {part.next_index}, not {recovered.last.index + 1}"
            raise self._corruption_error(name, offset, problem)
        try:
            for record in part.records:
                item = read_record(record)
                if isinstance(item, Entry):
                    recovered.add_entry(item)
                else:
                    recovered.hard_state = item
        except ValueError as error:
            raise self._corruption_error(name, offset, f"the checksum is valid, but {error}") from None

    def _reopen_segment(self, name: str, whole: int) -> None:
        """Opens the last segment for appending, and cuts off a torn write."""
        file = self.disk.open(name)
        if len(self.disk.read(name)) > whole:
            file.truncate(whole)
            file.sync()
        self._open = _OpenSegment(file, name, whole)

    def _parse_checked[T](self, name: str, read: Callable[[bytes], T], data: bytes) -> T:
        try:
            return read(data)
        except Corruption as damage:
            raise self._corruption_error(name, damage.offset, damage.what) from None

    def _iter_checked[T](self, name: str, parts: Iterator[T]) -> Iterator[T]:
        try:
            yield from parts
        except Corruption as damage:
            raise self._corruption_error(name, damage.offset, damage.what) from None

    def _corruption_error(self, name: str, offset: int, what: str) -> LogCorrupt:
        return LogCorrupt(
            f"log file {name} is damaged at offset {offset}: {what}; nothing was changed; {START_EMPTY}"
        )

    def _list_files(self, part: str) -> list[str]:
        names = self.disk.names()
        return sorted(name for name in names if name.startswith(part) and not name.endswith(_SCRATCH))

    # Writing

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> int:
        """Writes the entries and the hard state durably, and returns the number of bytes.

        Raises DiskFull if nothing was written, and OSError if the outcome is unknown. After OSError the
        process must end, because a retry of a failed sync may falsely report success.
        """
        data = self._encode_frame(entries, hard_state)
        try:
            at = self._writable_segment()
            self._reserve(at, len(data))
            at.file.append(data)
        except OSError as error:
            self._undo_partial_write(error)
            raise translate_os_error(error) from None
        at.file.sync()
        return self._record_append(at, data, entries, hard_state)

    def probe(self) -> int:
        """Makes the disk do a durable write that does not grow the log. Returns and raises like `append`."""
        try:
            if self._open:
                self._open.file.probe()
        except OSError as error:
            raise translate_os_error(error) from None
        return 0

    def resume(self, hard_state: HardState | None) -> int:
        """Resumes writing after a full disk, by appending the hard state. Raises DiskFull unless it can
        preallocate `reserve_bytes`, because a disk with only a few free bytes would be full again at once."""
        try:
            at = self._writable_segment()
            at.file.reserve(at.size + self._reserve_bytes)
            at.reserved = max(at.reserved, at.size + self._reserve_bytes)
        except OSError as error:
            self._undo_partial_write(error)
            raise translate_os_error(error) from None
        return self.append([], hard_state)

    def start_append(
        self,
        entries: Sequence[Entry],
        hard_state: HardState | None,
        done: Callable[[int | OSError | None], None],
    ) -> bool:
        """Starts an append in the background. Returns False instead if the append needs a new segment or more
        reserved space, or if the disk has no background writer.

        `done` gets the number of bytes written, or a fatal error. After a short write or on a full disk it
        gets None, and the caller must retry with `append`.
        """
        at = self._open
        if at is None or at.size >= self._segment_bytes:
            return False
        data = self._encode_frame(entries, hard_state)

        def on_written(result: int) -> None:
            if result == len(data):
                done(self._record_append(at, data, entries, hard_state))
            elif result >= 0 or -result in _FULL:
                done(None)
            else:
                done(OSError(-result, os.strerror(-result)))

        return at.file.start_append(data, on_written)

    def _encode_frame(self, entries: Sequence[Entry], hard_state: HardState | None) -> bytes:
        records = [encode_entry(entry) for entry in entries]
        if hard_state:
            records.append(encode_hard_state(hard_state))
        return encode_frame(self._last.index + 1, records)

    def _record_append(
        self, at: _OpenSegment, data: bytes, entries: Sequence[Entry], hard_state: HardState | None
    ) -> int:
        at.size += len(data)
        self._hard_state = hard_state or self._hard_state
        if entries:
            self._last = Position(entries[-1].index, entries[-1].term)
        return len(data)

    def _reserve(self, at: _OpenSegment, size: int) -> None:
        if at.size + size <= at.reserved:
            return
        try:
            at.file.reserve(at.size + size + self._reserve_bytes)
            at.reserved = at.size + size + self._reserve_bytes
        except OSError as error:
            if error.errno not in _FULL:
                raise
            at.file.truncate(at.size)  # give up the preallocation; the write itself may still fit
            at.reserved = at.size

    def restart_after(self, last: Position) -> None:
        """Starts an empty log after `last`, where a new snapshot ends. Raises DiskFull, OSError."""
        self._last = last
        try:
            self._start_segment(replaced=True)
        except OSError as error:
            self._undo_partial_write(error)
            raise translate_os_error(error) from None

    def _undo_partial_write(self, error: OSError) -> None:
        if self._open and error.errno in _FULL:
            self._open.file.truncate(self._open.size)
            self._open.file.sync()
            self._open.reserved = self._open.size

    def _writable_segment(self) -> _OpenSegment:
        if not self._open or self._open.size >= self._segment_bytes:
            self._start_segment()
        if self._open is None:
            raise InvariantBroken("the log has no open segment")
        return self._open

    def _start_segment(self, *, replaced: bool = False) -> None:
        """Creates a new segment, and syncs its header and the directory before any record goes in."""
        head = SegmentHeader(max(self._segments, default=0) + 1, self._last, replaced, self._hard_state)
        name = segment_name(head.sequence)
        data = encode_header(head)
        if name in self.disk.names():
            self.disk.remove(name)  # left by an attempt that hit a full disk
        file = self.disk.create(name, log=True)
        try:
            file.append(data)
            file.sync()
            self.disk.sync_names()
        except OSError:
            file.close()
            self.disk.remove(name)  # the file has no records yet, so removing it loses nothing
            raise
        if self._open:
            self._open.file.truncate(self._open.size)  # frees the unused preallocation
            self._open.file.close()
        self._segments[head.sequence] = head.after
        self._open = _OpenSegment(file, name, len(data))

    def roll_segment(self) -> None:
        """Starts a new segment unless the open one is empty, so that a snapshot can replace the old ones."""
        if self._open and self._open.size > HEAD_BYTES:
            self._start_segment()

    def snapshot_writer(self, index: int) -> SnapshotWriter:
        return SnapshotWriter(self.disk, snapshot_name(index))

    def drop_before(self, index: int, in_use: Collection[int] = ()) -> None:
        """Removes the segments and snapshots that the snapshot at `index` replaces, except `in_use`."""
        needed = {snapshot_name(snapshot_index) for snapshot_index in in_use}
        older = [name for name in self._list_files(_SNAPSHOT) if name < snapshot_name(index)]
        segments = sorted(self._segments.items())
        covered = [sequence for (sequence, _), (_, after) in pairwise(segments) if after.index <= index]
        for sequence in covered:
            self.disk.remove(segment_name(sequence))
            del self._segments[sequence]
        for name in older:
            if name not in needed:
                self.disk.remove(name)
        self.disk.sync_names()

    def close(self) -> None:
        if self._open:
            self._open.file.close()
            self._open = None


def translate_os_error(error: OSError) -> Exception:
    if error.errno in _FULL:
        return DiskFull("the disk with the data directory is full; free up space, then retry")
    return error


def _align_with_snapshot(recovered: Recovered) -> bool:
    """Drops the recovered entries that the snapshot covers. If the log lacks the snapshot's last entry, drops
    all entries and returns True (§7).

    The latter happens after a crash between storing a leader's snapshot and restarting the log.
    """
    if recovered.snapshot is None:
        return False
    at = Position(recovered.snapshot.index, recovered.snapshot.term)
    if recovered.term(at.index) == at.term:
        del recovered.entries[: at.index - recovered.after.index]
        recovered.after = at
        return False
    recovered.after = at
    recovered.entries = []
    return True
