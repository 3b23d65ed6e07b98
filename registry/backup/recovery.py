"""Recovers from a lost quorum: turns one stopped survivor's data directory into a cluster of one.

Only one survivor is used, because the logs may differ, and no quorum can decide between them. All entries of
that server count as committed, and the other servers rejoin empty. The cluster gets a new id, so it refuses
lost servers that return with their old disks.
"""

import os
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from google.protobuf.message import DecodeError

from weft.kernel.clock import utc_now
from weft.kernel.errors import DataDirProblem, WeftError
from weft.kernel.presence import exists
from weft.pb.catalog.v1.command_pb2 import Command

from ..catalog.apply import apply
from ..catalog.snapshot import decode, encode
from ..catalog.state import State
from ..catalog.tables.last_restore import with_recovery
from ..errors import LogCorrupt
from ..raft.config import EMPTY_CONFIG, Config, Member
from ..raft.messages import EntryKind, SnapshotMeta
from ..replica.snapshots import write_meta
from ..replica.store import ServerStore
from ..replica.wal import Recovered


@dataclass(frozen=True, slots=True)
class LogEnd:
    """The last term and index in a stopped server's Raft log, with the cluster's members.

    Of the remaining servers, the one with the highest (term, index) is the best to recover from.
    """

    server_id: str
    cluster_id: str
    term: int
    index: int
    members: tuple[Member, ...]


def read_log_end(data_dir: Path) -> LogEnd:
    """Reads where the log ends. Changes no file, but truncates a torn write. Raises DataDirProblem."""
    with _open_store(data_dir) as home:
        stored = home.recover()
        return LogEnd(
            home.server_id,
            home.cluster_id,
            stored.last.term,
            stored.last.index,
            _latest_config(stored).members,
        )


def recover(data_dir: Path, entropy: Callable[[int], bytes]) -> LogEnd:
    """Makes this server a cluster of one. It is safe to repeat after an interruption. Raises DataDirProblem,
    UnknownCommand."""
    with _open_store(data_dir) as home:
        stored = home.recover()
        member = _latest_config(stored).get(home.server_id)
        if member is None or not stored.last.index:
            raise DataDirProblem(
                f"data directory {data_dir}: this server was not a cluster member; use another server"
            )
        state = _replay_log(stored)
        config = Config((replace(member, voter=True),))
        home.save_cluster_id(str(uuid.UUID(bytes=entropy(16), version=4)))
        state = with_recovery(state, home.server_id, home.cluster_id, int(utc_now().timestamp() * 1000))
        _write_snapshot(home, SnapshotMeta(stored.last.index, stored.last.term, config), state, stored)
        return LogEnd(home.server_id, home.cluster_id, stored.last.term, stored.last.index, config.members)


@contextmanager
def _open_store(data_dir: Path) -> Iterator[ServerStore]:
    """Opens a stopped server's store. Raises DataDirProblem, for example if the server still runs."""
    try:
        is_of_server = exists(data_dir / "SERVER")
        has_log = any((data_dir / "log").glob("*"))
    except OSError as error:
        raise DataDirProblem(f"data directory {data_dir}: {error.strerror}; run this as root") from error
    if not is_of_server:
        raise DataDirProblem(
            f"data directory {data_dir}: does not belong to a server; pass the server's directory, which is "
            "/var/lib/weft-server under systemd"
        )
    if not has_log:
        raise DataDirProblem(
            f"data directory {data_dir}: contains no Raft log; use another server, or recover etcd with its "
            "own tools if the cluster uses etcd"
        )
    with _as_owner(data_dir) as path, closing(ServerStore.open(path)) as home:
        yield home


@contextmanager
def _as_owner(data_dir: Path) -> Iterator[Path]:
    """Makes root act as the directory's owner, so that the server can use each new file, even after a crash.

    The yielded path goes through /proc/self/fd, because under systemd only root may enter the parent.
    """
    about = data_dir.stat()
    group = os.getegid()
    if os.geteuid() != 0 or about.st_uid == 0:
        yield data_dir
        return
    handle = os.open(data_dir, os.O_RDONLY | os.O_DIRECTORY)
    path = f"/proc/self/fd/{handle}"
    try:
        os.setegid(about.st_gid)
        os.seteuid(about.st_uid)
        yield Path(path)
    except WeftError as error:
        error.args = (str(error).replace(path, str(data_dir)),)
        raise
    finally:
        os.seteuid(0)
        os.setegid(group)
        os.close(handle)


def _latest_config(stored: Recovered) -> Config:
    """Returns the newest configuration in the log, committed or not, as a starting server would."""
    config = stored.snapshot.config if stored.snapshot else EMPTY_CONFIG
    for entry in stored.entries:
        if entry.kind is EntryKind.CONFIG:
            config = Config.decode(entry.data)
    return config


def _replay_log(stored: Recovered) -> State:
    """Applies all entries of the log. Raises LogCorrupt, UnknownCommand."""
    state = decode(stored.rows) if stored.snapshot and stored.snapshot.index else State()
    for entry in stored.entries:
        if entry.kind is not EntryKind.NORMAL:
            state = state.replace(index=entry.index)
            continue
        try:
            command = Command.FromString(entry.data)
        except DecodeError as error:
            raise LogCorrupt(f"the log entry {entry.index} cannot be decoded; restore a backup") from error
        state = apply(state, command, entry.index).state
    return state


def _write_snapshot(home: ServerStore, meta: SnapshotMeta, state: State, stored: Recovered) -> None:
    """Replaces the log with a snapshot of `state`. The snapshot is written first, because it supersedes the
    old log and the old members."""
    writer = home.wal.snapshot_writer(meta.index)
    try:
        writer.write([write_meta(meta)])
        writer.write(list(encode(state)))
        writer.finish()
    finally:
        writer.abort()
    home.wal.restart_after(stored.last)
    home.wal.drop_before(meta.index)
