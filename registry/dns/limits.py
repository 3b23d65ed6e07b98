"""Limits of the DNS server. Sans-IO."""

QUESTION_BYTES_MAX = 4096
"""The largest query. A name has at most 255 bytes, and EDNS options a few hundred. TCP would allow 64 KiB."""

UDP_BYTES_PLAIN = 512
"""The largest UDP answer for a client without EDNS (RFC 1035, 4.2.1)."""

UDP_BYTES_MAX = 8192
"""The largest UDP answer with EDNS (RFC 6891). Consul's guides configure HAProxy for 8192, because it cannot
fall back to TCP. Larger answers would only help amplification attacks."""

UDP_BYTES_ADVERTISED = 1232
"""The EDNS size that we advertise. It fits one unfragmented IPv6 packet."""

TCP_BYTES_MAX = 65535
"""The largest TCP answer, which is the most that its length prefix can express (RFC 1035, 4.2.2)."""

ANSWERS_MAX = 1024
"""The most records in one answer. Encoding this many blocks the event loop, and so Raft's election timer, for
about 4 ms. A client that balances over more instances does not use DNS."""

TCP_CONNECTIONS_MAX = 256
TCP_CONNECTIONS_PER_SOURCE_MAX = 64
"""Open TCP connections per source. A resolver needs one or two. Each costs a task and a few KiB."""

TCP_IDLE_S = 10.0
"""How long a client may idle, or take to read an answer. RFC 7766, 6.2.3 recommends seconds."""

QUERIES_PER_S = 2000
QUERIES_BURST = 4000
"""The query rate limit per IPv4 address or IPv6 /64. Excess TCP queries are delayed. Excess UDP queries are
dropped, as their source may be spoofed. 2,000 queries a second take about a quarter of one core."""

RECURSIONS_MAX = 256
"""Concurrent questions to recursors. Further questions get SERVFAIL."""

RECURSOR_TIMEOUT_S = 2.0
"""The timeout per recursor, as in Consul."""

RECURSORS_MAX = 8
"""The most recursors that may be configured. A client gives up before this many can time out."""

ALIAS_HOPS_MAX = 8
"""The longest CNAME chain that is followed. Consul follows three records."""

LOOKUPS_MAX = 64
"""The most host lookups for one answer, counted separately for the catalog and the recursors. Further SRV
targets come without an address."""

COMPLETION_S = 3.0
"""The total time for one answer's host lookups at recursors. Resolvers give up after five seconds."""

ADDRESS_CACHE_MAX = 8192
"""The size of the caches of encoded node addresses and names, which all instances of a node share."""

REINDEX_S = 1.0
"""The minimum time between two rebuilds of the `Directory`. A rebuild takes 30 ms for 100,000 rows."""

TXT_BYTES_MAX = 255
"""The longest string in a TXT record (RFC 1035, 3.3)."""

INSTANCE_CACHE_MAX = 20_000
"""The size of the `Instances` cache. An instance takes about half a KiB."""
