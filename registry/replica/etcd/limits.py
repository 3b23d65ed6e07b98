"""Limits of the log in etcd, each with its reason."""

REQUEST_BYTES_MAX = 1024 * 1024
"""Limits the payload of one request. By default, etcd refuses requests above 1.5 MiB."""

CHUNK_BYTES = 512 * 1024
"""The size of a snapshot chunk. etcd stores one in a few milliseconds, so other writes fit in between."""

CHUNK_BYTES_MIN = 16 * 1024
"""Chunks shrink down to this size for an etcd that refuses larger requests."""

BATCH_COMMANDS_MAX = 256
"""The most commands in one append. A server has only one append in flight."""

PAGE_BATCHES = 16
"""One read returns at most this many batches or chunks, which is at most 16 MiB."""

RESPONSE_BYTES_MAX = 64 * 1024 * 1024
"""The size limit of one response from etcd: a page of keys, or a batch of watch events."""

UNAPPLIED_MAX = 1024
"""Appending pauses if more commands than this wait to be applied. Applying that many takes about 0.25 s."""

SNAPSHOT_AFTER_BYTES = 64 * 1024 * 1024
"""A snapshot is due after this many bytes of log. etcd holds up to three times as much: the log since the
last snapshot, the log since the one before, and trimmed log that awaits compaction. That is about 200 MiB of
etcd's 2 GiB quota."""

TRIM_STEP_COMMANDS = 4096
"""When the log is trimmed, one request deletes at most this many commands."""

LEASE_TTL_S = 4
"""The TTL of a server's lease, and so the time to notice a dead leader. It outlasts two of etcd's own
elections (1 s each by default)."""

RENEW_INTERVAL_S = 1.0
"""The interval between lease renewals. Three renewals may be lost."""

CALL_TIMEOUT_S = 2.0
"""The timeout of one request. It is longer than a commit on a slow disk, and shorter than the lease."""

WATCH_LATE_S = 2.0
"""A watch is stuck if it has not delivered a batch this long after a read or an append has."""

OUTAGE_TIMEOUT_S = 6.0
"""How long a request waits for etcd, enough for an election in etcd and a failover. Once etcd has been silent
for longer, requests fail at once. A server that has read nothing for this long lets its lease expire."""

RETRY_MIN_S = 0.05
RETRY_MAX_S = 1.0
"""The pause between retries doubles from the minimum to the maximum while etcd does not answer."""

SIGN_INS_MAX = 5
"""How often one request signs in. Each change to etcd's users or roles outdates a token, and a script makes
several in a row."""

KEEPALIVE_MS = 6_000
"""The ping interval of an idle watch. The client gives up on a frozen etcd member after this interval plus
CALL_TIMEOUT_S. etcd closes a connection that pings more often than every 5 s, or while no call is open."""

VERSION_MIN = (3, 4)
"""The oldest supported etcd. The engine needs its fragmented watch responses and its full-quota behaviour."""
