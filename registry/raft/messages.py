"""Raft's messages and persistent state. The transport encodes them.

Every message carries its sender's term (§5.1). A reply echoes the leader's heartbeat `round`. That proves
that the sender still followed this leader after the round began (thesis 6.4).

No code changes an entry or a message. The classes are not frozen, because that makes construction four times
slower, and each server constructs one per entry.
"""

from dataclasses import dataclass, field
from enum import IntEnum

from .config import EMPTY_CONFIG, Config


class EntryKind(IntEnum):
    NORMAL = 0  # a command of the state machine
    NOOP = 1  # a new leader's first entry (§8)
    CONFIG = 2  # data is a `Config`


@dataclass(slots=True)
class Entry:
    """One entry of the log. `index` counts from 1."""

    term: int
    index: int
    kind: EntryKind
    data: bytes


@dataclass(frozen=True, slots=True)
class HardState:
    """The state that must be on disk before a dependent message is sent (§5.1, figure 2).

    `commit` is stored only to speed up a restart. It covers only entries that were already on disk.
    """

    term: int = 0
    vote: str = ""
    commit: int = 0


@dataclass(frozen=True, slots=True)
class SnapshotMeta:
    """The last index and term that a snapshot covers, and the configuration at that index.

    Index 0 stands for the beginning of the log. Its `config` is the bootstrap configuration, or empty on a
    server that has yet to join.

    `log_hash` belongs to the driver: the index at which its hash of the log began, and that hash's value at
    `index`. The snapshots of 0.4.0 and before lack it, so it does not tell two snapshots apart.
    """

    index: int = 0
    term: int = 0
    config: Config = EMPTY_CONFIG
    log_hash: tuple[int, int] | None = field(default=None, compare=False)


@dataclass(slots=True)
class PreVote:
    """Would you vote for me in `term`? Changes nothing at the receiver (thesis 9.6)."""

    from_: str
    to: str
    term: int
    last_index: int
    last_term: int


@dataclass(slots=True)
class PreVoteReply:
    """Answers a PreVote. `term` is the requested term if granted, and otherwise the voter's own term."""

    from_: str
    to: str
    term: int
    granted: bool


@dataclass(slots=True)
class Vote:
    """RequestVote (§5.2). With `transfer`, the leader asked for the election, so voters ignore its lease."""

    from_: str
    to: str
    term: int
    last_index: int
    last_term: int
    transfer: bool = False


@dataclass(slots=True)
class VoteReply:
    from_: str
    to: str
    term: int
    granted: bool


@dataclass(slots=True)
class Append:
    """AppendEntries (§5.3). Even an empty Append checks `prev_index` and carries the commit index."""

    from_: str
    to: str
    term: int
    prev_index: int
    prev_term: int
    entries: tuple[Entry, ...]
    commit: int
    round: int


@dataclass(slots=True)
class AppendReply:
    """Answers an Append. If the follower accepted it, the logs match up to `index`.

    After a rejection, `index` is the request's `prev_index`. The hint is then the last entry at which the
    logs may match: the largest index up to `prev_index` whose term is at most `prev_term` (end of §5.3).
    """

    from_: str
    to: str
    term: int
    index: int
    rejected: bool
    hint_index: int
    hint_term: int
    commit: int  # the sender's commit index
    round: int


@dataclass(slots=True)
class Heartbeat:
    """Asserts leadership (§5.2). A follower accepts `commit` only if its entry at that index has
    `commit_term` (§5.3, log matching)."""

    from_: str
    to: str
    term: int
    round: int
    commit: int = 0
    commit_term: int = 0


@dataclass(slots=True)
class Commit:
    """Announces the commit index between two heartbeats. It needs no reply, because the next heartbeat
    repeats the index."""

    from_: str
    to: str
    term: int
    index: int
    entry_term: int


@dataclass(slots=True)
class HeartbeatReply:
    from_: str
    to: str
    term: int
    commit: int
    round: int
    disk_delay: int = 0  # see `DiskPace.delay`


@dataclass(slots=True)
class InstallSnapshot:
    """One chunk of a snapshot (§7): bytes of its encoding from `offset` on."""

    from_: str
    to: str
    term: int
    meta: SnapshotMeta
    offset: int
    chunk: bytes
    done: bool
    round: int


@dataclass(slots=True)
class SnapshotReply:
    """Acknowledges a snapshot chunk, and asks for the next one at `offset`. `index` identifies the snapshot.
    The follower acknowledges the last chunk with an AppendReply instead."""

    from_: str
    to: str
    term: int
    index: int
    offset: int
    round: int


@dataclass(slots=True)
class TimeoutNow:
    """The leader hands over: start an election at once (thesis 3.10)."""

    from_: str
    to: str
    term: int


Message = (
    PreVote
    | PreVoteReply
    | Vote
    | VoteReply
    | Append
    | AppendReply
    | Heartbeat
    | HeartbeatReply
    | Commit
    | InstallSnapshot
    | SnapshotReply
    | TimeoutNow
)
