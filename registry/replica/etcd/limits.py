"""Limits of the log in etcd, each with its reason."""

REQUEST_BYTES_MAX = 1024 * 1024
"""Limits the payload of one request. By default, etcd refuses requests above 1.5 MiB."""

CHUNK_BYTES = 512 * 1024
"""A snapshot chunk occupies etcd's disk for a few milliseconds, so other writes continue between chunks."""

BATCH_COMMANDS_MAX = 256
"""Commands in one append. Appends do not overlap, so a server writes at most this many per etcd commit."""

PAGE_BATCHES = 16
"""One read returns at most this many batches or chunks, which is at most 16 MiB."""

ANSWER_BYTES_MAX = 64 * 1024 * 1024
"""One response of etcd: a page, or a batch of watch events."""

UNAPPLIED_MAX = 1024
"""Appending pauses if more commands than this wait to be applied. They take about a quarter of a second."""

SNAPSHOT_AFTER_BYTES = 64 * 1024 * 1024
"""A snapshot is due after this much log. etcd holds up to three such stretches: the current one, the previous
one, and a trimmed one that awaits compaction. That is about 200 MiB of its 2 GiB."""

TRIM_STEP_COMMANDS = 4096
"""One request deletes at most this many commands."""

LEASE_TTL_S = 4
"""A dead leader is noticed after this time. The lease outlasts two etcd elections (1 s each by default)."""

BEAT_S = 1.0
"""The interval between lease renewals. Three renewals may be lost."""

CALL_TIMEOUT_S = 2.0
"""The timeout of one request. It is longer than a commit on a slow disk, and shorter than the lease."""

OUTAGE_TIMEOUT_S = 6.0
"""How long a request waits for etcd. This covers an election in etcd and a failover. After a longer silence,
requests fail at once."""

RETRY_MIN_S = 0.05
RETRY_MAX_S = 1.0
"""The pause between retries doubles from the minimum to the maximum while etcd does not answer."""

KEEPALIVE_MS = 6_000
"""The ping interval of an idle watch. The client leaves a frozen member after this plus CALL_TIMEOUT_S. etcd
closes connections that ping more often than every 5 s, or without a watch or call."""

VERSION_MIN = (3, 4)
"""The engine relies on this version's watch fragments, and on its behaviour at the quota."""
