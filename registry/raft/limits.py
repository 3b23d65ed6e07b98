"""Limits of the consensus core, each with its reason."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits of one Raft node. The driver may override them, and they may differ between servers."""

    append_bytes_max: int = 1024 * 1024
    """Limits one Append, because a long message delays heartbeats. A single entry may exceed the limit."""

    inflight_bytes_max: int = 16 * 1024 * 1024
    """Limits the unacknowledged bytes per follower. This fills about 1 Gbit/s at a round trip of 100 ms."""

    inflight_messages_max: int = 256
    """Limits unanswered Appends per follower, so that tiny ones do not fill the transport's queue."""

    uncommitted_bytes_max: int = 64 * 1024 * 1024
    """Bounds the proposals that a leader without a majority piles up in memory."""

    committed_bytes_max: int = 4 * 1024 * 1024
    """Limits the committed bytes in one Ready, so that a long log is applied in batches."""

    chunk_bytes_max: int = 256 * 1024
    """The size of a snapshot chunk. At 100 Mbit/s it takes 20 ms, a fraction of an election timeout."""

    reads_max: int = 65_536
    """Limits the reads that wait for the leader to confirm its leadership. Each costs one tuple."""

    promote_lag_entries_max: int = 4096
    """The most entries that a learner may lag when promoted (thesis 4.2.1): under a second of writes."""

    clock_drift_percent: int = 10
    """Lease reads assume that no server's clock runs faster or slower by more than this. They also assume
    that the tick count passed to `lease_read` includes any pause. Nothing else depends on clocks."""


LIMITS = Limits()

ENTRY_OVERHEAD_BYTES = 32
"""The size of an entry beyond its data: term, index, kind and framing."""
