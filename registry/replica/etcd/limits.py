"""Limits of the log in etcd, each with its reason."""

REQUEST_BYTES_MAX = 1024 * 1024
"""Commands or snapshot in one request. etcd refuses requests of more than 1.5 MiB by default."""

CHUNK_BYTES = 512 * 1024
"""A snapshot chunk occupies etcd's disk for a few milliseconds, so other writes continue between chunks."""

BATCH_COMMANDS_MAX = 256
"""Commands in one append. Only one append is under way, so throughput is this many per commit of etcd."""

PAGE_BATCHES = 16
"""Batches, or pieces, in one answer: 16 MiB at most."""

ANSWER_BYTES_MAX = 64 * 1024 * 1024
"""One response of etcd: a page, or a batch of watch events."""

UNAPPLIED_MAX = 1024
"""Commands appended but not applied here: about a quarter of a second."""

SNAPSHOT_AFTER_BYTES = 64 * 1024 * 1024
"""A snapshot is due after this much log. etcd also holds one retained interval and one uncompacted interval,
so the log uses about 200 MiB of its 2 GiB."""

TRIM_STEP_COMMANDS = 4096
"""One request deletes at most this many commands."""

LEASE_TTL_S = 4
"""A leader that is gone is noticed after this; etcd's own election (1 s by default) fits in twice."""

BEAT_S = 1.0
"""The interval between lease renewals. Three renewals may be lost."""

CALL_TIMEOUT_S = 2.0
"""One request to one endpoint: above a commit on a slow disk, below the lease."""

OUTAGE_TIMEOUT_S = 6.0
"""How long a request waits for etcd. This covers an election in etcd and a failover. After a longer silence,
requests fail at once."""

RETRY_MIN_S = 0.05
RETRY_MAX_S = 1.0
"""Between attempts while etcd does not answer, doubled each time."""

KEEPALIVE_MS = 6_000
"""The ping interval of an idle watch. The client leaves a frozen member after this plus CALL_TIMEOUT_S. etcd
closes connections that ping more often than every 5 s, or without a watch or call."""

VERSION_MIN = (3, 4)
"""The engine relies on this version's watch fragments, and on its behaviour at the quota."""
