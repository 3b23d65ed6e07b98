"""The logs among the samples, and the states that they give.

`record.py` runs this file with a release's code, so it imports only what the previous release has too.
"""

import lzma
import sys
import zlib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import msgspec

from registry.catalog import snapshot
from registry.catalog.apply import apply
from registry.catalog.state import State
from registry.raft.messages import EntryKind
from registry.replica.disk import MemoryDisk
from registry.replica.etcd import layout
from registry.replica.wal import Wal
from weft.pb.catalog.v1.command_pb2 import Command
from weft.pb.catalog.v1.state_pb2 import SnapshotHead

SAMPLES = Path(__file__).parent
SUFFIX = ".msgpack.xz"
ETCD_PREFIX = "weft/sample"
MARKS = ("peering_mark", "port_mark", "instance_mark")  # only made an older server refuse a snapshot

Log = list[bytes]  # by index, from 1; an entry of Raft's own is empty
Checksums = dict[str, int]  # by table


def read_sample(name: str) -> Any:
    return msgspec.msgpack.decode(lzma.decompress((SAMPLES / f"{name}{SUFFIX}").read_bytes()))


def sample_names(pattern: str) -> list[str]:
    return sorted(path.name.removesuffix(SUFFIX) for path in SAMPLES.glob(pattern + SUFFIX))


def log_names() -> list[str]:
    stores = [f"{name}/{store}" for name in sample_names("cluster-*") for store in ("raft", "etcd")]
    return [*sample_names("catalog*"), *stores]


def read_log(name: str) -> Log:
    sample, _, store = name.partition("/")
    content = read_sample(sample)
    if store == "raft":
        return _raft_log(content["raft"])
    return _etcd_log(content["etcd"]) if store else content["log"]


def _raft_log(data_directory: dict[str, bytes]) -> Log:
    disk = MemoryDisk()
    for path, content in data_directory.items():
        if path.startswith("log/"):
            disk.create(path.removeprefix("log/")).append(content)
    recovered = Wal(disk).recover()
    assert recovered.after.index == 0
    return [entry.data if entry.kind == EntryKind.NORMAL else b"" for entry in recovered.entries]


def _etcd_log(values: dict[bytes, bytes]) -> Log:
    keys = layout.Keys(ETCD_PREFIX)
    layout.read_format(values[keys.format])
    batches = [layout.read_batch(values[key], key) for key in sorted(values) if key.startswith(keys.logs)]
    log = [command for batch in batches for command in batch.commands]
    assert len(log) == layout.read_tail(values[keys.tail])
    return log


def replay(log: Log) -> Iterator[State]:
    """The state after each command."""
    state = State()
    for index, record in enumerate(log, 1):
        if record:
            state = apply(state, Command.FromString(record), index).state
            yield state


def comparable(records: Iterable[bytes]) -> dict[str, bytes]:
    """A snapshot by table, without the marks, the head's version and the texts of stored refusals."""
    first, *batches = records
    head = SnapshotHead.FromString(first)
    head.ClearField("version")
    tables = {"head": head.SerializeToString(deterministic=True)}
    for record in batches:
        batch = msgspec.msgpack.decode(record)
        table = batch["table"]
        if table == "answered":
            batch["columns"].pop("message", None)
            record = msgspec.msgpack.encode(batch)
        if table not in MARKS:
            tables[table] = tables.get(table, b"") + record
    return tables


def checksums(state: State) -> Checksums:
    return {table: zlib.crc32(rows) for table, rows in comparable(snapshot.encode(state)).items()}


def changes(log: Log) -> dict[int, Checksums]:
    """By index, the new checksum of each table that the command changed. An emptied table has 0."""
    found = {}
    before: Checksums = {}
    for state in replay(log):
        now = dict.fromkeys(before, 0) | checksums(state)
        found[state.index] = {table: value for table, value in now.items() if value != before.get(table)}
        before = now
    return found


if __name__ == "__main__":
    sys.stdout.buffer.write(msgspec.msgpack.encode({name: changes(read_log(name)) for name in log_names()}))
