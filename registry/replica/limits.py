"""Limits of the log, each with its reason."""

BATCH_BYTES_MAX = 8 * 1024 * 1024
"""The size limit of one frame in the log. It is twice the largest command, so that any command fits."""

PENDING_COMMANDS_MAX = 8192
"""The most writes that may wait for the disk, which is over a second of load. More are refused at once."""

SEGMENT_BYTES = 16 * 1024 * 1024
"""The log starts a new segment file at this size, which is small enough to read whole during recovery."""

RESERVE_BYTES = 1024 * 1024
"""The log preallocates its file with this many zero bytes at a time. Overwriting them avoids a commit of the
file system's journal, which takes milliseconds on a shared disk."""

SNAPSHOT_AFTER_BYTES = 64 * 1024 * 1024
"""A snapshot is due after this much log at the latest. Large config entries take up to a minute to replay."""

SNAPSHOT_AFTER_ENTRIES = 8192
"""It is also due after this many entries, once the log is as large as the last snapshot. So many
registrations take two seconds to replay, and a tenth of that to load from a snapshot."""

SNAPSHOT_SLICE_S = 0.002
"""Encoding or restoring a snapshot yields after this time, so that readers and the election timer run."""

ENTRIES_KEPT = 8192
"""How many log entries stay in memory after a snapshot covers them. A follower that was away for a few
seconds can then catch up without a snapshot."""

TICK_S = 0.05
ELECTION_TICKS = 12
"""The election timeout. Followers notice a dead leader after 0.6 to 1.2 s, so writes resume within 2 s. The
event loop's longest stall is far shorter: 0.05 s of CPU with 100,000 records, though more on a shared
core."""

WAKE_BATCH = 32
"""The most blocking queries woken per event loop iteration. At 0.5 ms per answer, they take 16 ms."""

APPLY_SLICE_S = 0.004
"""How long the server applies log entries before it yields, so that the election timer runs and answers are
sent. A shorter time would split the writes into more syncs."""

FREED_LEAVES = 64
FREED_AFTER_S = 1.0
"""The delay before a replaced catalog state is freed, so that its readers can finish. It is freed in steps of
FREED_LEAVES tree leaves (1,500 rows), and each step takes 1 ms."""

COMMIT_DELAY_S = 0.002
"""How long the leader waits before it sends the commit index in a message of its own. Under load, the next
Append carries the index sooner. The delay adds to the lag of stale reads on a follower."""

PROPOSE_TIMEOUT_S = 10.0
"""How long a write waits for a leader. This covers several elections."""

CLOSE_DISK_S = 10.0
"""How long a server that shuts down waits for its disk. Ending in the middle of a write is as safe as a
crash."""

RETRY_S = 0.05
"""The pause between attempts to reach a leader: one tick."""

DISK_FULL_PAUSE_S = 1.0
"""How long a server with a full disk stays silent before it tries the disk again."""

RECONCILE_INTERVAL_S = 0.5
"""How often the leader runs autopilot, and each server checks its advertised address."""

COMPARE_INTERVAL_S = 1.0
"""How often a server compares its log with each peer's."""

FRAME_BYTES_MAX = 64 * 1024
"""Longer messages are split into frames of this size, so that a heartbeat waits for one frame at most."""

WRITE_BYTES_MAX = 256 * 1024
"""Limits one write to a socket, and the kernel's unsent bytes. Other data stays in our own queue, where
urgent messages can overtake it."""

PEER_MESSAGE_BYTES_MAX = 16 * 1024 * 1024
"""The size limit of a message from another server: several times the largest command."""

OPENING_BYTES_MAX = 64 * 1024
"""The size limit of a message during the handshake, before the peer is identified."""

REASON_CHARS_MAX = 400
"""Limits the text that explains why a connection was closed, so that it fits a log line."""

LINK_MESSAGES_MAX = 4096
LINK_BYTES_MAX = 64 * 1024 * 1024
"""The limits of the send queue for one peer. Further messages are dropped, and Raft resends them."""

ANSWERS_BYTES_MAX = 8 * 1024 * 1024
"""The server stops reading from a caller that leaves this many bytes of answers unread."""

HANDSHAKES_MAX = 64
"""Limits concurrent handshakes of unauthenticated callers. A cluster has at most 16 members."""

CALLS_MAX = PENDING_COMMANDS_MAX
"""The most forwarded calls for which one server may be awaiting the leader's answer."""

RECONNECT_MIN_S = 0.05
RECONNECT_MAX_S = 1.0
"""The back-off between attempts to reach a peer. A restarted peer is found within two election timeouts."""

PEER_SILENCE_S = 2.0
"""TCP drops a connection whose data or keepalives stay unacknowledged this long. Otherwise, a healed
partition could wait minutes for a backed-off retransmission."""

OPENING_TIMEOUT_S = 5.0
"""The timeout for the TLS handshake and the opening messages. It allows for queueing on a busy machine."""

JOIN_TIMEOUT_S = PROPOSE_TIMEOUT_S + 2.0
"""The timeout for a join. It outlasts the other server's retries, so that we learn why it failed."""

IDENTIFY_TIMEOUT_S = 3.0
"""The timeout for asking a server for its identity."""
