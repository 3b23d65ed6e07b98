"""Limits that several tables share."""

NAME_CHARS_MAX = 128
"""The longest name of a node, datacenter or mesh service. Such names go into SPIFFE ids and instance keys."""

LABEL_BYTES_MAX = 240
"""Limits ids and names that only the catalog reads, so that an instance key fits in 512 bytes."""

ADDRESS_CHARS_MAX = 253
"""The longest address: a DNS name without the final dot (RFC 1035, 2.3.4). IP addresses are shorter."""

LISTED_ADDRESS_CHARS_MAX = 512
"""The longest address that only clients read. It may be a URL, and gets the room of a metadata value."""

PATH_BYTES_MAX = 107
"""The longest Unix socket path: the size of Linux's sun_path, minus the final NUL."""

META_PAIRS_MAX = 64
META_KEY_CHARS_MAX = 128
META_VALUE_CHARS_MAX = 512
"""Consul's limits, so that Weft and Consul accept the same metadata."""

JSON_BYTES_MAX = 64 * 1024
"""Limits opaque objects such as Proxy.Config, because every read of the instance returns them."""

SERVICES_PER_COMMAND_MAX = 64
CHECKS_PER_COMMAND_MAX = 256
"""The most services and checks in one command. At 80 us each, they block the event loop for under 30 ms."""

DESCRIPTION_CHARS_MAX = 512
"""The longest description of an intention, as in Consul."""

EXPIRED_PER_COMMAND_MAX = 256
"""One Expire command deletes at most this many rows per table, which takes about 20 ms."""

RESULTS_PER_GENERATION = 1024  # stored command results per group; this many fit a tree of depth 2
RESULT_GENERATIONS_MAX = 16
RESULT_TTL_MS = 10 * 60 * 1000
"""A server keeps the answers of the last 16,384 commands for 10 minutes. A client retries within seconds. The
count limits memory to a few MiB."""

TOMBSTONE_TTL_MS = 60 * 60 * 1000
"""How long a watch index outlives its deleted rows: well above the longest blocking query (10 min)."""

COMMAND_BYTES_MAX = 4 * 1024 * 1024
"""The size limit of one record of the Raft log. The limits above keep a command far smaller."""

RESULT_VALUE_CHARS_MAX = 4096
"""The longest command result that is stored for retries. 16,384 longer results would fill memory."""
