"""Limits of the log, each with its reason."""

BATCH_COMMANDS_MAX = 64
"""Commands that share one fdatasync. At about 250 us per registration, a batch applies in 16 ms."""

BATCH_BYTES_MAX = 8 * 1024 * 1024
"""One frame of the log; twice the largest command, so that any command fits."""

PENDING_COMMANDS_MAX = 8192
"""Limits the writes that wait for the disk to over a second's worth. Further writes are refused at once."""

SEGMENT_BYTES = 16 * 1024 * 1024
"""A new segment begins at this size, which is small enough to read whole during recovery."""

RESERVE_BYTES = 1024 * 1024
"""The log preallocates this many zeros at a time. Overwriting them needs no commit of the file system's
journal. Such a commit takes milliseconds on a shared disk."""

SNAPSHOT_AFTER_BYTES = 64 * 1024 * 1024
"""A snapshot is due after this much log, which takes about a second to replay."""

SNAPSHOT_SLICE_S = 0.002
"""Encoding or restoring a snapshot yields after this time, so that readers and the election timer run."""

ENTRIES_KEPT = 8192
"""Entries kept in memory behind a snapshot: a follower that was away for seconds needs no snapshot."""

TICK_S = 0.05
ELECTION_TICKS = 12
"""Followers notice a dead leader after 0.6 to 1.2 s, so writes resume within 2 s. The event loop's longest
stall is far shorter: 0.05 s of CPU with 100,000 records, though more on a shared core."""

WAKE_BATCH = 32
"""One turn of the event loop wakes this many readers. At 0.5 ms per answer, they take 16 ms."""

APPLY_SLICE_S = 0.004
"""Applying entries yields after this time, so that the election timer runs and answers leave. A shorter slice
splits the writes into more syncs."""

FREED_LEAVES = 64
FREED_AFTER_S = 1.0
"""A replaced state is freed after this delay, when its readers have finished. Each step frees FREED_LEAVES
tree leaves (1,500 rows), and takes 1 ms."""

COMMIT_DELAY_S = 0.002
"""The leader waits this long for new entries to carry the commit index, and then sends the index alone. A
busy client writes again sooner. The delay adds to the lag of stale reads on a follower."""

PROPOSE_TIMEOUT_S = 10.0
"""How long a write waits for a leader. This covers several elections."""

RETRY_S = 0.05
"""The pause between attempts to reach a leader: one tick."""

DISK_FULL_PAUSE_S = 1.0
"""How long a server with a full disk stays silent before it tries the disk again."""

UPKEEP_EVERY_S = 0.5
"""How often the leader tries to promote learners, and each server checks its advertised address."""

FRAME_BYTES_MAX = 64 * 1024
"""Longer messages are split into frames of this size, so that a heartbeat waits for one frame at most."""

WRITE_BYTES_MAX = 256 * 1024
"""Limits one write to a socket, and the kernel's unsent bytes. Urgent messages can overtake the rest."""

PEER_MESSAGE_BYTES_MAX = 16 * 1024 * 1024
"""One message from another server: several times the largest command."""

OPENING_BYTES_MAX = 64 * 1024
"""One message during the handshake, before the peer is identified."""

REASON_CHARS_MAX = 400
"""The reason for closing a connection must fit a log line."""

LINK_MESSAGES_MAX = 4096
LINK_BYTES_MAX = 64 * 1024 * 1024
"""The send queue of one peer. Further messages are dropped, and the core resends them."""

ANSWERS_BYTES_MAX = 8 * 1024 * 1024
"""The server stops reading from a caller that leaves this many bytes of answers unread."""

HANDSHAKES_MAX = 64
"""Limits concurrent handshakes of unauthenticated callers. A cluster has at most 16 members."""

CALLS_MAX = PENDING_COMMANDS_MAX
"""Calls of one server that wait for the leader's answer."""

RECONNECT_MIN_S = 0.05
RECONNECT_MAX_S = 1.0
"""The back-off between attempts to reach a peer. A restarted peer is found within two election timeouts."""

PEER_SILENCE_S = 2.0
"""TCP drops a connection whose data or keepalives stay unacknowledged this long. Otherwise, a healed
partition could wait minutes for a backed-off retransmission."""

OPENING_TIMEOUT_S = 5.0
"""Covers TLS and the opening messages. Handshakes queue up on a busy machine."""

INTRODUCTION_TIMEOUT_S = 3.0
"""The timeout for asking a server for its identity."""
