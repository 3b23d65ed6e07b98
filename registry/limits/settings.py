"""Sans-IO. The registry's fixed limits, and those that an operator can set."""

from dataclasses import dataclass
from enum import StrEnum

UNLIMITED = float("inf")

BURST_S = 10
"""A bucket holds this many seconds of its rate, as in Consul, so that many clients can start at once."""

HTTP_CONNECTIONS_MAX = 20_000
"""HTTP and HTTPS together. A waiting connection takes 17 KB. gRPC allows as many again, and the process
raises its descriptor limit to 65,536 if it can."""

HTTP_CONNECTIONS_PER_SOURCE_MAX = 4_096
"""Enough for a machine full of consul-templates, or a NAT in front of many machines. One template of 300
services exceeds Consul's limit of 200."""

WATCHES_MAX = 16_384
"""Parked blocking queries of all callers, each with a connection, a task and its timers."""

WATCHES_PER_TOKEN_MAX = 8_192
WATCHES_PER_SOURCE_MAX = 4_096
"""Equals the connection limit, because each blocking query holds a connection."""

GRPC_CALLS_MAX = 32_768
"""Concurrent calls. Each sidecar keeps two open."""

GRPC_CALLS_PER_SOURCE_MAX = 16_384
"""Allows thousands of sidecars and agents behind one address. A call is cheap until it is authenticated."""

GRPC_CONNECTIONS_MAX = 20_000
GRPC_STREAMS_PER_CONNECTION_MAX = 128
"""A sidecar has three at most."""

HEAD_TIMEOUT_S = 10.0
"""The time allowed for a request's head, from its first byte, or a TLS handshake. A slow network needs 1
s."""

BODY_TIMEOUT_S = 30.0
"""The time allowed for a whole body (at most 512 KiB), or for one block of a snapshot."""

STALL_S = 10.0
READ_BYTES_PER_S_MIN = 4 * 1024
"""A client must read this fast, because its unread response holds memory. It may lag by STALL_S."""
STALLS_SAVED = 6  # a client that was ahead may pause for this many times STALL_S


class Mode(StrEnum):
    """How the server treats a request that exceeds a rate limit, as in Consul."""

    DISABLED = "disabled"
    PERMISSIVE = "permissive"  # serve, count and log the request
    ENFORCING = "enforcing"  # refuse the request


@dataclass(frozen=True, slots=True)
class RequestRates:
    """Requests per second. Each server counts separately."""

    mode: Mode = Mode.DISABLED
    read: float = UNLIMITED
    write: float = UNLIMITED
    source_read: float = UNLIMITED  # per source address
    source_write: float = UNLIMITED


@dataclass(frozen=True, slots=True)
class LimitSettings:
    rates: RequestRates = RequestRates()
    http_connections_per_source: int = HTTP_CONNECTIONS_PER_SOURCE_MAX
    watches_per_token: int = WATCHES_PER_TOKEN_MAX
    watches_per_source: int = WATCHES_PER_SOURCE_MAX
