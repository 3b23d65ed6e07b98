"""Snapshots in etcd. The leader writes them in chunks, and then trims the log.

The leader first writes all chunks, then the key that names them, and only then deletes older data. Every
write is a transaction that compares the leader key.

The leader may change at any step, so it takes what is left to trim and to compact from etcd, not from memory.
"""

import asyncio
import zlib
from collections.abc import AsyncIterator, Iterable
from typing import NamedTuple

import structlog

from weft.pb.etcd.v1.log_pb2 import Snapshot
from weft.pb.vendor.etcd.v3 import rpc_pb2 as pb

from ...catalog.snapshot import batch_by_time, decode_steps, encode
from ...catalog.state import State
from ...errors import LogCorrupt, NotReady
from .. import limits as replica_limits
from ..slicing import free_in_slices, run_in_slices
from . import limits
from .client import Etcd, delete, put
from .errors import EtcdDenied, RequestTooLarge
from .layout import Keys, pack, prefix_end, read_snapshot, unpack
from .leader_lease import LeaderLease

log = structlog.get_logger(__name__)

FIRST_REVISION = 1  # the revision of an empty etcd
REMEDY = (
    "start etcd with --auto-compaction-retention=1h and add compaction=leave to the URL of --consensus, "
    "or grant the user the role root"
)


class Loaded(NamedTuple):
    """A snapshot loaded from etcd. `resume` is the first index of the next batch to read."""

    state: State
    resume: int


