"""Limits that several tables share."""

NAME_CHARS_MAX = 128
"""Names that end up in a SPIFFE id or an instance key: nodes, datacenters, mesh services."""

LABEL_BYTES_MAX = 240
"""Limits ids and names that only the catalog reads, so that an instance key fits in 512 bytes."""

ADDRESS_CHARS_MAX = 253
"""A DNS name in text (RFC 1035, 2.3.4, without the final dot); IP addresses are shorter."""

PATH_BYTES_MAX = 107
"""A Unix socket path: sun_path of Linux less its final NUL."""

META_PAIRS_MAX = 64
META_KEY_CHARS_MAX = 128
META_VALUE_CHARS_MAX = 512
"""Consul's limits, so that Weft and Consul accept the same metadata."""

JSON_BYTES_MAX = 64 * 1024
"""Limits opaque objects such as Proxy.Config, because every read of the instance returns them."""

SERVICES_PER_COMMAND_MAX = 64
CHECKS_PER_COMMAND_MAX = 256
"""A command blocks the event loop. At about 80 us per row, these limits keep that below 30 ms."""

DESCRIPTION_CHARS_MAX = 512
"""An intention's description (Consul's bound)."""

EXPIRED_PER_COMMAND_MAX = 256
"""One Expire command deletes at most this many rows per table, which takes about 20 ms."""

ANSWERS_PER_GENERATION = 1024  # fits a tree of two levels
ANSWER_GENERATIONS_MAX = 16
ANSWER_KEPT_MS = 10 * 60 * 1000
"""A server keeps the answers of the last 16,384 commands for 10 minutes. A client retries within seconds. The
count limits memory to a few MiB."""

TOMBSTONE_KEPT_MS = 60 * 60 * 1000
"""How long a watch index outlives its deleted rows: well above the longest blocking query (10 min)."""

COMMAND_BYTES_MAX = 4 * 1024 * 1024
"""One record of the log. The bounds above keep a command far below it."""

ANSWER_VALUE_CHARS_MAX = 4096
"""Longer values are not kept for retries, because 16,384 of them would fill memory."""
