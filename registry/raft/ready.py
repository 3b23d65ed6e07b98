"""A `Ready` is one batch of work for the driver, which must do it in this order:

    1. `messages_first` leave at once. They depend on nothing that is still to be written: a leader may
       replicate in parallel with writing its own disk (thesis 10.2.1).
    2. `chunks`, then `install`, then `entries`, and `hard_state` are written; synced if `must_sync`.
    3. Only then `messages` leave (figure 2: "Updated on stable storage before responding to RPCs").
    4. `committed` are applied, in order, and `reads` answered once their index is applied.
    5. `Node.advance(ready)`: step 2 is done. (Applying may still go on.)

While a Ready is being written, `Node.ready` may be called again. Readies are written and advanced in the
order of `number`, and `messages` of one leave only after every earlier one was written as well. A Ready
with neither writes nor `messages` need not wait for its turn.
"""

from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

from .config import Config
from .messages import Entry, HardState, InstallSnapshot, Message, SnapshotMeta


class Role(IntEnum):
    FOLLOWER = 0
    PRE_CANDIDATE = 1
    CANDIDATE = 2
    LEADER = 3


class SoftState(NamedTuple):
    """The volatile state. `leader` is "" while no leader is known."""

    role: Role
    term: int
    leader: str


@dataclass(slots=True)
class Read:
    """A read that the leader has confirmed. Serving it at `index` or later is linearizable."""

    token: int
    index: int


@dataclass(slots=True)
class Ready:
    number: int
    messages_first: tuple[Message, ...]
    hard_state: HardState | None
    """If set, the driver must write this state, which replaces the stored one."""
    chunks: tuple[InstallSnapshot, ...]
    """Pieces of a snapshot that is being received, in order. Offset 0 begins it anew."""
    install: SnapshotMeta | None
    """Set if the chunks complete a snapshot, which replaces the state and the whole log (§7)."""
    entries: tuple[Entry, ...]
    """Entries to write. They replace all stored entries from their first index on."""
    must_sync: bool
    """Whether the writes must be synced before `messages` are sent. True whenever `hard_state` is set.
    Without `hard_state` it asks for a probe: a synced write that changes nothing, and times the disk."""
    messages: tuple[Message, ...]
    committed: tuple[Entry, ...]
    """Entries to apply. They come in order, without gaps or repeats, and are already on this disk."""
    reads: tuple[Read, ...]
    reads_lost: tuple[int, ...]
    """Tokens of reads that this server cannot confirm any more: it does not lead."""
    config: Config | None
    """Set if the membership changed. A configuration takes effect as soon as it is in the log."""
    soft: SoftState | None
    """Set if the role, the term or the leader changed. Once this server stops leading, its uncommitted
    proposals have an unknown outcome. The driver must check the term as well as the role, because the server
    may have lost and regained leadership since the last Ready."""

    @property
    def has_writes(self) -> bool:
        return self.must_sync or bool(self.chunks)