class Snapshots:
    def __init__(self, etcd: Etcd, keys: Keys, leader_lease: LeaderLease, after_bytes: int) -> None:
        self._etcd = etcd
        self._keys = keys
        self._leader_lease = leader_lease
        self._after_bytes = after_bytes
        self._log_bytes = 0
        self._chunk_bytes = limits.CHUNK_BYTES
        self._may_compact = True

    def add_log_bytes(self, log_bytes: int) -> bool:
        """Counts new log bytes. Returns True if a snapshot is due."""
        self._log_bytes += log_bytes
        return self._log_bytes >= self._after_bytes

    async def load(self) -> Loaded | None:
        """The state in the newest snapshot; None when there is none. Raises LogCorrupt, HistoryCompacted."""
        response = await self._etcd.range(self._keys.snapshot)
        if not response.kvs:
            return None
        meta = read_snapshot(response.kvs[0].value)
        chunks = await self._read_chunks(meta.index, response.header.revision)
        return Loaded(await _decode_snapshot(chunks, meta), meta.resume)

    async def _read_chunks(self, index: int, revision: int) -> list[bytes]:
        """Reads all chunks at one revision, because the leader may replace them meanwhile."""
        prefix = self._keys.chunks_prefix(index)
        start = prefix
        end = prefix_end(prefix)
        chunks = list[bytes]()
        more = True
        while more:
            page = await self._etcd.range(start, end, limit=limits.PAGE_BATCHES, revision=revision)
            chunks += [row.value for row in page.kvs]
            more = page.more
            start = page.kvs[-1].key + b"\0" if page.kvs else end
        return chunks

    async def write(self, state: State, resume: int, epoch: int, compacts: bool) -> None:
        """Writes a snapshot of `state`, and deletes the commands that the previous snapshot covers. If
        `compacts`, first drops etcd's history up to the previous snapshot.

        A server that loads the new snapshot reads the log from index `resume`. Raises NotReady if deposed.
        """
        self._log_bytes = 0
        before = await self._etcd.range(self._keys.snapshot)
        old = read_snapshot(before.kvs[0].value) if before.kvs else Snapshot()
        if old.index >= state.index:
            return
        if compacts and before.kvs:
            await self._drop_history(before.kvs[0].mod_revision)
        meta = await self._write_chunks_that_fit(state, old.index, epoch)
        meta.resume = resume
        meta.log_from = old.resume
        publish = put(self._keys.snapshot, meta.SerializeToString())
        await self._fenced_txn(epoch, publish)
        log.info("snapshot written", index=state.index, chunks=meta.chunks)
        await self._delete_stale_chunks(state.index, epoch)
        await self._trim_log(meta.log_from, epoch)
        # The next snapshot compacts up to this key's revision, which frees all that was deleted before.
        await self._fenced_txn(epoch, publish)
        free_in_slices(state)

    async def _write_chunks_that_fit(self, state: State, old_index: int, epoch: int) -> Snapshot:
        while True:
            await self._delete_stale_chunks(old_index, epoch)
            try:
                return await self._write_chunks(state, epoch)
            except RequestTooLarge:
                if self._chunk_bytes <= limits.CHUNK_BYTES_MIN:
                    raise
                self._chunk_bytes //= 2

    async def _write_chunks(self, state: State, epoch: int) -> Snapshot:
        meta = Snapshot(index=state.index)
        async for chunk in _pack_chunks(encode(state), self._chunk_bytes):
            await self._fenced_txn(epoch, put(self._keys.chunk(state.index, meta.chunks), chunk))
            meta.chunks = meta.chunks + 1
            meta.size = meta.size + len(chunk)
            meta.crc = zlib.crc32(chunk, meta.crc)
        return meta

    async def _delete_stale_chunks(self, index: int, epoch: int) -> None:
        """Removes the chunks of all other snapshots: older ones, and ones that nobody finished."""
        ours = self._keys.chunks_prefix(index)
        await self._fenced_txn(
            epoch,
            delete(self._keys.chunks, ours),
            delete(prefix_end(ours), prefix_end(self._keys.chunks)),
        )

    async def _trim_log(self, end: int, epoch: int) -> None:
        """Removes all commands below `end`. Servers that are further behind read the snapshot."""
        keys = self._keys
        oldest = await self._etcd.range(keys.logs, keys.log(end), limit=1)
        if not oldest.kvs:
            return
        for start in range(keys.first_index(oldest.kvs[0].key), end, limits.TRIM_STEP_COMMANDS):
            stop = min(end, start + limits.TRIM_STEP_COMMANDS)
            await self._fenced_txn(
                epoch,
                delete(keys.log(start), keys.log(stop)),
                delete(keys.parts, keys.parts_prefix(stop)),
            )

    async def try_compacting(self) -> None:
        """Tests whether etcd allows compaction, and warns if not. Runs at the start, because the first real
        compaction may be months away."""
        await self._drop_history(FIRST_REVISION)  # drops nothing

    async def _drop_history(self, revision: int) -> None:
        try:
            await self._etcd.compact(revision)
        except EtcdDenied as error:
            if self._may_compact:
                log.warning("etcd compaction failed; etcd will fill up", error=str(error), remedy=REMEDY)
            self._may_compact = False
        else:
            self._may_compact = True

    async def _fenced_txn(self, epoch: int, *requests: pb.RequestOp) -> None:
        if not (await self._etcd.txn(self._leader_lease.fence(epoch), requests)).succeeded:
            self._leader_lease.mark_deposed()
            raise NotReady("this server lost its leadership while it wrote a snapshot")


async def _pack_chunks(records: Iterable[bytes], chunk_bytes: int) -> AsyncIterator[bytes]:
    """Packs the records into chunks that each fit one request. A record may span chunks."""
    waiting = bytearray()
    clock = asyncio.get_running_loop().time
    for part in batch_by_time(records, clock, replica_limits.SNAPSHOT_SLICE_S):
        waiting += pack(part)
        await asyncio.sleep(0)
        while len(waiting) >= chunk_bytes:
            yield bytes(waiting[:chunk_bytes])
            del waiting[:chunk_bytes]
    if waiting:
        yield bytes(waiting)


async def _decode_snapshot(chunks: list[bytes], meta: Snapshot) -> State:
    records = await asyncio.to_thread(lambda: list(unpack(chunks, meta)))
    state = await run_in_slices(decode_steps(records), replica_limits.SNAPSHOT_SLICE_S)
    if state.index != meta.index:
        raise LogCorrupt(f"etcd: snapshot {meta.index} has mismatched index {state.index}; restore a backup")
    return state
