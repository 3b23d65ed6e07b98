"""Encodes and decodes the whole state as a sequence of records. Equal states give equal bytes.

The first record is a header. Batches of rows (`columns.py`) follow: the tables ordered by `place`, then the
watch indexes, then the results of recent commands. Rows are sorted by key, so hash seeds and history do not
affect the bytes. Encoding yields one record at a time, and the caller decides when to pause.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from google.protobuf.message import DecodeError

from weft.kernel.steps import Steps, run_steps
from weft.pb.catalog.v1 import state_pb2

from ..errors import LogCorrupt
from .columns import Interner, Layout, decode_batch
from .loaders import TablesLoader, WatchLoader
from .request_dedup import CommandResult, ResultCache
from .schema import TABLES
from .state import State
from .tables.cluster import cluster_from_pb, cluster_to_pb
from .tables.cluster_version import CLUSTER_VERSION, COMMAND_VERSION
from .tables.virtual_addresses import highest_address_number, rebuild_free_list
from .tree import Tree

SNAPSHOT_VERSION = 2


class _WatchRow(NamedTuple):
    """A watch key and the last change of its rows. `gone` marks a tombstone."""

    kind: str
    name: str | None  # None if the key watches a whole table
    modify: int
    time_ms: int
    gone: bool = False


class _AnswerRow(NamedTuple):
    """The answer of an applied command, kept so that a retry gets it again."""

    request_id: bytes
    time_ms: int
    log_index: int
    code: int = 0
    message: str = ""
    value: str = ""


def _result_row(item: tuple[bytes, CommandResult]) -> _AnswerRow:
    request_id, result = item
    return _AnswerRow(request_id, result.time_ms, result.index, result.code, result.message, result.value)


_WATCH_INDEXES = Layout("watch_index", _WatchRow, take=tuple)
_ANSWERS = Layout("answered", _AnswerRow, take=_result_row)

COLUMNS = {
    layout.table: layout.names for layout in (*(table.layout for table in TABLES), _WATCH_INDEXES, _ANSWERS)
}
"""The columns of each table that this Weft can decode."""


def encode(state: State) -> Iterator[bytes]:
    """The records of a snapshot, the head first. Each takes about half a millisecond."""
    head = state_pb2.SnapshotHead(
        version=SNAPSHOT_VERSION,
        index=state.index,
        time_ms=state.time_ms,
        floor=state.floor,
        roots_epoch=state.roots_epoch,
        addressing=state.addressing,
        numbers=highest_address_number(state),
        cluster=cluster_to_pb(state.cluster) if state.cluster else None,
    )
    yield head.SerializeToString(deterministic=True)
    for table in TABLES:
        yield from table.layout.encode_rows(table.rows(state))
    yield from _WATCH_INDEXES.encode_rows(_watch_rows(state))
    yield from _ANSWERS.encode_rows(state.answers.items())


def _watch_rows(state: State) -> Iterator[_WatchRow]:
    gone = state.tombstones
    for key, moved in state.moved.items():
        name = key[1] if len(key) == 2 else None
        yield _WatchRow(
            key[0], name, moved.index, moved.time_ms, bool(gone) and (moved.time_ms, *key) in gone
        )


def batch_by_time(
    records: Iterable[bytes], clock: Callable[[], float], slice_s: float
) -> Iterator[list[bytes]]:
    """Groups records into batches that took `slice_s` to encode. The event loop can run between batches."""
    part: list[bytes] = []
    end = clock() + slice_s
    for record in records:
        part.append(record)
        if clock() >= end:
            yield part
            part = []
            end = clock() + slice_s
    if part:
        yield part


def decode(records: Iterable[bytes], newest: int = COMMAND_VERSION) -> State:
    """Builds the state from the records of a snapshot. Raises LogCorrupt."""
    return run_steps(decode_steps(records, newest))


def decode_steps(records: Iterable[bytes], newest: int = COMMAND_VERSION) -> Steps[State]:
    """Builds the state from the records of a snapshot, as a generator. Raises LogCorrupt, also if the
    snapshot's cluster had a version above `newest`.

    It yields about once a millisecond, so that Raft's election timer does not fire.
    """
    parts = iter(records)
    head = _decode_header(next(parts, b""))
    shared = Interner()
    tables = TablesLoader(TABLES, shared)
    watches = WatchLoader(shared)
    answers: list[tuple[bytes, CommandResult]] = []
    for run in map(decode_batch, parts):
        if run.table == _WATCH_INDEXES.table:
            watches.add(*_WATCH_INDEXES.decode_columns(run, shared))
        elif run.table == _ANSWERS.table:
            ids, *rest = _ANSWERS.decode_columns(run, shared)
            answers += zip(ids, map(CommandResult, *rest, strict=False), strict=True)
        else:
            tables.add(run)
        yield
    state = State(
        index=head.index,
        time_ms=head.time_ms,
        floor=head.floor,
        roots_epoch=head.roots_epoch,
        addressing=head.addressing,
        cluster=cluster_from_pb(head.cluster) if head.HasField("cluster") else None,
        slots=(yield from tables.finish()),
        moved=watches.watch_indexes.build(),
        answers=(yield from ResultCache.load(answers)),
        tombstones=Tree[None].load((key, None) for key in sorted(watches.tombstones)),
    )
    if state[CLUSTER_VERSION].number > newest:
        raise LogCorrupt("the snapshot is of a newer Weft than a server here runs: upgrade all servers first")
    yield
    return rebuild_free_list(state, head.numbers)


def _decode_header(record: bytes) -> state_pb2.SnapshotHead:
    try:
        head = state_pb2.SnapshotHead.FromString(record)
    except DecodeError as error:
        raise LogCorrupt(f"failed to decode the snapshot's header ({error}); restore a backup") from error
    if head.version != SNAPSHOT_VERSION:
        raise LogCorrupt(f"the snapshot is of version {head.version}; this Weft reads {SNAPSHOT_VERSION}")
    return head


def has_newer_head(records: Sequence[bytes]) -> bool:
    try:
        return state_pb2.SnapshotHead.FromString(b"".join(records[:1])).version > SNAPSHOT_VERSION
    except DecodeError:
        return False


def count_rows(records: Iterable[bytes]) -> dict[str, int]:
    """Counts the rows of each table, sorted by table name. Raises LogCorrupt."""
    counts: Counter[str] = Counter()
    for record in islice(records, 1, None):  # skips the head
        run = decode_batch(record)
        counts[run.table] += run.rows
    return dict(sorted(counts.items()))
